//! The inputs of work on the data directory of a stopped node.

use quorate_replicator::{Env, GroupId, OpenError, StateMachine};

use crate::HostConfig;
use crate::driver::ConfiguredDriver;

/// How many bytes of the log are read at a time.
pub(crate) const READ_BYTES: usize = 4 << 20;

/// Creates an empty state machine for a group.
pub type MakeMachine<'a> = &'a dyn Fn(GroupId) -> Box<dyn StateMachine>;

/// A driver, with everything needed to open it on the directory.
pub(crate) struct Offline<'a> {
    pub(crate) driver: &'a dyn ConfiguredDriver,
    pub(crate) config: &'a HostConfig,
    pub(crate) env: &'a Env,
    pub(crate) machine: MakeMachine<'a>,
}

pub(crate) fn corrupt(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Corrupt { problem: problem.to_string() }
}

/// Reports data that passed its checksums, and then stopped a replay.
pub(crate) fn unreplayable(problem: impl std::fmt::Display) -> OpenError {
    OpenError::Replay { problem: problem.to_string() }
}
