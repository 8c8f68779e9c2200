//! The hash that detects whether two nodes have applied the same history.

use quorate_driver_api::StateHash;
use quorate_replicator::{FrameId, LogTime, Outcomes, Rejection};
use quorate_storage::Index;

use crate::frame_outcome::FrameOutcome;

/// The hash chain of a group: H(i) = BLAKE3(H(i-1), position, log time, ids, outcomes, replies,
/// changes).
#[derive(Debug)]
pub(crate) struct History {
    hash: StateHash,
    index: Index,
    /// Hashes of the most recent indexes, for comparison with those of other nodes.
    recent: std::collections::VecDeque<(Index, StateHash)>,
    scratch: Pieces,
}

/// How many indexes a proposer may lag and still have its hash compared.
const RECENT_MAX: usize = 256;

impl History {
    /// Resumes the history after `index`.
    pub(crate) fn new(index: Index, hash: StateHash) -> Self {
        Self { hash, index, recent: [(index, hash)].into(), scratch: Pieces::default() }
    }

    /// Returns the hash of the whole history.
    pub(crate) const fn hash(&self) -> StateHash {
        self.hash
    }

    /// Returns the last index in the history.
    pub(crate) const fn index(&self) -> Index {
        self.index
    }

    /// Returns the hash at `index`, if it is still retained.
    pub(crate) fn at(&self, index: Index) -> Option<StateHash> {
        let first = self.recent.front()?.0;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        let (found, hash) = self.recent.get(position)?;
        debug_assert_eq!(*found, index, "indexes are gap-free");
        Some(*hash)
    }

    /// Adds one batch.
    pub(crate) fn extend<'a>(
        &mut self,
        epoch: u32,
        index: Index,
        log_time: LogTime,
        frame_outcomes: impl Iterator<Item = (FrameId, &'a FrameOutcome)>,
        outcomes: &Outcomes,
    ) {
        assert_eq!(index, self.index + 1, "history has no gaps");
        let scratch = &mut self.scratch;
        scratch.add(&self.hash);
        scratch.add(&epoch.to_le_bytes());
        scratch.add(&index.to_le_bytes());
        scratch.add(&log_time.as_ms().to_le_bytes());
        for (id, frame_outcome) in frame_outcomes {
            scratch.add(id.session.as_bytes());
            scratch.add(&id.serial.to_le_bytes());
            scratch.add(&[frame_outcome.code()]);
            if let FrameOutcome::Rejected(Rejection::Refused { reason }) = frame_outcome {
                scratch.add(&(reason.len() as u64).to_le_bytes());
                scratch.add(reason.as_bytes());
            }
        }
        for reply in outcomes.replies() {
            scratch.add(&(reply.len() as u64).to_le_bytes());
            scratch.add(reply);
        }
        scratch.add(outcomes.changes());
        self.hash = scratch.hash();
        self.index = index;
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((index, self.hash));
    }
}

/// A buffered hasher. It collects small parts, because BLAKE3 is fast only on inputs of several
/// kilobytes, and hashes large parts without copying.
#[derive(Debug, Default)]
struct Pieces {
    hasher: blake3::Hasher,
    gathered: Vec<u8>,
}

/// Size of the buffer, which an idle history also retains.
const PIECE_BYTES: usize = 64 << 10;

impl Pieces {
    fn add(&mut self, bytes: &[u8]) {
        if self.gathered.len() + bytes.len() > PIECE_BYTES {
            self.hasher.update(&self.gathered);
            self.gathered.clear();
            if bytes.len() > PIECE_BYTES {
                self.hasher.update(bytes);
                return;
            }
        }
        self.gathered.extend_from_slice(bytes);
    }

    /// Returns the hash of all added bytes and resets the hasher.
    fn hash(&mut self) -> StateHash {
        self.hasher.update(&self.gathered);
        self.gathered.clear();
        let hash = *self.hasher.finalize().as_bytes();
        self.hasher.reset();
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_hashed_as_one_slice() {
        let mut pieces = Pieces::default();
        let max = PIECE_BYTES;
        for lengths in [
            &[][..],
            &[3, 4],
            &[max],
            &[max, 1],
            &[1, max, 2],
            &[max + 1, 5],
            &[5, 2 * max, 7, max - 7],
        ] {
            let parts: Vec<_> = lengths.iter().map(|&length| vec![length as u8; length]).collect();
            parts.iter().for_each(|part| pieces.add(part));
            assert_eq!(pieces.hash(), *blake3::hash(&parts.concat()).as_bytes(), "{lengths:?}");
            assert!(pieces.gathered.capacity() <= 2 * max);
        }
    }
}
