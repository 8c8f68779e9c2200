//! Compares an encoding with the encoding of what it decodes to.
//!
//! A hash table comes back from decoding in another order, which is harmless. An *echo* decodes
//! bytes and encodes the result again. A *trial* echoes a collection with its items rearranged, to
//! see whether it keeps their order. A *doubt* is a collection that may be a hash table.

use std::collections::BTreeMap;

use super::error::EncodeError;
use super::findings::{Doubt, FindingSource};
use super::tree::{Node, Tree, local_hash};
use super::trial::NEIGHBOURS_AS_PROOF;
use super::trials::{self, Echo};
use super::unstable::Unstable;
use crate::msgpack::Head;

/// Checks that a value survives decoding. `first` is its encoding, and `again` is the result of
/// decoding and encoding that. `echo` makes the same round trip for any bytes.
///
/// A hash table comes back in another order, which is harmless. In `first`, `again` and the results
/// of `echo`, the encoder must already have sorted the hash tables that it recognises. If only an
/// unrecognised one differs, the result is `Ok(Some(..))`, and names that table. Any other
/// difference is an error.
pub(crate) fn check(
    first: &[u8],
    again: &[u8],
    echo: Echo<'_>,
) -> Result<Option<Unstable>, EncodeError> {
    if first == again {
        return Ok(None);
    }
    let tree = Tree::of(first)?;
    let changes = |offset| EncodeError::Changes { path: tree.path(offset) };
    // Maps the offset of each collection that `again` has in another order to a hash of its new
    // bytes. Fails on any other difference.
    let reordered_in = |again: &[u8]| {
        let mut reordered = Vec::new();
        compare(tree.root(), Tree::of(again)?.root(), &mut reordered).map_err(changes)?;
        Ok::<_, EncodeError>(BTreeMap::from_iter(reordered.into_iter().map(|it| (it.at, it.hash))))
    };
    let mut unexplained = reordered_in(again)?;
    // Choose the collection to report as an unrecognised hash table. Skip one that contains `-0.0`.
    // Decoding may turn that into `0.0`, which sorts elsewhere, so even a recognised table can
    // change its order.
    let unnoticed = unexplained.keys().copied().find(|at| !tree.node(*at).has_negative_zero());
    let doubt = |&at: &usize| {
        let count = tree.node(at).count().filter(|count| *count > 1)?;
        Some(Doubt { at, items: 0..count, source: FindingSource::Table })
    };
    // Decode each of these collections with its items rearranged. One that does not keep the given
    // order is a hash table, which explains the difference.
    let doubts = Vec::from_iter(unexplained.keys().filter_map(doubt));
    for at in trials::find_forgetful(&tree, &doubts, echo) {
        unexplained.remove(&at);
    }
    // Repeat the round trip for the rest. A faulty `Deserialize` changes the order in the same way
    // each time, so a collection whose order varies is a hash table too.
    for _ in 0..NEIGHBOURS_AS_PROOF {
        if unexplained.is_empty() {
            return Ok(unnoticed.map(|at| Unstable::Order { path: tree.path(at) }));
        }
        let later = reordered_in(echo(first).as_deref().unwrap_or(again))?;
        unexplained.retain(|at, hash| later.get(at) == Some(hash));
    }
    Err(changes(unexplained.into_keys().next().unwrap_or_default()))
}

/// A quick test for hash tables, which the encoder must sort. It saves the slower tests for most
/// hash maps behind `#[serde(flatten)]`.
///
/// `first` is an encoding, and `again` is the result of decoding and encoding it. `doubts` lists
/// the collections that may be hash tables. Returns true if the two encodings differ only in the
/// order of such maps, and each map that differs is shuffled: neither in its old order, nor
/// reversed.
pub(super) fn is_shuffled(
    first: &[u8],
    again: &[u8],
    doubts: &[Doubt],
) -> Result<bool, EncodeError> {
    let (first, again, mut reordered) = (Tree::of(first)?, Tree::of(again)?, Vec::new());
    let doubts = BTreeMap::from_iter(doubts.iter().map(|doubt| (doubt.at, doubt)));
    let is_shuffled = |Reordered { at, indexes, .. }: &Reordered| {
        let Some(Doubt { items, source: FindingSource::Table, .. }) = doubts.get(at) else {
            return false;
        };
        // The new position of each item that may come from a hash table.
        let own = indexes.get(items.clone()).unwrap_or_default();
        !own.is_sorted() && !own.iter().rev().is_sorted()
    };
    Ok(compare(first.root(), again.root(), &mut reordered).is_ok()
        && reordered.iter().all(is_shuffled))
}

/// A list, a map or a text whose content has another order after decoding.
struct Reordered {
    at: usize,
    /// The hash of its bytes after decoding.
    hash: u64,
    /// The indexes of its items after decoding, if the items can be distinguished.
    indexes: Vec<usize>,
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items
}

/// Collects the nodes whose order differs. The error is the offset of another difference.
fn compare<'a>(
    first: Node<'a>,
    again: Node<'a>,
    reordered: &mut Vec<Reordered>,
) -> Result<(), usize> {
    if first.spelling() == again.spelling() {
        return Ok(());
    }
    let found = |indexes| Reordered { at: first.start, hash: local_hash(again.bytes()), indexes };
    if let (Head::Text(own), Head::Text(other)) = (first.head, again.head)
        && sorted(own.bytes()) == sorted(other.bytes())
    {
        reordered.push(found(Vec::new()));
        return Ok(());
    }
    if !(first.count().is_some() && first.head == again.head || first.is_map() && again.is_map()) {
        return Err(first.start);
    }
    let known = reordered.len();
    let in_place = first.items().zip(again.items()).try_for_each(|(own, other)| {
        own.key.zip(other.key).map_or(Ok(()), |(own, other)| compare_keys(own, other))?;
        compare(own.value, other.value, reordered)
    });
    let offset = match in_place {
        Ok(()) if first.head == again.head => return Ok(()),
        Ok(()) => first.start,
        Err(offset) => offset,
    };
    let indexes = first.locate(again);
    if let Some((lost, _)) = first.items().zip(&indexes).find(|(_, index)| index.is_none()) {
        let elements = |list: Node<'_>| sorted(list.items().map(|it| it.value.fingerprint()));
        if first.is_map() || elements(first) != elements(again) {
            return Err(if first.is_map() { lost.value.start } else { offset });
        }
        reordered.truncate(known);
        reordered.push(found(Vec::new()));
        return Ok(());
    }
    if first.head != again.head {
        return Err(first.start);
    }
    if indexes.is_sorted() {
        return Err(offset);
    }
    reordered.truncate(known);
    reordered.push(found(indexes.iter().flatten().copied().collect()));
    let others = Vec::from_iter(again.items());
    first.items().zip(indexes.into_iter().flatten()).try_for_each(|(own, index)| {
        own.key.zip(others[index].key).map_or(Ok(()), |(own, other)| compare_keys(own, other))?;
        compare(own.value, others[index].value, reordered)
    })
}

/// Compares two map keys. A key cannot hold a hash table, so a changed order is a difference.
fn compare_keys<'a>(first: Node<'a>, again: Node<'a>) -> Result<(), usize> {
    let mut reordered = Vec::new();
    let is_same = compare(first, again, &mut reordered).is_ok() && reordered.is_empty();
    if is_same { Ok(()) } else { Err(first.start) }
}
