//! Lets a node that cannot repair its data start over empty, once its cluster can do without that
//! data.

use std::sync::Arc;

use quorate_replicator::{OpenError, Tolerance, Transport};
use quorate_storage::{DataDir, DataMode, Disk, Inventory, LogConfig};

use super::opening::open_error;
use super::policy::{Action, Facts, Finding, Peers, decide};
use super::{marker, quorum_query, voters};
use crate::HostConfig;
use crate::disk::notes::Notes;

/// A stopped node that may have lost a vote or an entry, and so must not vote with its data.
#[derive(Debug)]
pub struct DamagedNode {
    disk: Arc<dyn Disk>,
    store: [u8; 16],
    log: LogConfig,
    damage: String,
}

impl DamagedNode {
    /// Returns whether the node has found corruption, and has not started since.
    ///
    /// If a marked directory is empty, the node has set its data aside, and must not found a
    /// cluster.
    pub fn is_marked(disk: &dyn Disk) -> bool {
        marker::read(disk).is_some()
    }

    /// Examines a [marked](Self::is_marked) directory, for a driver that can get snapshots from its
    /// peers. Returns `Some` if a start cannot repair the corruption. Fails instead if the node has
    /// recorded earlier that it must never start again.
    ///
    /// # Errors
    ///
    /// The directory is in use, its identity or a note is unreadable, or the disk fails.
    pub fn find(disk: Arc<dyn Disk>, config: &HostConfig) -> Result<Option<Self>, OpenError> {
        if !Self::is_marked(&*disk) {
            return Ok(None);
        }
        DataDir::set_all_aside(&*disk, None).map_err(open_error)?;
        let Some(identity) = DataDir::peek(&*disk).map_err(open_error)? else { return Ok(None) };
        let Some((Action::AwaitQuorum, damage)) = judge(&disk, &config.log, Peers::Unconfirmed)?
        else {
            return Ok(None);
        };
        let store = DataDir::peek_store(&*disk).map_err(open_error)?;
        Notes::new(Arc::clone(&disk), store).for_start(identity.groups)?;
        Ok(Some(Self { disk, store, log: config.log.clone(), damage }))
    }

    /// Describes the corruption.
    pub fn damage(&self) -> &str {
        &self.damage
    }

    /// Waits until peers confirm that each group has a quorum without this node, and then moves its
    /// data to `damaged-N`. Close `transport` afterwards, and start the node as one without a disk.
    /// If the data has become readable meanwhile, it stays.
    ///
    /// Only the members of this [founding](quorate_replicator::Membership::founding) confirm.
    ///
    /// # Errors
    ///
    /// The directory is in use, has set its data aside three times before, or the disk fails.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nothing changes while it waits.
    pub async fn set_aside(
        &self,
        transport: &dyn Transport,
        tolerance: Tolerance,
        founding: Option<u64>,
    ) -> Result<(), OpenError> {
        let powers = voters::read(&Inventory::new(Arc::clone(&self.disk), self.store));
        let powers = powers.map_err(|error| OpenError::Corrupt {
            problem: format!(
                "{}, and {error}; let this node join with an empty directory",
                self.damage
            ),
        })?;
        quorum_query::ask(transport, tolerance, powers, founding).await.map_err(|error| {
            OpenError::Config { problem: format!("the system has no random numbers: {error}") }
        })?;
        if let Some((Action::JoinAgain, _)) = judge(&self.disk, &self.log, Peers::HaveQuorum)? {
            DataDir::set_all_aside(&*self.disk, Some(self.store)).map_err(open_error)?;
            tracing::warn!(
                "the cluster has a quorum, so this node has set its data aside, and joins again"
            );
        }
        Ok(())
    }
}

/// Reads all files. Returns the action for their worst corruption, with a description of it.
fn judge(
    disk: &Arc<dyn Disk>,
    log: &LogConfig,
    peers: Peers,
) -> Result<Option<(Action, String)>, OpenError> {
    let Some(identity) = DataDir::peek(&**disk).map_err(open_error)? else { return Ok(None) };
    let has_database = disk.list("database").is_ok_and(|groups| !groups.is_empty());
    let facts = Facts { has_database, peers, ..Facts::default() };
    let directory = DataDir::open(Arc::clone(disk), &identity, DataMode::Existing, [0; 16]);
    let worst = directory.and_then(|directory| {
        let examination = directory.examine(log)?;
        if examination.checkpoints().is_empty() {
            // Only the attempt shows whether the log can be repaired.
            marker::add(&**disk, &examination.mend()?);
            return Ok(None);
        }
        Ok(examination
            .checkpoints()
            .iter()
            .map(|it| (decide(it.into(), facts), it.to_string()))
            .max())
    });
    worst.or_else(|error| {
        let damage = error.damage().ok_or_else(|| open_error(error))?;
        Ok(Some((decide(Finding::Votes, facts), damage)))
    })
}
