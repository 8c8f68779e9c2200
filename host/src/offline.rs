//! The inputs of work on the data directory of a stopped node.

use quorate_engine::Stores;
use quorate_replicator::{Env, OpenError};
use quorate_storage::DataMode;

use crate::HostConfig;
use crate::databases::{MakeMachine, open_stopped};
use crate::driver::ConfiguredDriver;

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
        open_stopped(self.driver.name(), self.config, self.env, self.machine, mode)
    }
}

pub(crate) fn corrupt(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Corrupt { problem: problem.to_string() }
}

/// Reports data that passed its checksums, and then stopped a replay.
pub(crate) fn unreplayable(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Replay { problem: problem.to_string() }
}
