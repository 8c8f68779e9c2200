//! A cache of recently decided batches and their proofs, for callers that do not trust this node.
//!
//! A proof may become durable after its batch, so the log may still lack the newest proof.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_replicator::DecidedBatch;
use quorate_storage::{Body, Entry, Index};

/// Maximum total size of cached batches. The newest batch is kept regardless of its size.
const RECENT_BYTES_MAX: usize = 4 << 20;

/// Maximum number of cached batches.
const RECENT_MAX: usize = 256;

/// The result of looking up a decided batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProvedBatch {
    /// The batch and its proof.
    Here(DecidedBatch),
    /// The batch is in the log, with its proof if it has one.
    InLog,
    /// The batch is unavailable, for the given reason.
    Nothing(String),
}

#[derive(Debug, Default)]
pub(crate) struct ProofCache {
    recent: VecDeque<(Entry, Bytes)>,
    bytes: usize,
}

impl ProofCache {
    /// Caches a delivered batch, unless it has no proof.
    pub(crate) fn delivered(&mut self, entry: Entry, proof: Bytes) {
        if proof.is_empty() {
            return;
        }
        self.bytes += size(&entry, &proof);
        self.recent.push_back((entry, proof));
        while self.bytes > RECENT_BYTES_MAX || self.recent.len() > RECENT_MAX {
            if !self.drop_oldest() {
                break;
            }
        }
    }

    fn drop_oldest(&mut self) -> bool {
        if self.recent.len() < 2 {
            return false;
        }
        let oldest = self.recent.pop_front();
        self.bytes -= oldest.map_or(0, |(entry, proof)| size(&entry, &proof));
        true
    }

    fn find(&self, index: Index) -> Option<&(Entry, Bytes)> {
        let first = self.recent.front()?.0.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        self.recent.get(position).filter(|(entry, _)| entry.index == index)
    }

    /// Returns the decided entry at `index`, if cached. For such a recent index, the log may still
    /// return an entry that was only proposed.
    pub(crate) fn entry(&self, index: Index) -> Option<Entry> {
        self.find(index).map(|(entry, _)| entry.clone())
    }

    /// Returns the cached entries, in the order of their indexes.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.recent.iter().map(|(entry, _)| entry.clone()).collect()
    }

    pub(crate) fn get(&self, index: Index) -> Option<DecidedBatch> {
        let (entry, proof) = self.find(index)?;
        let (head, body, proof) = (entry.head.clone(), body(entry), proof.clone());
        Some(DecidedBatch { head, body, proof })
    }

    /// Clears the cache when a snapshot replaces batches that were never delivered locally.
    pub(crate) fn gap(&mut self) {
        *self = Self::default();
    }

    /// Shrinks the cache of an idle group to the newest batch, whose proof the log may still lack.
    pub(crate) fn shrink(&mut self) {
        while self.drop_oldest() {}
        self.recent.shrink_to_fit();
    }
}

fn size(entry: &Entry, proof: &Bytes) -> usize {
    entry.head.len() + body(entry).len() + proof.len()
}

fn body(entry: &Entry) -> Bytes {
    match &entry.body {
        Body::Empty => Bytes::new(),
        Body::Frames(body) | Body::Members(body) => body.clone(),
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::Tag;

    use super::*;

    fn entry(index: Index, bytes: usize) -> Entry {
        let body = Body::Frames(vec![7; bytes].into());
        Entry { index, tag: Tag([0; 32]), head: Bytes::new(), body }
    }

    fn kept(proved: &ProofCache) -> Vec<Index> {
        (0..2000).filter(|index| proved.get(*index).is_some()).collect()
    }

    #[test]
    fn newest_batches_are_cached_within_limits() {
        let proof = Bytes::from_static(b"proof");
        let mut proved = ProofCache::default();
        for index in 1..=1000 {
            proved.delivered(entry(index, 10), proof.clone());
        }
        assert_eq!(kept(&proved), (745..=1000).collect::<Vec<_>>());
        for index in 1001..=1005 {
            proved.delivered(entry(index, 1 << 20), proof.clone());
        }
        assert_eq!(kept(&proved), [1003, 1004, 1005]);
        proved.delivered(entry(1006, RECENT_BYTES_MAX + 1), proof.clone());
        assert_eq!(kept(&proved), [1006]);
        proved.delivered(entry(1007, 1), proof);
        proved.shrink();
        assert_eq!((kept(&proved), proved.bytes), (vec![1007], 6));
    }

    #[test]
    fn batch_without_proof_is_not_cached() {
        let mut proved = ProofCache::default();
        proved.delivered(entry(1, 10), Bytes::new());
        assert_eq!((kept(&proved), proved.bytes), (vec![], 0));
    }
}
