//! Lets a node that cannot mend its data start over empty, once its cluster can do without that
//! data.

use std::sync::Arc;

use quorate_replicator::{OpenError, Tolerance, Transport};
use quorate_storage::{DataDir, Disk, StateSource};

use super::opening::{Mender, open_error};
use super::{marker, quorum_query};
use crate::HostConfig;
use crate::notes::Notes;

/// A stopped node that may have lost a vote or an entry, and so must not vote with its data.
#[derive(Debug)]
pub struct DamagedNode {
    disk: Arc<dyn Disk>,
    store: [u8; 16],
    damage: String,
}

impl DamagedNode {
    /// Returns whether the node has found damage, and has not started since.
    ///
    /// If a marked directory is empty, the node has set its data aside, and must not found a
    /// cluster.
    pub fn is_marked(disk: &dyn Disk) -> bool {
        marker::read(disk).is_some()
    }

    /// Tries to mend a [marked](Self::is_marked) directory, for a driver that can get snapshots
    /// from its peers. Returns `Some` if the damage cannot be mended. Fails instead if the node has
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
        let Some(identity) = &DataDir::peek(&*disk).map_err(open_error)? else { return Ok(None) };
        let mender = Mender {
            disk: Arc::clone(&disk),
            identity,
            log: &config.log,
            source: StateSource::Peers,
        };
        let Err(error) = mender.mend() else { return Ok(None) };
        let damage = error.damage().ok_or_else(|| open_error(error))?;
        let store = DataDir::peek_store(&*disk).map_err(open_error)?;
        Notes::new(Arc::clone(&disk), store).for_start(identity.groups)?;
        Ok(Some(Self { disk, store, damage }))
    }

    /// Describes the damage.
    pub fn damage(&self) -> &str {
        &self.damage
    }

    /// Waits until peers confirm that each group has a quorum without this node, and then moves its
    /// data to `damaged-N`. Close `transport` afterwards, and start the node as one without a disk.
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
        quorum_query::ask(transport, tolerance, founding).await.map_err(|error| {
            OpenError::Config { problem: format!("the system has no random numbers: {error}") }
        })?;
        DataDir::set_all_aside(&*self.disk, Some(self.store)).map_err(open_error)
    }
}
