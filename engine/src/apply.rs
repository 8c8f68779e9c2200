//! Applies a decided batch to the group state, and answers the callers that wait for its frames.

use bytes::Bytes;
use quorate_driver_api::{BatchDecoder, DecodedBatch, HISTORY_ADVICE, Placed, batch_protocol};
use quorate_replicator::{BatchFrame, LogTime};
use quorate_storage::{Body, Entry, Index};
use tracing::{Level, enabled, trace, trace_span};

use crate::completion::Completion;
use crate::hashed_frame::HashedFrame;
use crate::pool::{Pending, Pool};
use crate::preview::Preview;
use crate::state::{AppliedBatch, GroupState};

/// A summary of an applied batch.
#[derive(Debug)]
pub(crate) struct Applied {
    /// The number of frames in the batch.
    pub(crate) frames: usize,
    /// The encoded size of the batch.
    pub(crate) bytes: usize,
    /// The accepted mutations.
    pub(crate) accepted: Vec<BatchFrame>,
    /// Their replies, if the caller asked for them.
    pub(crate) replies: Vec<Bytes>,
    /// The number of rejected frames.
    pub(crate) rejected: u64,
    /// Whether the batch has a timestamp and was not placed by this node.
    pub(crate) is_remote: bool,
}

/// Applies the entry at the next index.
///
/// # Errors
///
/// This node cannot apply the batch as the others do. The state is unchanged, and the caller must
/// stop the group.
pub(crate) fn apply(
    entry: &Entry,
    decoder: &mut BatchDecoder,
    state: &mut GroupState,
    pool: &mut Pool,
    completed: &mut Vec<Completion>,
    wants_replies: bool,
) -> Result<Applied, String> {
    let index = entry.index;
    let _span = trace_span!(target: "quorate::frame", "apply", index).entered();
    let placed_here = pool.deliver(Placed { index, tag: entry.tag });
    let is_remote = placed_here.is_none() && matches!(entry.body, Body::Frames(_));
    let (applied, waiters, size) = match (placed_here, &entry.body) {
        // This node placed the batch, so it already has the frames and their waiters.
        (Some((stamped, frames)), Body::Frames(bytes)) => {
            let waiters: Vec<_> = frames.iter().map(|pending| pending.waiter).collect();
            state.prefetch(frames.iter().map(Pending::frame));
            let frames = frames.into_iter().map(|pending| pending.hashed);
            state.raise_protocol(batch_protocol(bytes).expect("this node encoded the batch"));
            (state.apply(index, stamped, frames), waiters, bytes.len())
        }
        (None, Body::Frames(bytes)) => {
            let DecodedBatch { head, frames } = decode(index, bytes, decoder, state)?;
            state.prefetch(frames.iter());
            let frames = frames.into_iter().map(HashedFrame::lazy);
            state.raise_protocol(batch_protocol(bytes).expect("the batch was decoded"));
            (state.apply(index, head.log_time, frames), Vec::new(), bytes.len())
        }
        (_, Body::Empty | Body::Members(_)) => {
            (state.apply(index, LogTime::ZERO, std::iter::empty()), Vec::new(), 0)
        }
    };
    state.grow(size);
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
    if enabled!(target: "quorate::frame", Level::TRACE) {
        trace_frames(&applied);
    }
    let AppliedBatch { accepted, skipped, rejected } = applied;
    let frames = accepted.len() + skipped.len();
    Ok(Applied { frames, bytes: size, accepted, replies, rejected, is_remote })
}

#[cold]
fn trace_frames(batch: &AppliedBatch) {
    for BatchFrame { slot, frame } in &batch.accepted {
        trace!(target: "quorate::frame", frame = %frame.id, slot, "applied");
    }
    for frame in &batch.skipped {
        trace!(target: "quorate::frame", frame = %frame.id, "skipped");
    }
}

/// Decodes a batch, and checks that this node would apply it as its proposer does.
fn decode(
    index: Index,
    bytes: &Bytes,
    decoder: &mut BatchDecoder,
    state: &GroupState,
) -> Result<DecodedBatch, String> {
    let batch = decoder.decode(bytes).map_err(|error| {
        format!(
            "entry {index} of the log cannot be read: {error}; it may have been written by a newer \
             version"
        )
    })?;
    if !state.agrees(&batch.head.witness) {
        return Err(format!(
            "this node's history at index {} differs from that of the proposer of index {index}: \
             {HISTORY_ADVICE}",
            batch.head.witness.index
        ));
    }
    let mut preview = Preview::new(state);
    if let Some(reason) = batch.frames.iter().find_map(|frame| preview.unknown(frame)) {
        return Err(format!(
            "index {index} contains a frame that this version does not support: {reason}; upgrade \
             this node to continue"
        ));
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::HistoryHash;

    use super::*;
    use crate::testing::{batch, entry, pool_with, state_at};

    #[test]
    fn forwarded_frame_is_answered_by_a_batch_with_a_matching_history() {
        let (mut state, mut pool, mut completed) = (state_at(1), pool_with(1..=1), Vec::new());
        let frames = pool.take_batch(|_, _| false);
        pool.forward(frames);
        let decoder = &mut BatchDecoder::default();

        let other = entry(2, batch(HistoryHash { index: 1, history: [7; 32] }));
        let cause =
            apply(&other, decoder, &mut state, &mut pool, &mut completed, false).unwrap_err();
        assert!(cause.contains("differs") && cause.contains("program version"), "{cause}");
        assert_eq!((state.applied(), completed.len()), (1, 0));

        let same = entry(2, batch(state.history_hash()));
        assert!(
            apply(&same, decoder, &mut state, &mut pool, &mut completed, false).unwrap().is_remote
        );
        assert_eq!((state.applied(), completed.len(), pool.frames()), (2, 1, 0));
    }
}
