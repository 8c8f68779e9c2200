//! Finds the stored fields that this program would drop, for example after a field was renamed.
//!
//! The search decodes a stored value, encodes it again, and compares the two encodings. A stored
//! entry that has no match in the new encoding is a *suspect*. A *trial* then alters the suspect's
//! bytes and decodes the value again. If the result is the same, the program ignores the entry, so
//! the entry is lost.
//!
//! The schema is used only to name the paths. The search therefore also works inside `flatten` and
//! all kinds of enums.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::encoding::draft::Draft;
use super::panics::catching;
use super::registry::Type;
use super::schema::join;
use super::schema::node::{Id, Node};
use super::stored_map::{Pairs, values_of};
use super::value::Value;
use crate::msgpack::Head;

/// The most suspects that are tested per type, because each trial decodes the whole value. Further
/// suspects count as lost.
const SUSPECTS_MAX: usize = 1024;

/// How the stored values of one type differ from what this program writes. The keys of the maps are
/// [paths](quorate_replicator::application::Edit) of fields, such as `users.*.mail`.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The stored entries that this program drops.
    pub(super) lost: BTreeMap<String, Loss>,
    /// For each struct field, how often this program writes it, minus how often the stored values
    /// have it. A positive number means that the program fills in the field.
    pub(super) surplus: BTreeMap<String, isize>,
    /// Whether this program writes any entry that the stored values lack.
    pub(super) adds: bool,
    /// The paths of entries that this program reads although it does not write them back, such as a
    /// field that it reads under an alias. This cache saves testing them again.
    ///
    /// `None` means that the result holds for every entry at the path. `Some(bytes)` means that it
    /// holds only for an entry whose value has these bytes.
    kept: BTreeMap<String, Option<Vec<u8>>>,
    /// How many non-empty entries have needed that test. Each test decodes the whole value, so
    /// beyond `SUSPECTS_MAX`, entries count as lost without one.
    suspects: usize,
}

/// A stored entry that this program drops.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    /// The most information that a dropped entry at this path holds.
    pub(super) content: Content,
    /// Whether this program's struct declares the field, or `None` if serde does not reveal that.
    pub(super) is_declared: Option<bool>,
}

/// How much information a stored entry holds, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    /// `None`, or an empty text, list or map.
    Empty,
    /// Zero or `false`.
    Zero,
    /// Any other value.
    Other,
}

impl Losses {
    /// Records what this program loses of one stored value.
    ///
    /// `stored` has the value's bytes, and the entries of its maps, which the plain encoding stores
    /// separately. `value` is the result of decoding `stored` as `own`, this program's type.
    pub(super) fn add(&mut self, own: &Type, stored: (&[u8], &Arc<Pairs>), value: &dyn Value) {
        // A value that cannot be encoded never gets into a checkpoint, and so loses nothing.
        let Some(written) = draft(value) else { return };
        let mut walk = Walk { losses: self, own, stored, written: &written, open: Vec::new() };
        // Start at the root: schema node 0, and the empty path.
        walk.value(stored.0, Some(&written.bytes), 0, "");
    }
}

/// Compares a stored value with `written`, this program's encoding of the same value.
struct Walk<'a> {
    losses: &'a mut Losses,
    /// The type as this program has it.
    own: &'a Type,
    /// The whole stored value: its bytes, and the map entries that are stored separately.
    stored: (&'a [u8], &'a Arc<Pairs>),
    written: &'a Draft,
    /// The schema nodes that enclose the current position, each with its path.
    open: Vec<(Id, String)>,
}

impl<'a> Walk<'a> {
    /// Searches one part of a stored value for fields that this program drops. Descends into lists,
    /// maps and structs.
    ///
    /// `stored` is the part as it was stored. `written` is the same part after this program has
    /// decoded and encoded the value, or `None` if the part is gone. `path` names the part, as in
    /// `users.*.mail`. `id` is its node in the type's schema, or `Id::MAX` if it has none, as
    /// inside `#[serde(flatten)]`.
    fn value(&mut self, stored: &'a [u8], written: Option<&'a [u8]>, id: Id, path: &str) {
        if Some(stored) == written {
            return;
        }
        let node = self.own.schema.unwrapped(id);
        // A recursive type reuses the path of its outermost level, so paths do not grow with depth.
        let is_named = matches!(node, Node::Struct(_) | Node::Enum(_));
        let outer = self.open.iter().find(|(it, _)| is_named && self.is_node(*it, node));
        let path = outer.map_or(path, |(_, path)| path).to_owned();
        self.open.push((id, path.clone()));
        // Returns the items of `written`, or none if it is not the expected kind of collection.
        let of_kind = |is_kind: fn(Head<'_>) -> bool| {
            written.filter(|it| is_kind(head(it))).map(items).unwrap_or_default()
        };
        match (head(stored), node) {
            (Head::List(_), _) => {
                let others = of_kind(|it| matches!(it, Head::List(_)));
                // The path gets a `*` only if the schema shows that this is a list.
                let is_shown = matches!(node, Node::List(_) | Node::Tuple(_));
                let path = if is_shown { join(&path, "*") } else { path };
                for (number, item) in items(stored).into_iter().enumerate() {
                    let id = match node {
                        Node::List(id) => Some(id),
                        Node::Tuple(ids) => ids.get(number),
                        _ => None,
                    };
                    self.value(item, others.get(number).copied(), *id.unwrap_or(&Id::MAX), &path);
                }
            }
            // In plain MessagePack, a checkpoint stores the entries of a `Map` separately, and the
            // value has only the number of that map.
            (Head::Map(_), _) | (Head::Integer(_), Node::Map(_)) => {
                let stored = match head(stored) {
                    Head::Integer(map) => {
                        values_of(self.stored.1, map as u32).flat_map(items).collect()
                    }
                    _ => items(stored),
                };
                self.entries(&stored, &of_kind(|it| matches!(it, Head::Map(_))), node, path);
            }
            _ => {}
        }
        self.open.pop();
    }

    /// Returns whether `id` refers to this very schema node, ignoring options and newtypes around
    /// it.
    fn is_node(&self, id: Id, node: &Node) -> bool {
        std::ptr::eq(self.own.schema.unwrapped(id), node)
    }

    /// Records which entries of one map or struct this program drops or adds.
    ///
    /// `stored` has the entries as they were stored. `written` has them after this program has
    /// decoded and encoded the value. In both slices, keys and values alternate. `node` describes
    /// the map or struct in the schema, and `path` names it.
    fn entries(&mut self, stored: &[&'a [u8]], written: &[&'a [u8]], node: &Node, path: String) {
        let (stored, is_struct) = (stored.as_chunks().0, matches!(node, Node::Struct(_)));
        let mut written = BTreeMap::from_iter(written.as_chunks().0.iter().map(|[k, v]| (*k, *v)));
        // In an enum with a tag among its fields, the variant's name becomes part of the path.
        let variant = match node {
            Node::Tagged(tag, _) => stored.iter().find(|[key, _]| name(key) == tag),
            _ => None,
        };
        let path = variant.map(|[_, variant]| join(&path, name(variant))).unwrap_or(path);
        for &[key, value] in stored {
            // Take the counterpart out of `written`, so that only the added entries remain in the
            // end.
            let other = written.remove(key);
            if other == Some(value) {
                continue;
            }
            let (id, own_path) = match node {
                Node::Map([_, id]) => (Some(id), join(&path, "*")),
                Node::Struct(ids) | Node::Enum(ids) => (ids.get(name(key)), join(&path, name(key))),
                _ => (None, join(&path, name(key))),
            };
            if is_struct && other.is_none() {
                *self.losses.surplus.entry(own_path.clone()).or_default() -= 1;
            }
            // The entry has a match if the new encoding has a map for a map, a list that is no
            // shorter, or the same scalar. Otherwise `is_kept` tests whether the program reads it.
            let is_matched = match (head(value), other.map(head)) {
                (Head::Map(_), Some(Head::Map(_))) => true,
                (Head::List(count), Some(Head::List(kept))) => count <= kept,
                (own, other) => own != Head::Other && Some(own) == other,
            };
            let loss =
                Loss { content: content(value), is_declared: is_struct.then_some(id.is_some()) };
            if is_matched || self.is_kept([key, value], &own_path, loss) {
                // If the map no longer has this key, the key itself may have lost a field.
                if let (Node::Map([id, _]), None) = (node, other) {
                    self.value(key, None, *id, &own_path);
                }
                // A key that the schema does not know may be user data, such as a user's name,
                // instead of a field name. Leave it out of the paths of the parts nested below it.
                let path = if id.is_some() { &own_path } else { &path };
                self.value(value, other, *id.unwrap_or(&Id::MAX), path);
            }
        }
        self.losses.adds |= !written.is_empty();
        // Count the fields that this program adds. Skip those that it writes but never reads, since
        // they hold no data.
        let Node::Struct(fields) = node else { return };
        for name in written.into_keys().map(name).filter(|it| fields.contains_key(*it)) {
            *self.losses.surplus.entry(join(&path, name)).or_default() += 1;
        }
    }

    /// Returns whether this program reads a stored entry that did not come back when its value was
    /// decoded and encoded again. Such an entry is a *suspect*. If the program ignores the entry,
    /// records `loss` at `path`.
    ///
    /// The test is a *trial*: alter the entry's bytes, and see whether the decoded value changes.
    fn is_kept(&mut self, [key, value]: [&[u8]; 2], path: &str, loss: Loss) -> bool {
        let Losses { lost, kept, suspects, .. } = &*self.losses;
        // Reuse an earlier result for this path. If the path is known to be lost, test it again
        // only if this entry holds more, such as a 7 where the earlier one had a 0.
        if kept.get(path).is_some_and(|known| known.as_ref().is_none_or(|it| it == value)) {
            return true;
        }
        if lost.get(path).is_some_and(|known| known.content >= loss.content) {
            return false;
        }
        // An empty entry has no byte to alter. It counts as lost without a trial, as do all
        // suspects beyond the limit.
        let verdict = match loss.content == Content::Empty || *suspects >= SUSPECTS_MAX {
            true => None,
            false => self.try_out([key, value], loss),
        };
        self.losses.suspects += usize::from(loss.content != Content::Empty);
        let Some(only_for_bytes) = verdict else {
            self.losses.lost.insert(path.into(), loss);
            return false;
        };
        self.losses.kept.insert(path.into(), only_for_bytes);
        true
    }

    /// Tests whether this program reads a stored entry that it does not write back. The test, a
    /// *trial*, alters the entry's key or value, and sees whether the decoded value changes.
    ///
    /// Returns `None` if the program ignores the entry, which is then lost. `Some(None)` means that
    /// it reads every entry at this path. `Some(Some(bytes))` means that it reads this entry, whose
    /// value is `bytes`, but entries with other values need their own trial.
    fn try_out(&self, [key, value]: [&[u8]; 2], loss: Loss) -> Option<Option<Vec<u8>>> {
        let unaltered = self.written.local_hash().ok();
        if self.decode_with(None) != unaltered {
            // Each decoding gives another value, as with a random default, so a trial proves
            // nothing. Rely on whether the struct declares the field.
            return (loss.is_declared == Some(true)).then_some(None);
        }
        // Whether altering `part` changes the decoded value, or `None` if it has no byte to alter.
        let matters = |part| Some(self.decode_with(Some(changeable_byte(part)?)) != unaltered);
        match matters(key) {
            // The key matters, so the program reads the entry under an alias, or converts it.
            Some(true) => Some(None),
            // The program may read the entry, yet omit it when writing because it has the default
            // value. Then altering the value changes the result. If the value cannot be altered,
            // rely on whether the struct declares the field.
            _ => matters(value).or(loss.is_declared)?.then(|| Some(value.into())),
        }
    }

    /// Decodes the stored bytes, and returns a hash of the resulting value, or `None` on failure.
    ///
    /// `flipped` refers to a byte within the stored value or its map entries, and has the bits to
    /// flip in that byte before decoding.
    fn decode_with(&self, flipped: Option<(&u8, u8)>) -> Option<u64> {
        // `element_offset` compares addresses, so only the buffer that contains the byte is
        // altered.
        let copy = |bytes: &[u8]| {
            let mut copy = bytes.to_vec();
            let place = flipped.and_then(|(byte, bits)| Some((bytes.element_offset(byte)?, bits)));
            place.into_iter().for_each(|(at, bits)| copy[at] ^= bits);
            copy
        };
        let pairs = self.stored.1.iter().map(|(key, entry)| (key.clone(), copy(entry))).collect();
        let decode = || (self.own.decode)(&copy(self.stored.0), &Arc::new(pairs));
        draft(&*catching(decode).ok()?.ok()?)?.local_hash().ok()
    }
}

/// Encodes `value` with this program. Returns `None` if the encoding fails or panics.
fn draft(value: &dyn Value) -> Option<Draft> {
    catching(|| Draft::write(usize::MAX, |writer| value.write(writer))).ok()?.ok()
}

/// Chooses how to alter the encoded `value`, for the test of whether the program reads it. Returns
/// a byte of its first non-empty scalar, and the bits to flip in that byte.
///
/// The altered bytes are still a scalar of the same kind. An altered text ends with a control
/// character, so that an altered field name cannot become the name of another field.
fn changeable_byte(value: &[u8]) -> Option<(&u8, u8)> {
    let last = value.last().filter(|_| content(value) != Content::Empty)?;
    match head(value) {
        Head::List(_) => items(value).into_iter().find_map(changeable_byte),
        // Keys and values alternate. Alter only a value.
        Head::Map(_) => items(value).into_iter().skip(1).step_by(2).find_map(changeable_byte),
        // Turn the last character into U+0001, or into U+0002 if it already is U+0001.
        Head::Text(_) if last.is_ascii() => Some((last, if *last == 1 { 3 } else { last ^ 1 })),
        // Flip the top bit of the exponent, since rounding could hide a change of the last bit.
        Head::Float(_) => Some((&value[1], 0x40)),
        // Flip the lowest bit. The two bytes are a marked nil, `Some(None)`, which has no such bit.
        _ => (value != [0xc1, 0xc0]).then_some((last, 1)),
    }
}

/// Classifies an encoded value by how much information it holds.
fn content(value: &[u8]) -> Content {
    // In MessagePack, `c0` is nil, `c4 00` is an empty byte string, and `c2` is `false`.
    match (value, head(value)) {
        ([0xc0] | [0xc4, 0], _) | (_, Head::Text("") | Head::List(0) | Head::Map(0)) => {
            Content::Empty
        }
        ([0xc2], _) | (_, Head::Integer(0) | Head::Float(0.0)) => Content::Zero,
        _ => Content::Other,
    }
}

/// Returns the start of an encoded value: its scalar, or the header of its list or map.
fn head(value: &[u8]) -> Head<'_> {
    Head::of(value).map_or(Head::Other, |(head, _)| head)
}

/// Returns the text of an encoded key for use in a path, or `*` if the key is no text.
fn name(key: &[u8]) -> &str {
    if let Head::Text(name) = head(key) { name } else { "*" }
}

/// Returns the items of a list, or the keys and values of a map. Serde has read or written them, so
/// they are well formed.
fn items(collection: &[u8]) -> Vec<&[u8]> {
    // Skip the header of the collection.
    let mut rest = &collection[Head::of(collection).map_or(collection.len(), |(_, it)| it)..];
    // Splits off one item. `unread` counts the values that remain in it, including nested ones.
    let next = || {
        let (start, mut unread) = (rest, 1);
        while unread > 0 {
            let (head, length) = Head::of(rest).ok()?;
            unread += match head {
                Head::List(count) => count,
                Head::Map(count) => 2 * count,
                _ => 0,
            };
            (rest, unread) = (&rest[length..], unread - 1);
        }
        Some(&start[..start.len() - rest.len()])
    };
    std::iter::from_fn(next).collect()
}
