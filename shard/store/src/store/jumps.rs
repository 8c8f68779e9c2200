//! The revisions that a namespace has skipped, because another history may have issued them.
//!
//! That history is a timeline that a restore has lost, or a removed namespace of the same name.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// How many jumps a namespace remembers. Each one after the first takes a restore or a recovery.
const JUMPS_MAX: usize = 64;

/// The revisions before and after each jump of a namespace, oldest first.
///
/// Few namespaces have any, so the list takes a single pointer in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jumps(Option<Arc<Vec<(u64, u64)>>>);

impl Jumps {
    /// Returns these jumps, followed by one from revision `from` to `to` unless that is no higher.
    pub(crate) fn with(&self, from: u64, to: u64) -> Self {
        if to <= from {
            return self.clone();
        }
        let list = self.list();
        let kept = &list[list.len().saturating_sub(JUMPS_MAX - 1)..];
        Self(Some(Arc::new([kept, &[(from, to)]].concat())))
    }

    /// Returns the revision after the last jump, or 0 if there was none.
    #[inline]
    pub(crate) fn floor(&self) -> u64 {
        self.list().last().map_or(0, |(_, to)| *to)
    }

    /// Returns whether a jump has passed over `revision`.
    pub(crate) fn skips(&self, revision: u64) -> bool {
        self.list().iter().any(|(from, to)| *from < revision && revision < *to)
    }

    /// Returns where the changes from revision `from` on begin, or `None` if a jump has made them
    /// count as compacted.
    #[inline]
    pub(crate) fn start(&self, from: u64) -> Option<u64> {
        match self.list().last() {
            // A reader that has seen nothing misses nothing if the namespace began with the jump.
            Some((0, to)) if from <= 1 => Some(to + 1),
            Some((_, to)) if from <= *to => None,
            _ => Some(from),
        }
    }

    /// Encodes both revisions of each jump as u64 LE. The result is empty if there are none.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.list().iter().flat_map(|(from, to)| [*from, *to]).flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes a list that is not empty.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, []) = bytes.as_chunks::<8>() else { return None };
        let numbers: Vec<_> = numbers.iter().copied().map(u64::from_le_bytes).collect();
        let (jumps, []) = numbers.as_chunks::<2>() else { return None };
        let is_valid = (1..=JUMPS_MAX).contains(&jumps.len())
            && numbers.is_sorted()
            && numbers.last() < Some(&(u64::MAX / 2));
        is_valid.then(|| Self(Some(Arc::new(jumps.iter().copied().map(Into::into).collect()))))
    }

    #[inline]
    fn list(&self) -> &[(u64, u64)] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

/// Selects the clock from which a restore or a recovery derives the next revisions.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct JumpClock {
    /// Whether revisions must keep at most 14 digits.
    pub is_coarse: bool,
    /// A jump sets this if the data has a key space of the etcd API.
    pub has_key_space: AtomicBool,
}
