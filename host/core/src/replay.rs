//! Replays stored batches, and finds where their outcomes differ from the original ones.
//!
//! ```text
//!   batch             5     6     7     8     9
//!   recorded hash     =           ≠                 the difference is in batch 6 or 7
//!   previous machine  =     =     ≠                 it is this frame of batch 7
//! ```
//!
//! The log stores no replies. It has the history hashes of some indexes, which narrow a difference
//! down to the frames between two of them. The previous state machine reproduces the replies.

mod difference;
mod recorded;
mod replica;

use quorate_driver_api::{BatchDecoder, BatchError, batch_protocol};
use quorate_storage::{Body, Entry, Index};

pub use self::difference::{Difference, DifferenceKind, ReplayedFrame, ReplayedOutcome};
pub use self::recorded::RecordedHashes;
pub use self::replica::{AdvanceError, ReplayReplica};

/// How many of the candidates a [`Difference`] lists. Its documentation names the number.
const LISTED_MAX: usize = 20;

/// One pass over the log of a group.
#[derive(Debug)]
pub struct Replay<'a> {
    replica: ReplayReplica,
    previous: Option<ReplayReplica>,
    recorded: &'a RecordedHashes,
    decoder: BatchDecoder,
    /// The index of the state from which the pass began.
    from: Index,
    /// The last index at which the history is known to be the same.
    compared: Index,
    /// The number of frames up to `compared` that reached the state machine.
    frames_compared: u64,
    /// The number of such frames after `compared`.
    frames_open: u64,
    /// The first of the open frames.
    listed: Vec<ReplayedFrame>,
}

impl<'a> Replay<'a> {
    /// Begins after the last batch that `replica` has applied.
    ///
    /// `previous` must have applied the same batches, and must reproduce the recorded hashes.
    pub fn new(
        replica: ReplayReplica,
        previous: Option<ReplayReplica>,
        recorded: &'a RecordedHashes,
    ) -> Self {
        let from = replica.applied();
        Self {
            replica,
            previous,
            recorded,
            decoder: BatchDecoder::default(),
            from,
            compared: from,
            frames_compared: 0,
            frames_open: 0,
            listed: Vec::new(),
        }
    }

    /// Returns the last index up to which the outcomes are known to be the same.
    pub const fn compared(&self) -> Index {
        self.compared
    }

    /// Returns how many frames up to that index reached the state machine.
    pub const fn frames_compared(&self) -> u64 {
        self.frames_compared
    }

    /// Returns how many frames reached the state machine after that index.
    pub const fn frames_not_compared(&self) -> u64 {
        self.frames_open
    }

    /// Applies the entry at the next index. The pass ends with the first difference.
    ///
    /// # Errors
    ///
    /// The entry is not a batch that this version can decode.
    pub fn apply(&mut self, entry: &Entry) -> Result<Option<Difference>, BatchError> {
        let index = entry.index;
        assert_eq!(index, self.replica.applied() + 1, "batches are replayed in order");
        let batch = match &entry.body {
            Body::Frames(bytes) => {
                let batch = self.decoder.decode(bytes)?;
                Some((batch_protocol(bytes).expect("the batch was decoded"), batch))
            }
            Body::Empty | Body::Members(_) => None,
        };
        let frames = match self.replica.apply(batch.as_ref()) {
            Ok(frames) => frames,
            Err((kind, frames)) => return Ok(Some(self.in_batch(index, kind, frames))),
        };
        let (mut expected, mut kind) = (self.recorded.at(index), DifferenceKind::History);
        if let Some(previous) = &mut self.previous {
            let before = match previous.apply(batch.as_ref()) {
                Ok(before) => before,
                Err((kind, frames)) => return Ok(Some(self.in_batch(index, kind, frames))),
            };
            (expected, kind) = (Some(previous.history()), DifferenceKind::Changes);
            let mut pairs = frames.iter().zip(before);
            if let Some((now, before)) = pairs.find(|(now, before)| now.outcome != before.outcome) {
                let kind = DifferenceKind::Outcome { previous: before.outcome };
                return Ok(Some(self.in_batch(index, kind, vec![now.clone()])));
            }
        }
        for frame in frames.into_iter().filter(|it| it.outcome != ReplayedOutcome::NotApplied) {
            self.frames_open += 1;
            if self.listed.len() < LISTED_MAX {
                self.listed.push(frame);
            }
        }
        match expected {
            None => Ok(None),
            Some(hash) if hash == self.replica.history() => {
                self.compared = index;
                self.frames_compared += std::mem::take(&mut self.frames_open);
                self.listed.clear();
                Ok(None)
            }
            Some(_) => Ok(Some(Difference {
                kind,
                batches: self.compared + 1..=index,
                replayed_from: self.from,
                candidates: self.frames_open,
                frames: std::mem::take(&mut self.listed),
            })),
        }
    }

    /// Returns a difference that one of these frames of the batch at `index` has caused.
    fn in_batch(
        &self,
        index: Index,
        kind: DifferenceKind,
        mut frames: Vec<ReplayedFrame>,
    ) -> Difference {
        let candidates = frames.len() as u64;
        frames.truncate(LISTED_MAX);
        Difference { kind, batches: index..=index, replayed_from: self.from, candidates, frames }
    }
}
