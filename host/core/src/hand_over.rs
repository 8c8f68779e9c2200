//! Driver switches and restores: hands an applied state over to a new single-node group.
//!
//! ```text
//!   HostCore of driver A --turns--> hand_over --> HandOver
//!   HandOver --found(B)--> checkpoint, records --> HostCore of driver B
//! ```
//!
//! 1. All replicated data carries over: the state, sessions with their unsettled frames, log time
//!    and history.
//! 2. The epoch increases and uses up one index. No position is reused, even if other nodes decided
//!    more under the old driver.
//! 3. A hand-over that may lose batches is preceded by a fork of the timeline.

use std::fmt;

use bytes::Bytes;
use quorate_driver_api::{EngineDriver, Inherited, StateHash};
use quorate_replicator::support::own_disk::Export;
use quorate_replicator::{LogTime, NodeId, OpenError, Position, Timeline, planted};
use quorate_storage::{Index, Record};
use thiserror::Error;

use crate::checkpoints::checkpoint_job::CheckpointJob;
use crate::panics::{CaughtPanic, catch_panic};
use crate::state::{GroupState, StateCheckpoint};

/// The state that a group hands over to another driver.
#[derive(Debug)]
pub struct HandOver {
    node: NodeId,
    job: CheckpointJob,
    export: PendingExport,
    /// A summary of the state that the new group starts with.
    pub state: Inheritance,
    /// Describes the decisions of other nodes that may be missing, or `None` if none are.
    pub missing: Option<String>,
    /// The voters and learners of the old group that are not in the new one.
    pub left_behind: Vec<NodeId>,
}

/// The content of the state's database, if it has one.
struct PendingExport(Option<Export>);

impl fmt::Debug for PendingExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PendingExport").field(&self.0.is_some()).finish()
    }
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

impl Inheritance {
    pub(crate) fn of(state: &GroupState) -> Self {
        Self {
            position: state.position(),
            history: state.history_hash().history,
            log_time: state.log_time(),
            sessions: state.sessions() as u64,
        }
    }
}

/// Makes `state` continue in the new `timeline`, which tells clients that writes they have seen may
/// be lost. Fails if the state machine refuses the timeline, or panics.
pub(crate) fn fork(state: &mut GroupState, timeline: Timeline) -> Result<(), HandOverError> {
    let begun = catch_panic(|| {
        let checked = state.machine().check_timeline(&timeline);
        checked.map(|()| state.begin_timeline(timeline))
    });
    begun.map_err(|panic| panicked(&panic))?.map_err(|cause| HandOverError::Faulted { cause })
}

fn panicked(panic: &CaughtPanic) -> HandOverError {
    HandOverError::Faulted { cause: format!("the state machine panicked: {panic}") }
}

impl HandOver {
    /// Begins the next epoch of `state`, in a group whose only member is `node`.
    ///
    /// `missing` is set if this node may lack batches that the old group has decided. `decided` is
    /// the index up to which its own batches are known to be decided.
    pub(crate) fn new(
        mut state: GroupState,
        node: NodeId,
        (missing, decided): (Option<String>, Index),
        left_behind: Vec<NodeId>,
    ) -> Result<Self, HandOverError> {
        let shared = missing.is_some().then_some(decided);
        catch_panic(|| state.begin_epoch(shared)).map_err(|panic| panicked(&panic))?;
        let inheritance = Inheritance::of(&state);
        // The log starts over.
        let own = state.local_metadata(Vec::new());
        let (StateCheckpoint { words, machine, host }, export) = if state.has_database() {
            let exported = state.commit_copy().and_then(|()| state.export());
            let (checkpoint, export) =
                exported.map_err(|error| HandOverError::Faulted { cause: error.to_string() })?;
            // The database stays open until its content is written.
            let export: Export = Box::new(move |writer| (export(writer), state).0);
            (checkpoint, Some(export))
        } else {
            (state.begin_checkpoint(), None)
        };
        planted!(ChangesLeftBehind, machine = Box::new(std::iter::empty()));
        let job = CheckpointJob {
            index: inheritance.position.index,
            mark: Bytes::new(),
            state: inheritance.history,
            words,
            own,
            machine,
            host,
            export: None,
            review: None,
        };
        let export = PendingExport(export);
        Ok(Self { node, job, export, state: inheritance, missing, left_behind })
    }

    /// Takes the export that completes the checkpoint, if the state is in a database.
    pub fn take_export(&mut self) -> Option<Export> {
        self.export.0.take()
    }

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
        let Self { node, mut job, .. } = self;
        let group = self.state.position.group;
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
