//! How protocol version 5 guesses which lists and maps are hash tables. Replaying a log of that
//! version needs the same guesses.
//!
//! A serializer usually learns the type of a map. Behind `#[serde(flatten)]` or a tag it gets only
//! the entries, and a `HashMap` looks like an `IndexMap`. The encoder then tries once whether the
//! map keeps the order in which it is decoded, and remembers the result for that place.
//!
//! These guesses can be wrong. They must not change, because their results are hashed into existing
//! histories.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use parking_lot::RwLock;

/// Whether the maps at a site keep their order.
static KEEPS_ORDER: RwLock<BTreeMap<Site, bool>> = RwLock::new(BTreeMap::new());

/// A place where a map of an unknown type is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Site {
    /// The names of the enclosing type, of the keys and of the values.
    pub(crate) types: [&'static str; 3],
}

impl Site {
    /// Records the result of the trials, and returns it.
    pub(super) fn remember(self, keeps_order: bool) -> bool {
        *KEEPS_ORDER.write().entry(self).or_insert(keeps_order)
    }
}

/// Puts the maps at a site into an order, and counts the order in which they came.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    site: Site,
    /// How each key compares to the next afterwards.
    order: Option<Ordering>,
    neighbours: usize,
    rising: usize,
}

impl Trial {
    pub(super) const fn new(site: Site, order: Option<Ordering>) -> Self {
        Self { site, order, neighbours: 0, rising: 0 }
    }

    /// Returns the number of neighbouring entries, if there were any and all came in `order`.
    pub(super) fn neighbours_all_in(self, order: Ordering) -> Option<usize> {
        let expected = if order == Ordering::Less { self.neighbours } else { 0 };
        (self.neighbours > 0 && self.rising == expected).then_some(self.neighbours)
    }
}

/// The part of a writer that sorts.
#[derive(Debug, Default)]
pub(crate) struct Guesses {
    pub(super) trial: Option<Trial>,
    /// The sites that were sorted without having been tried.
    pub(super) unknown: BTreeSet<Site>,
}

impl Guesses {
    /// Sorts adjacent `entries` of `bytes`, unless their order matters. Those of a known hash table
    /// have no site.
    pub(crate) fn arrange(
        &mut self,
        site: Option<Site>,
        bytes: &mut [u8],
        entries: &[Range<usize>],
    ) {
        let [first, .., last] = entries else { return };
        let mut sorted: Vec<_> = entries.iter().map(|entry| &bytes[entry.clone()]).collect();
        let order = match (site, &mut self.trial) {
            (None, _) => Some(Ordering::Less),
            (Some(site), Some(trial)) if trial.site == site => {
                trial.neighbours += sorted.len() - 1;
                trial.rising += sorted.windows(2).filter(|pair| pair[0] < pair[1]).count();
                trial.order
            }
            (Some(_), Some(_)) => None,
            (Some(site), None) => {
                let known = KEEPS_ORDER.read().get(&site).copied();
                self.unknown.extend(known.is_none().then_some(site));
                (known != Some(true)).then_some(Ordering::Less)
            }
        };
        let Some(order) = order else { return };
        sorted.sort_unstable();
        if order == Ordering::Greater {
            sorted.reverse();
        }
        let sorted = sorted.concat();
        bytes[first.start..last.end].copy_from_slice(&sorted);
    }
}

/// Returns whether a type is a hash table. To serde, a set is just a sequence, so only the type's
/// name reveals this.
#[inline]
pub(super) fn is_hash_table(name: &str) -> bool {
    let outer = name.split('<').next().unwrap_or_default();
    outer.ends_with("HashMap") || outer.ends_with("HashSet")
}

/// Returns whether a type is a hash table, or an iterator over one, perhaps within adapters.
#[inline]
pub(crate) fn has_random_order(name: &str) -> bool {
    let mut outer_types = name.split('<').skip_while(|it| it.starts_with("core::iter::adapters::"));
    outer_types
        .next()
        .is_some_and(|it| is_hash_table(it) || it.starts_with("std::collections::hash::"))
}
