//! Applies a decided batch to the group state, and answers the callers that wait for its frames.
//!
//! A *step* is one call of the application's code, such as a command. A node's *history* is the
//! running hash of all outcomes, which must be equal on all nodes.

use bytes::Bytes;
use quorate_driver_api::{
    BatchDecoder, BatchError, DecodedBatch, HISTORY_ADVICE, Placed, StateHash, batch_protocol,
};
use quorate_replicator::support::own_disk::DatabaseError;
use quorate_replicator::{BatchFrame, Decision, LogTime, Position, ProposeError, RestoreError};
use quorate_storage::{Body, Entry, Index};
use tracing::{Level, enabled, trace, trace_span};

use crate::calls::completion::Completion;
use crate::checkpoints::compaction::Extent;
use crate::frames::hashed_frame::HashedFrame;
use crate::frames::pool::{Pending, Pool};
use crate::frames::preview::Preview;
use crate::state::results::{Past, Results};
use crate::state::{AppliedBatch, GroupState};

/// Why this node cannot apply a batch as the others do.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error(
        "this node's history at index {at} differs from that of the proposer of index {index}: \
         {HISTORY_ADVICE}"
    )]
    OtherHistory { index: Index, at: Index },
    #[error(
        "entry {index} of the log cannot be read: {error}; it may have been written by a newer \
         version"
    )]
    Unreadable { index: Index, error: BatchError },
    #[error(
        "index {index} contains a frame that this version does not support: {reason}; upgrade \
         this node to continue, or run the program that wrote the frame. A single node only needs to \
         start and close that program"
    )]
    Unsupported { index: Index, reason: String },
    /// The replay would run `steps` again with changed code, although clients have seen their
    /// results, and no record of those results exists.
    #[error(
        "another build has acknowledged {steps}, and its results are in no checkpoint, nor in the \
         file RESULTS; {}",
        Past::ADVICE
    )]
    OtherBuild { steps: String },
    /// The application's database has failed to commit the batch.
    #[error(transparent)]
    NotCommitted(DatabaseError),
    /// The application cannot load the values that the previous build has recorded.
    #[error("{}", .0.problem)]
    ResultsNotTaken(RestoreError),
}

/// A summary of an applied batch.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The number of frames in the batch.
    pub(crate) frames: usize,
    /// The accepted mutations.
    pub(crate) accepted: Vec<BatchFrame>,
    /// Their replies, if the caller asked for them.
    pub(crate) replies: Vec<Bytes>,
    /// The number of rejected frames.
    pub(crate) rejected: u64,
    /// Whether the batch has a timestamp and was not placed by this node.
    pub(crate) is_remote: bool,
    /// The extent of the group before the batch.
    pub(crate) before: Extent,
    /// The extent, position and history hash after it.
    pub(crate) after: Extent,
    pub(crate) position: Position,
    pub(crate) history: StateHash,
    /// The changed values that a single node must record before it answers the callers.
    pub(crate) results: Option<Box<Results>>,
}

impl Applied {
    /// Summarizes the batch that has just advanced `state` from the extent `before`.
    fn new(batch: AppliedBatch, before: Extent, state: &GroupState, replies: Vec<Bytes>) -> Self {
        if enabled!(target: "quorate::frame", Level::TRACE) {
            trace_frames(&batch);
        }
        let (AppliedBatch { accepted, omitted, rejected }, after) = (batch, state.extent());
        Self {
            frames: accepted.len() + omitted.len(),
            accepted,
            replies,
            rejected,
            is_remote: false,
            before,
            after,
            position: state.position(),
            history: state.history_hash().history,
            results: None,
        }
    }
}

/// A batch that a job has applied, and whose callers have no answer yet.
#[derive(Debug)]
pub(crate) struct Unanswered {
    pub(crate) batch: Applied,
    /// The frame in each slot, and its decision.
    decisions: Vec<(HashedFrame, Result<Decision, ProposeError>)>,
}

impl Unanswered {
    /// Like [`apply`], on a thread that cannot reach the waiting callers. The result has the
    /// decisions, so that the callers can be answered later. Does not commit to a database.
    pub(crate) fn apply(
        entry: &Entry,
        decoder: &mut BatchDecoder,
        state: &mut GroupState,
    ) -> Result<Self, ApplyError> {
        let _span = trace_span!(target: "quorate::frame", "apply", index = entry.index).entered();
        let before = state.extent();
        let applied = apply_encoded((entry, None), decoder, state)?;
        let results = state.end_batch()?;
        let (replies, mut decisions) = (state.replies().to_vec(), Vec::new());
        state.decisions(&applied, |content, decision| decisions.push((content.into(), decision)));
        Ok(Self {
            batch: Applied { results, ..Applied::new(applied, before, state, replies) },
            decisions,
        })
    }

    /// Answers the callers that wait for the frames of `entry`, which is this batch.
    pub(crate) fn answer(
        self,
        entry: &Entry,
        pool: &mut Pool,
        completed: &mut Vec<Completion>,
    ) -> Applied {
        let placed_here = pool.deliver(Placed { index: entry.index, tag: entry.tag });
        let is_remote = placed_here.is_none() && matches!(entry.body, Body::Frames(_));
        let had_released = pool.has_released();
        let mut placed = placed_here.into_iter().flat_map(|(_, frames)| frames);
        for (frame, decision) in self.decisions {
            match placed.next() {
                Some(pending) => pool.answer(pending.waiter, frame.content(), decision, completed),
                None => pool.answer_released(frame.content(), &decision, completed),
            }
        }
        if had_released {
            pool.drop_unwanted();
        }
        Applied { is_remote, ..self.batch }
    }
}

/// Applies the entry at the next index. Pass `decoded` if the batch is already decoded.
///
/// # Errors
///
/// This node cannot apply the batch as the others do. The caller must stop the group.
pub(crate) fn apply(
    (entry, decoded): (&Entry, Option<DecodedBatch>),
    decoder: &mut BatchDecoder,
    state: &mut GroupState,
    pool: &mut Pool,
    completed: &mut Vec<Completion>,
    wants_replies: bool,
) -> Result<Applied, ApplyError> {
    let index = entry.index;
    let _span = trace_span!(target: "quorate::frame", "apply", index).entered();
    let placed_here = pool.deliver(Placed { index, tag: entry.tag });
    let is_remote = placed_here.is_none() && matches!(entry.body, Body::Frames(_));
    let before = state.extent();
    let (applied, waiters) = match (placed_here, &entry.body) {
        // This node placed the batch, so it already has the frames and their waiters.
        (Some((stamped, frames)), Body::Frames(bytes)) => {
            let waiters: Vec<_> = frames.iter().map(|pending| pending.waiter).collect();
            state.prefetch(frames.iter().map(Pending::frame));
            let frames = frames.into_iter().map(|pending| pending.hashed);
            state.raise_protocol(batch_protocol(bytes).expect("this node encoded the batch"));
            state.grow(bytes.len());
            (state.apply(index, stamped, frames), waiters)
        }
        _ => (apply_encoded((entry, decoded), decoder, state)?, Vec::new()),
    };
    state.commit_copy().map_err(ApplyError::NotCommitted)?;
    let results = state.end_batch()?;
    let replies = if wants_replies { state.replies().to_vec() } else { Vec::new() };
    let had_released = pool.has_released();
    if !waiters.is_empty() {
        let mut waiters = waiters.into_iter();
        state.decisions(&applied, |content, decision| {
            let waiter = waiters.next().expect("each placed frame has a waiter");
            pool.answer(waiter, content, decision, completed);
        });
    } else if had_released {
        state.decisions(&applied, |content, decision| {
            pool.answer_released(content, &decision, completed);
        });
    }
    if had_released {
        pool.drop_unwanted();
    }
    Ok(Applied { is_remote, results, ..Applied::new(applied, before, state, replies) })
}

/// Decodes and applies an entry. `decoded` is its batch, if the caller has already decoded it.
/// After an error, the state is unchanged.
fn apply_encoded(
    (entry, decoded): (&Entry, Option<DecodedBatch>),
    decoder: &mut BatchDecoder,
    state: &mut GroupState,
) -> Result<AppliedBatch, ApplyError> {
    let Body::Frames(bytes) = &entry.body else {
        // An entry without frames only takes up its index. Time never goes back, so `ZERO` leaves
        // the replicated clock as it is.
        return Ok(state.apply(entry.index, LogTime::ZERO, std::iter::empty()));
    };
    let batch = decoded.map_or_else(|| decoder.decode(bytes), Ok);
    let batch = batch.map_err(|error| ApplyError::Unreadable { index: entry.index, error })?;
    check(entry.index, &batch, state)?;
    let DecodedBatch { head, frames } = batch;
    state.prefetch(frames.iter());
    state.raise_protocol(batch_protocol(bytes).expect("the batch was decoded"));
    state.grow(bytes.len());
    Ok(state.apply(entry.index, head.log_time, frames.into_iter().map(HashedFrame::lazy)))
}

#[cold]
fn trace_frames(batch: &AppliedBatch) {
    for BatchFrame { slot, frame } in &batch.accepted {
        trace!(target: "quorate::frame", frame = %frame.id, slot, "applied");
    }
    for frame in &batch.omitted {
        trace!(target: "quorate::frame", frame = %frame.id, "skipped");
    }
}

/// Checks that this node would apply a batch as its proposer does.
fn check(index: Index, batch: &DecodedBatch, state: &mut GroupState) -> Result<(), ApplyError> {
    if !state.check_witness(&batch.head.witness) {
        return Err(ApplyError::OtherHistory { index, at: batch.head.witness.index });
    }
    let mut preview = Preview::new(state);
    if let Some(reason) = batch.frames.iter().find_map(|frame| preview.unknown(frame)) {
        return Err(ApplyError::Unsupported { index, reason });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::HistoryHash;

    use super::*;
    use crate::frames::shared_links::Lane;
    use crate::testing::{batch, entry, pool_with, state_at};

    #[test]
    fn forwarded_frame_is_answered_by_a_batch_with_a_matching_history() {
        let (mut state, mut pool, mut completed) = (state_at(1), pool_with(1..=1), Vec::new());
        let frames = pool.take_batch(Lane::Batches, |_, _| false);
        pool.forward(frames);
        let decoder = &mut BatchDecoder::default();

        let other = entry(2, batch(HistoryHash { index: 1, history: [7; 32] }));
        let cause = apply((&other, None), decoder, &mut state, &mut pool, &mut completed, false)
            .unwrap_err()
            .to_string();
        assert!(cause.contains("differs") && cause.contains("program version"), "{cause}");
        assert_eq!((state.applied(), completed.len()), (1, 0));

        let same = entry(2, batch(state.history_hash()));
        assert!(
            apply((&same, None), decoder, &mut state, &mut pool, &mut completed, false)
                .unwrap()
                .is_remote
        );
        assert_eq!((state.applied(), completed.len(), pool.frames()), (2, 1, 0));
    }
}
