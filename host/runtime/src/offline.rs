//! Work on the data directory of a stopped node. This file has the inputs of all such work.

pub(crate) mod consent;
pub(crate) mod recovery;
pub(crate) mod rehearse;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod siblings;
pub(crate) mod switch;
pub(crate) mod verify;

use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::{Effects, GroupStores, HostCore, RecoveredCheckpoint, Start, Stores};
use quorate_replicator::{Env, GroupId, NodeId, OpenError, StateMachine};
use quorate_storage::{DataDir, DataMode, Scrubber};

use crate::HostConfig;
use crate::disk::databases::{MakeMachine, open_copy, open_stopped};
use crate::disk::files::Purpose;
use crate::driver::ConfiguredDriver;
use crate::offline::siblings::machines;
use crate::threads::waiters::NoResponders;

/// How many bytes of the log are read at a time.
pub(crate) const READ_BYTES: usize = 4 << 20;

/// A driver, with everything needed to open it on the directory.
pub(crate) struct Offline<'a> {
    pub(crate) driver: &'a dyn ConfiguredDriver,
    pub(crate) config: &'a HostConfig,
    pub(crate) env: &'a Env,
    pub(crate) machine: MakeMachine<'a>,
}

impl Offline<'_> {
    /// See [`open_stopped`].
    pub(crate) fn open(&self, mode: DataMode) -> Result<Stores, OpenError> {
        open_stopped(
            self.driver.name(),
            self.config,
            self.env,
            self.machine,
            Purpose::Offline(mode),
        )
    }

    /// Writes the inventory of a newly created data directory: the list of what it must contain.
    /// `verify` needs it to detect missing files in the directory and in its copies. If this fails,
    /// the first start writes the inventory.
    pub(crate) fn record_inventory(&self) {
        let recorded = self.open(DataMode::Existing).and_then(|stores| {
            let Stores { directory, mut log, groups } = stores;
            log.close().map_err(corrupt)?;
            let checkpoints = groups.into_iter().map(|it| Arc::new(it.checkpoints)).collect();
            // The scrubber, which checks the files of a running node, also maintains the inventory.
            Scrubber::new(&directory, log.reader(), checkpoints).record().map_err(corrupt)
        });
        if let Err(error) = recorded {
            tracing::warn!("the new data has no inventory until the node starts: {error}");
        }
    }

    /// Returns an empty machine for each group. If they `must_see_moves`, they are siblings, at the
    /// price of keeping all groups in memory.
    pub(crate) fn machines(
        &self,
        must_see_moves: bool,
    ) -> Result<impl Iterator<Item = Box<dyn StateMachine>>, OpenError> {
        let (first, groups) = ((self.machine)(GroupId::new(0)), self.config.all_groups());
        let router = first.router().filter(|_| must_see_moves);
        router.iter().for_each(|router| router.set_home_groups(self.config.groups));
        let siblings = if router.is_some() { groups } else { 1 };
        let others = (siblings..groups).map(GroupId::new).map(self.machine);
        Ok(machines(first, siblings)?.into_iter().chain(others))
    }

    /// Opens a core on the stored data, without contacting other members. Without `members`,
    /// a node that has not joined does not become one.
    pub(crate) fn begin(
        &self,
        group: GroupId,
        mut machine: Box<dyn StateMachine>,
        stored: &GroupStores,
        directory: &DataDir,
        members: Vec<NodeId>,
    ) -> Result<HostCore<NoResponders>, OpenError> {
        let mut checkpoint = open_copy(group, &mut *machine, stored.checkpoint()?)?;
        let start = Start {
            members,
            incarnation: directory.store(),
            seed: self.env.seed,
            machine,
            checkpoint: checkpoint.as_mut().map(RecoveredCheckpoint::stored),
            log: stored.recovered.clone(),
        };
        // Treat writes as durable immediately: the result is either stored as a whole or discarded.
        let mut core = self.config.core(group, self.env.node, true);
        (core.checkpoint.log_bytes, core.checkpoint.interval) = (u64::MAX, Duration::MAX);
        self.driver.replay(core, start)
    }
}

/// Runs turns until all decided batches are applied.
pub(crate) fn turn(core: &mut HostCore<NoResponders>) -> Result<(), OpenError> {
    loop {
        let before = core.position();
        // Ignore the effects: applying decided batches needs none of them.
        let again = core.turn(Duration::ZERO, &mut Effects::default());
        if let Some(cause) = core.faulted() {
            return Err(unreplayable(cause));
        }
        if !again && core.position() == before {
            return Ok(());
        }
    }
}

pub(crate) fn corrupt(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Corrupt { problem: problem.to_string() }
}

/// Reports data that passed its checksums, and then stopped a replay.
pub(crate) fn unreplayable(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Replay { problem: problem.to_string() }
}
