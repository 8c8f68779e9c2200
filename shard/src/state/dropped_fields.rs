//! Finds the stored fields that this program would lose with its next checkpoint.
//!
//! A field is *dropped* if serde has ignored its content, and the program writes its name with
//! content less often than the checkpoint has it. Serde does not report what it ignores within
//! `flatten`, or within a tagged or untagged enum.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replicator::application::DroppedFields;
use quorate_replicator::msgpack::Head;
use rmp::Marker;

/// How many fields a message names.
const NAMED_MAX: usize = 8;

/// Returns the dropped fields of a value. `stored` are the encoded parts that were decoded with
/// these `ignored` addresses, and `written` those that the program makes of the result.
pub(super) fn find(stored: &[&[u8]], ignored: &BTreeSet<usize>, written: &[&[u8]]) -> Vec<String> {
    let mut counts = BTreeMap::new();
    for (name, content) in names(stored) {
        if ignored.contains(&content.as_ptr().addr()) {
            counts.insert(name, 0_i64);
        }
    }
    for (parts, step) in [(stored, 1), (written, -1)] {
        names(parts).for_each(|(name, _)| _ = counts.entry(name).and_modify(|it| *it += step));
    }
    counts
        .into_iter()
        .filter(|(_, lost)| *lost > 0)
        .map(|(name, _)| format!("{name:.64}"))
        .collect()
}

/// Returns each text that content follows, with the bytes from that content on.
fn names<'a>(parts: &[&'a [u8]]) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let heads = |mut rest: &'a [u8]| {
        std::iter::from_fn(move || {
            let (head, length) = Head::of(rest).ok()?;
            rest = &rest[length..];
            Some((head, rest))
        })
    };
    parts.iter().copied().flat_map(heads).filter_map(|(head, rest)| match head {
        Head::Text(name) if has_content(rest) => Some((name, rest)),
        _ => None,
    })
}

/// Zero and `false` are content, because the default of a renamed field may be another value.
fn has_content(value: &[u8]) -> bool {
    let empty = [Marker::Null, Marker::FixStr(0), Marker::FixArray(0), Marker::FixMap(0)];
    value.first().is_some_and(|first| !empty.contains(&Marker::from_u8(*first)))
}

/// The dropped fields of all values in a checkpoint, each with whether its type has a new version.
#[derive(Debug, Default)]
pub(super) struct Collected(BTreeSet<(bool, String)>);

impl Collected {
    pub(super) fn add(&mut self, name: &str, has_new_version: bool, fields: Vec<String>) {
        for field in fields {
            self.0
                .insert((has_new_version, format!("`{}` of type `{name}`", field.escape_debug())));
            if self.0.len() > NAMED_MAX {
                self.0.pop_last();
            }
        }
    }

    pub(super) fn finish(self) -> Option<DroppedFields> {
        let has_new_version = self.0.first()?.0;
        let fields = Vec::from_iter(self.0.into_iter().map(|it| it.1)).join(", nor ");
        let description =
            format!("this program neither reads nor writes the stored field {fields}");
        Some(DroppedFields { description, has_new_version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn false_is_content_and_none_is_not() {
        for (stored, dropped) in [(b"\x81\xa1a\xc2", vec!["a"]), (b"\x81\xa1a\xc0", vec![])] {
            assert_eq!(find(&[stored], &[stored.as_ptr().addr() + 3].into(), &[]), dropped);
        }
    }
}
