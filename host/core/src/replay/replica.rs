//! The state of a group without a consensus engine. It replays stored batches for offline commands.

use quorate_driver_api::{BatchDecoder, DecodedBatch, HistoryHash, ProtocolVersion, StateHash};
use quorate_replicator::application::Application;
use quorate_replicator::support::own_disk::DatabaseError;
use quorate_replicator::{
    Commit, Decision, Frame, FrameRole, GroupId, LogTime, NodeId, Position, Rejection, Reply,
    RestoreError, StateMachine, Timeline,
};
use quorate_storage::{Entry, Index};

use super::difference::{DifferenceKind, ReplayedFrame, ReplayedOutcome};
use crate::frames::hashed_frame::HashedFrame;
use crate::frames::pool::Pool;
use crate::frames::preview::Preview;
use crate::hand_over::{self, HandOver, HandOverError};
use crate::panics::{CaughtPanic, catch_panic, panic_at};
use crate::start::StoredCheckpoint;
use crate::state::apply::{ApplyError, apply};
use crate::state::other_outcomes::OtherOutcomes;
use crate::state::results::Past;
use crate::state::sessions::SessionLimits;
use crate::state::{FIRST_EPOCH, GroupState};

/// A state machine with its sessions and history, for a [`Replay`](crate::Replay) or a restore.
#[derive(Debug)]
pub struct ReplayReplica {
    state: GroupState,
}

/// Why a [`ReplayReplica`] cannot apply an entry.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct AdvanceError(Cause);

/// The private detail of an `AdvanceError`.
#[derive(Debug, thiserror::Error)]
enum Cause {
    /// The entry does not directly follow the last applied index, `after`.
    #[error("the log after index {after} is missing")]
    Gap { after: Index },
    /// The state machine has panicked in batch `index`.
    #[error("{}", panic_at(*index, &source.message))]
    Panicked { index: Index, source: CaughtPanic },
    /// The batch is unreadable or unsupported, or this build cannot reproduce its outcomes.
    #[error(transparent)]
    NotApplied(ApplyError),
}

/// Why a batch could not be applied, and the frames that can be the cause.
pub(super) type Failed = (DifferenceKind, Vec<ReplayedFrame>);

impl ReplayReplica {
    /// Restores `checkpoint` into an empty `machine`, or begins before the first batch.
    ///
    /// # Errors
    ///
    /// The state machine cannot restore the checkpoint.
    pub fn new(
        group: GroupId,
        machine: Box<dyn StateMachine>,
        checkpoint: Option<StoredCheckpoint<'_>>,
    ) -> Result<Self, RestoreError> {
        let mut state = GroupState::new(group, FIRST_EPOCH, machine, SessionLimits::default());
        if let Some(stored) = checkpoint {
            catch_panic(|| state.restore(stored)).map_err(|message| {
                RestoreError::new(format!("the state machine panicked: {message}"))
            })??;
        }
        Ok(Self { state })
    }

    pub(super) const fn applied(&self) -> Index {
        self.state.applied()
    }

    /// Returns the position that follows every applied frame.
    pub fn position(&self) -> Position {
        self.state.position()
    }

    /// Returns the hash of the history up to that position.
    pub const fn history(&self) -> StateHash {
        self.state.history_hash().history
    }

    /// Returns the timeline of the state.
    pub const fn timeline(&self) -> Timeline {
        self.state.timeline()
    }

    /// Returns the replicated types of the state machine, if it has any.
    pub fn application(&mut self) -> Option<&dyn Application> {
        Some(self.state.application()?)
    }

    /// Sets how to replay a log that another build of the program may have written: which commands
    /// this build may run again, and which recorded values replace the ones that it computes. Call
    /// this before the first batch.
    pub fn set_past(&mut self, past: Past) {
        self.state.recorder.past = Some(past);
    }

    /// Lets [`advance`](Self::advance) go on when the history differs from the recorded one.
    pub const fn tolerate_other_outcomes(&mut self) {
        self.state.departure.is_tolerated = true;
    }

    /// Compares the history with a hash that was recorded for the last applied index.
    pub fn compare_history(&mut self, history: StateHash) {
        self.state.check_witness(&HistoryHash { index: self.applied(), history });
    }

    /// Returns where the history has first differed from the recorded one.
    pub const fn other_outcomes(&self) -> Option<&OtherOutcomes> {
        self.state.departure.first.as_ref()
    }

    /// Applies the next entry as a node does.
    ///
    /// # Errors
    ///
    /// The entry is not the next one, or a node would stop at it. The replica is then unusable.
    pub fn advance(&mut self, entry: &Entry) -> Result<(), AdvanceError> {
        if entry.index.checked_sub(1) != Some(self.applied()) {
            return Err(AdvanceError(Cause::Gap { after: self.applied() }));
        }
        let (mut decoder, mut pool) = (BatchDecoder::default(), Pool::default());
        catch_panic(|| {
            apply((entry, None), &mut decoder, &mut self.state, &mut pool, &mut Vec::new(), false)
        })
        .map_err(|source| AdvanceError(Cause::Panicked { index: entry.index, source }))?
        .map_err(|error| AdvanceError(Cause::NotApplied(error)))?;
        // No subscriber reads this log.
        self.state.trim(entry.index);
        Ok(())
    }

    /// Hands the state over to a new group of `node`. The old group may have decided more.
    ///
    /// # Errors
    ///
    /// The state machine panics.
    pub fn hand_over(self, node: NodeId) -> Result<HandOver, HandOverError> {
        let missing = format!("the batches after index {}", self.applied());
        let decided = self.applied();
        HandOver::new(self.state, node, (Some(missing), decided), Vec::new())
    }

    /// Hands the state over like [`hand_over`](Self::hand_over), in the forked `timeline`.
    ///
    /// # Errors
    ///
    /// The state machine panics.
    pub fn fork(mut self, node: NodeId, timeline: Timeline) -> Result<HandOver, HandOverError> {
        hand_over::fork(&mut self.state, timeline)?;
        self.hand_over(node)
    }

    /// Applies the next batch, and returns each of its frames with its outcome.
    pub(super) fn apply(
        &mut self,
        batch: Option<&(ProtocolVersion, DecodedBatch)>,
    ) -> Result<Vec<ReplayedFrame>, Failed> {
        let (mut log_time, mut frames) = (LogTime::ZERO, Vec::new());
        if let Some((protocol, batch)) = batch {
            self.state.raise_protocol(*protocol);
            log_time = batch.head.log_time;
            let index = self.applied() + 1;
            frames.extend((0..).zip(&batch.frames).map(|(slot, frame)| ReplayedFrame {
                position: self.state.position_of(index, slot),
                frame: frame.clone(),
                outcome: ReplayedOutcome::NotApplied,
            }));
        }
        match catch_panic(|| self.apply_frames(log_time, &mut frames)) {
            Ok(Ok(())) => Ok(frames),
            Ok(Err(failed)) => Err(failed),
            Err(CaughtPanic { message }) => {
                frames.retain(|replayed| replayed.frame.role() == FrameRole::Mutation);
                Err((DifferenceKind::Panic { message }, frames))
            }
        }
    }

    fn apply_frames(
        &mut self,
        log_time: LogTime,
        frames: &mut [ReplayedFrame],
    ) -> Result<(), Failed> {
        let mut preview = Preview::new(&self.state);
        for replayed in &*frames {
            if let Some(reason) = preview.unknown(&replayed.frame) {
                return Err((DifferenceKind::Unknown { reason }, vec![replayed.clone()]));
            }
        }
        let hashed = frames.iter().map(|replayed| HashedFrame::lazy(replayed.frame.clone()));
        let applied = self.state.apply(self.applied() + 1, log_time, hashed);
        let failed = |error: DatabaseError| {
            (DifferenceKind::Panic { message: error.to_string() }, Vec::new())
        };
        self.state.commit_copy().map_err(failed)?;
        let mut frames = frames.iter_mut();
        self.state.decisions(&applied, |_, decision| {
            let replayed = frames.next().expect("each frame has one decision");
            if let Ok(decision) = decision {
                replayed.outcome = outcome(&replayed.frame, replayed.position, decision);
            }
        });
        Ok(())
    }
}

/// Returns the part that the state machine had in a decision.
fn outcome(frame: &Frame, at: Position, decision: Decision) -> ReplayedOutcome {
    match decision {
        _ if frame.role() != FrameRole::Mutation => ReplayedOutcome::NotApplied,
        // A repeated frame is answered with the position of its first copy.
        Decision::Accept(Commit { position, reply: Reply::Known(reply), .. }) if position == at => {
            ReplayedOutcome::Reply(reply)
        }
        Decision::Reject(refused @ Rejection::Refused { .. }) => ReplayedOutcome::Rejected(refused),
        _ => ReplayedOutcome::NotApplied,
    }
}
