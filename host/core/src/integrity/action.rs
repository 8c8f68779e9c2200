//! What the core does for [`Integrity`](super::Integrity).

use quorate_replicator::AdminError;

use super::{Note, Stopped};
use crate::calls::completion::ResponderId;
use crate::checkpoints::checkpoint_job::CheckpointJob;
use crate::peers::sent::Sent;

/// The core performs actions in their order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Store the changed note. This comes first, so that no peer or caller learns of something that
    /// a restart would forget.
    StoreNote(Box<Note>),
    Send(Sent),
    Answer(ResponderId, Result<(), AdminError>),
    /// Fail the pending proposals.
    FailProposals(Stopped),
    /// Fail the pending proposals, reads and requests for checkpoints.
    FailCalls(Stopped),
    /// Fail all calls and subscriptions, and cancel the output of this turn.
    Stop(Stopped),
    /// Pass this confirmed checkpoint to the shell.
    StoreCheckpoint(Box<CheckpointJob>),
    /// Abandon the running checkpoint, which has not been passed to the shell yet.
    AbandonCheckpoint,
    /// Let the engine go on without the snapshot that its leader cannot make.
    PostponeSnapshot,
    /// Ask the shell whether the operator has approved a skip.
    ReadApproval,
    /// Ask the shell for the last checkpoint and the log after it, to rebuild the state.
    Rewind,
}
