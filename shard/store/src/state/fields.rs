//! Finds out what a field of an encoded command means to this program, by leaving it out.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::codecs::Codec;
use super::encoding::Encoding;
use super::encoding::error::DecodeError;
use super::encoding::writer::Header;
use crate::limits::REQUEST_DEPTH_MAX;
use crate::msgpack::{Form, MARK, Outline};

/// Limits how many fields are tested by leaving them out, because each test decodes the command.
pub(super) const TRIALS_MAX: usize = 32;

/// The key of an entry in a command.
pub(super) type Key<'a> = &'a Outline<'a>;

/// A key and its value.
pub(super) type Entry<'a> = &'a [Outline<'a>; 2];

/// What happens to a command without some of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Without {
    /// The fields are unknown to this program, or have their default values.
    Same,
    Different,
    /// A field is required.
    Undecodable,
}

/// What a trial does to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edit {
    Omit,
    /// Replaces its value with nil.
    Nil,
}

/// An encoded command, and its type.
pub(super) struct Fields<'a> {
    codec: Codec,
    pub(super) outline: Outline<'a>,
    /// The command as this program writes it. Most commands never need it.
    own: OnceCell<Option<Vec<u8>>>,
}

impl<'a> Fields<'a> {
    pub(super) fn of(codec: Codec, command: &'a [u8]) -> Result<Self, DecodeError> {
        let outline = Outline::of(command, REQUEST_DEPTH_MAX)?;
        Ok(Self { codec, outline, own: OnceCell::new() })
    }

    /// Returns the command without the entries that have these keys.
    pub(super) fn omit(&self, keys: &[Key<'_>]) -> Vec<u8> {
        self.edit(keys, Edit::Omit)
    }

    fn edit(&self, keys: &[Key<'_>], edit: Edit) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.outline.bytes.len());
        write(&self.outline, (&places(keys), edit), &mut bytes);
        bytes
    }

    pub(super) fn without(&self, keys: &[Key<'_>]) -> Without {
        self.compare(&self.omit(keys))
    }

    /// Returns whether this program does not read these fields, as opposed to reading its defaults.
    pub(super) fn are_unknown(&self, keys: &[Key<'_>]) -> bool {
        [Edit::Omit, Edit::Nil]
            .into_iter()
            .all(|it| self.compare(&self.edit(keys, it)) == Without::Same)
    }

    fn compare(&self, edited: &[u8]) -> Without {
        let convert = |command: &[u8]| self.codec.convert(command, Encoding::Marked);
        let own = self.own.get_or_init(|| convert(self.outline.bytes));
        match convert(edited) {
            Some(converted) if own.as_ref() == Some(&converted) => Without::Same,
            Some(_) => Without::Different,
            None => Without::Undecodable,
        }
    }

    /// Returns the keys with this name, by their depth.
    pub(super) fn named(&self, name: &str) -> impl Iterator<Item = Vec<Key<'_>>> {
        let mut found = BTreeMap::<_, Vec<_>>::new();
        let mut pending = vec![(0, &self.outline)];
        while let Some((depth, value)) = pending.pop() {
            match &value.form {
                Form::List(items) => pending.extend(items.iter().map(|item| (depth + 1, item))),
                Form::Map(entries) => {
                    for [key, value] in entries {
                        if key.text() == Some(name) {
                            found.entry(depth).or_default().push(key);
                        }
                        pending.push((depth + 1, value));
                    }
                }
                _ => {}
            }
        }
        found.into_values()
    }

    /// Groups keys by their name, and by the name of the innermost `declared` field around them.
    pub(super) fn by_field(
        &self,
        keys: &[Key<'_>],
        declared: &BTreeSet<Vec<u8>>,
    ) -> BTreeMap<[&str; 2], Vec<Key<'_>>> {
        let (wanted, mut found) = (places(keys), BTreeMap::<_, Vec<_>>::new());
        let mut pending = vec![("", &self.outline)];
        while let Some((around, value)) = pending.pop() {
            match &value.form {
                Form::List(items) => pending.extend(items.iter().map(|item| (around, item))),
                Form::Map(entries) => {
                    for [key, value] in entries {
                        let name = key.text().unwrap_or_default();
                        if wanted.contains(&key.bytes.as_ptr()) {
                            found.entry([name, around]).or_default().push(key);
                        }
                        pending.push((
                            if declared.contains(key.bytes) { name } else { around },
                            value,
                        ));
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Returns the name of a field that this program ignores. `again` is the command after decoding
    /// and encoding it. Only fields whose value `matters` count.
    pub(super) fn ignored(&self, again: &[u8], matters: fn(&Outline<'_>) -> bool) -> Option<&str> {
        let mut dropped = Vec::new();
        find_dropped(&self.outline, &Outline::of(again, REQUEST_DEPTH_MAX).ok()?, &mut dropped);
        let dropped = dropped.into_iter().filter(|[_, it]| matters(it)).map(|[key, _]| key);
        // A field that was sent under an alias is also missing from `again`, but is not ignored. So
        // check that leaving the field out changes nothing.
        let mut names = by_name(dropped.collect()).into_iter().take(TRIALS_MAX);
        names.find(|(_, keys)| self.without(keys) == Without::Same).map(|(name, _)| name)
    }
}

/// Returns whether a value is zero, false, absent or empty, and so is probably a default.
pub(super) fn is_blank(value: &Outline<'_>) -> bool {
    use rmp::Marker::{F32, F64, False, FixArray, FixMap, FixPos, FixStr, Null};

    match value.bytes.first().copied().map(rmp::Marker::from_u8) {
        Some(Null | False | FixPos(0) | FixStr(0) | FixArray(0) | FixMap(0)) => true,
        Some(F32 | F64) => value.bytes[1..].iter().all(|byte| *byte == 0),
        _ => false,
    }
}

/// Identifies keys by where they are in their command.
pub(super) fn places(keys: &[Key<'_>]) -> BTreeSet<*const u8> {
    keys.iter().map(|key| key.bytes.as_ptr()).collect()
}

fn by_name(keys: Vec<Key<'_>>) -> BTreeMap<&str, Vec<Key<'_>>> {
    let mut named = BTreeMap::<_, Vec<_>>::new();
    keys.into_iter()
        .for_each(|key| named.entry(key.text().unwrap_or_default()).or_default().push(key));
    named
}

/// Collects the entries of `sent` that `kept` lacks.
fn find_dropped<'a>(sent: &'a Outline<'a>, kept: &Outline<'_>, dropped: &mut Vec<Entry<'a>>) {
    match (&sent.form, &kept.form) {
        _ if sent.bytes == kept.bytes => {}
        (Form::List(sent), Form::List(kept)) => {
            sent.iter().zip(kept).for_each(|(sent, kept)| find_dropped(sent, kept, dropped));
        }
        (Form::Map(sent), Form::Map(kept)) => {
            let kept: BTreeMap<_, _> = kept.iter().map(|[key, value]| (key.bytes, value)).collect();
            for entry @ [key, value] in sent {
                match kept.get(key.bytes) {
                    Some(kept) => find_dropped(value, kept, dropped),
                    None => dropped.push(entry),
                }
            }
        }
        _ => {}
    }
}

fn write(value: &Outline<'_>, (keys, edit): (&BTreeSet<*const u8>, Edit), bytes: &mut Vec<u8>) {
    // `None` stands for nil.
    let (header, length, items): (_, _, Vec<_>) = match &value.form {
        Form::List(items) => (Header::List, items.len(), items.iter().map(Some).collect()),
        Form::Map(entries) => {
            let kept = entries.iter().filter_map(|[key, value]| {
                let is_kept = !keys.contains(&key.bytes.as_ptr());
                (is_kept || edit == Edit::Nil).then_some([Some(key), is_kept.then_some(value)])
            });
            (Header::Map, kept.clone().count(), kept.flatten().collect())
        }
        _ => return bytes.extend_from_slice(value.bytes),
    };
    bytes.extend(value.bytes.iter().take_while(|byte| **byte == MARK));
    header.write(length, bytes);
    for item in items {
        match item {
            Some(item) => write(item, (keys, edit), bytes),
            None => bytes.push(rmp::Marker::Null.to_u8()),
        }
    }
}
