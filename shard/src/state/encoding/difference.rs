//! Compares an encoding with the encoding of what it decodes to.

use std::collections::BTreeMap;

use super::findings::{Doubt, Source};
use super::tree::{Node, Tree};
use super::trials::{self, Echo};
use super::unstable::Unstable;
use super::writer::Error;

/// Checks that `again` has lost nothing of `first`. Both are sorted, and so is each `echo`.
///
/// Returns a hash table that the encoder has not noticed, if its order differs this time.
pub(crate) fn check(first: &[u8], again: &[u8], echo: Echo<'_>) -> Result<Option<Unstable>, Error> {
    if first == again {
        return Ok(None);
    }
    let (first, again, mut reordered) = (Tree::of(first)?, Tree::of(again)?, Vec::new());
    let changed = compare(first.root(), again.root(), &mut reordered).err();
    let doubt =
        |it: Reordered| Doubt { at: it.at, items: 0..it.indexes.len(), source: Source::Collection };
    let reordered = Vec::from_iter(reordered.into_iter().map(doubt));
    match changed.or_else(|| trials::find_ordered(&first, &reordered, echo)) {
        Some(offset) => Err(Error::Changes { path: first.path(offset) }),
        None => {
            // An item that loses the sign of its zero is sorted into another place.
            let unnoticed = reordered.iter().find(|it| !first.node(it.at).has_negative_zero());
            Ok(unnoticed.map(|it| Unstable::Order { path: first.path(it.at) }))
        }
    }
}

/// Returns whether two drafts differ only in the order of maps among `doubts`, and so much that a
/// trial would sort each of them. That saves the trials for most flattened hash maps.
pub(super) fn is_shuffled(first: &[u8], again: &[u8], doubts: &[Doubt]) -> Result<bool, Error> {
    let (first, again, mut reordered) = (Tree::of(first)?, Tree::of(again)?, Vec::new());
    let doubts = BTreeMap::from_iter(doubts.iter().map(|doubt| (doubt.at, doubt)));
    let is_shuffled = |Reordered { at, indexes }: &Reordered| {
        let Some(Doubt { items, source: Source::Collection, .. }) = doubts.get(at) else {
            return false;
        };
        let own = &indexes[items.clone()];
        first.node(*at).is_map() && !own.is_sorted() && !own.iter().rev().is_sorted()
    };
    Ok(compare(first.root(), again.root(), &mut reordered).is_ok()
        && reordered.iter().all(is_shuffled))
}

/// A list or map, and the indexes that its items have after decoding.
struct Reordered {
    at: usize,
    indexes: Vec<usize>,
}

/// Collects the lists and maps whose order differs. The error is the offset of another difference.
fn compare<'a>(
    first: Node<'a>,
    again: Node<'a>,
    reordered: &mut Vec<Reordered>,
) -> Result<(), usize> {
    if first.spelling() == again.spelling() {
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
        return Err(if first.is_map() { lost.value.start } else { offset });
    }
    if first.head != again.head {
        return Err(first.start);
    }
    if indexes.is_sorted() {
        return Err(offset);
    }
    reordered.truncate(known);
    reordered
        .push(Reordered { at: first.start, indexes: indexes.iter().flatten().copied().collect() });
    let others = Vec::from_iter(again.items());
    first.items().zip(indexes.into_iter().flatten()).try_for_each(|(own, index)| {
        own.key.zip(others[index].key).map_or(Ok(()), |(own, other)| compare_keys(own, other))?;
        compare(own.value, others[index].value, reordered)
    })
}

/// No key holds a hash table, so any order within it counts.
fn compare_keys<'a>(first: Node<'a>, again: Node<'a>) -> Result<(), usize> {
    let mut reordered = Vec::new();
    let is_same = compare(first, again, &mut reordered).is_ok() && reordered.is_empty();
    if is_same { Ok(()) } else { Err(first.start) }
}
