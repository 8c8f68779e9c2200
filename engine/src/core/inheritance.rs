//! Driver switches: hands the locally applied state over to a new single-node group.
//!
//! ```text
//!   HostCore of driver A --turns--> hand_over --> HandOver
//!   HandOver --found(B)--> checkpoint, records --> HostCore of driver B
//! ```
//!
//! 1. All replicated data carries over: the state, sessions with their unsettled frames, log time
//!    and history.
//! 2. The epoch increases by one and uses up one index. No position is reused, even if other nodes
//!    decided more under the old driver.

use bytes::Bytes;
use quorate_driver_api::{EngineDriver, Inherited, StateHash};
use quorate_replicator::planted;
use quorate_replicator::{GroupId, LogTime, NodeId, OpenError, Position};
use quorate_storage::Record;
use thiserror::Error;

use super::HostCore;
use crate::effects::CheckpointJob;
use crate::local_metadata::LocalMetadata;
use crate::panics::catch_panic;
use crate::responders::Responders;
use crate::state::StateCheckpoint;

/// The state that a group hands over to another driver.
#[derive(Debug)]
pub struct HandOver {
    group: GroupId,
    node: NodeId,
    job: CheckpointJob,
    /// A summary of the state that the new group starts with.
    pub state: Inheritance,
    /// Describes the decisions of other nodes that may be missing, or `None` if none are.
    pub missing: Option<String>,
    /// The voters and learners of the old group that are not in the new one.
    pub left_behind: Vec<NodeId>,
}

/// A summary that identifies the replicated state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inheritance {
    /// The position that follows every applied frame.
    pub position: Position,
    /// Hash of the history.
    pub history: StateHash,
    /// Log time.
    pub log_time: LogTime,
    /// The number of live sessions.
    pub sessions: u64,
}

/// Why a group cannot be handed over to another driver.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum HandOverError {
    /// The group faulted while replaying its stored data.
    #[error("{cause}")]
    Faulted {
        /// The cause, and how to fix it.
        cause: String,
    },
    /// This node may lack some decided batches.
    #[error("{missing}")]
    Unsure {
        /// Which decisions may be missing, and how to resolve the uncertainty.
        missing: String,
    },
}

impl<C: Responders> HostCore<C> {
    /// Returns a summary of the applied state.
    pub fn inheritance(&self) -> Inheritance {
        Inheritance {
            position: self.state.position(),
            history: self.state.history_hash().history,
            log_time: self.state.log_time(),
            sessions: self.state.sessions() as u64,
        }
    }

    /// Stops the local replica and hands its applied state over to another driver.
    ///
    /// The core must have been opened on stored data, with volatile writes and no checkpoint due,
    /// and must have run until idle. With `anyway`, the hand-over proceeds even if other nodes may
    /// have decided more.
    ///
    /// # Errors
    ///
    /// See [`HandOverError`].
    pub fn hand_over(mut self, anyway: bool) -> Result<HandOver, HandOverError> {
        if let Some(cause) = self.faulted() {
            return Err(HandOverError::Faulted { cause: cause.to_owned() });
        }
        assert!(self.log.is_volatile(), "a hand-over requires volatile writes");
        assert!(!self.engine.has_deliveries(), "all decided batches are applied");
        let missing = self.engine.get().knows_all().err();
        if let Some(missing) = &missing
            && !anyway
        {
            return Err(HandOverError::Unsure { missing: missing.clone() });
        }
        let is_sure = missing.is_none();
        catch_panic(|| self.state.begin_epoch(is_sure)).map_err(|panic| {
            // The simulator matches "panic", so that text must not change.
            HandOverError::Faulted { cause: format!("the state machine panicked: {panic}") }
        })?;
        let state = self.inheritance();
        let StateCheckpoint { words, own, machine, host } = self.state.begin_checkpoint();
        planted!(ChangesLeftBehind, machine = Box::new(std::iter::empty()));
        let status = self.engine.get().status();
        let node = self.status.node;
        let members = status.members.into_iter().chain(status.learners);
        Ok(HandOver {
            group: self.status.group,
            node,
            job: CheckpointJob {
                index: state.position.index,
                mark: Bytes::new(),
                state: state.history,
                words,
                // The log starts over.
                own: LocalMetadata { state: own, log: Vec::new() }.encode(),
                machine,
                host,
            },
            state,
            missing,
            left_behind: members.filter(|member| *member != node).collect(),
        })
    }
}

impl HandOver {
    /// Returns the checkpoint and log records that start the group under `driver`, in a directory
    /// with this `incarnation`. The checkpoint holds the changes since the newest stored one, and
    /// the records belong in an empty log.
    ///
    /// # Errors
    ///
    /// The driver cannot take over the state.
    pub fn found<D: EngineDriver>(
        self,
        driver: &D,
        config: &D::Config,
        incarnation: [u8; 16],
    ) -> Result<(CheckpointJob, Vec<Record>), OpenError> {
        let Self { group, node, mut job, .. } = self;
        let (index, state) = (job.index, job.state);
        let inherited = Inherited { group, node, incarnation, index, state };
        let founding = driver
            .inherit(config, &inherited)
            .map_err(|problem| OpenError::Driver { driver: D::NAME.into(), problem })?;
        job.mark = founding.mark;
        let reset = Record::Reset { index: job.index };
        let state = founding.state.map(Record::State);
        Ok((job, std::iter::once(reset).chain(state).collect()))
    }
}
