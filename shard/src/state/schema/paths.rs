//! Compares the paths of a stored value with those that this program writes for it.
//!
//! Both sides are tallied by path, so the order of a hash table does not matter. Serde reports
//! nothing that it ignores within `flatten`, or within a tagged or untagged enum.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replicator::msgpack::Head;
use rmp::Marker;

use super::Schema;
use super::node::{Id, Node};
use crate::state::stored_map::{Pairs, values_of};

/// Only this many paths of a kind are kept. Each level of a recursive type has its own.
const PATHS_MAX: usize = 256;

/// How many occurrences of a field a trial hides.
const KEYS_MAX: usize = 64;

/// Stands for the items of a list, a tuple or a map.
const ITEM: &str = "*";

/// The [paths](quorate_replicator::application::Edit) in which values differ.
#[derive(Debug, Default)]
pub(in crate::state) struct Paths {
    pub(in crate::state) lost: BTreeSet<String>,
    /// Like `lost`, with only zero or `false`.
    pub(in crate::state) lost_zeros: BTreeSet<String>,
    /// The paths at which serde has ignored nothing but `None` or empty fields.
    pub(in crate::state) ignored_empty: BTreeSet<String>,
    pub(in crate::state) filled: BTreeSet<String>,
    /// The paths with content that the program reads, and does not write there.
    unwritten: BTreeMap<Field, BTreeSet<String>>,
    /// Those fields whose content it writes elsewhere, as with an alias.
    carried: BTreeSet<Field>,
}

/// The address of a struct's node, and the name of a field.
type Field = (usize, String);

impl Paths {
    /// Returns the paths whose content the program reads, and writes nowhere.
    pub(in crate::state) fn take_unwritten(&mut self) -> BTreeSet<String> {
        let unwritten = std::mem::take(&mut self.unwritten).into_iter();
        unwritten.filter(|(field, _)| !self.carried.contains(field)).flat_map(|it| it.1).collect()
    }
}

/// What the program writes for a value, and a trial: whether it writes anything else if these keys
/// of the stored value get unknown names.
pub(in crate::state) type Written<'a> = (Encoded<'a>, &'a dyn Fn(&[&str]) -> bool);

/// An encoded value. In the plain encoding, a number stands for each `Map`, whose entries are among
/// the `pairs`.
#[derive(Clone, Copy)]
pub(in crate::state) struct Encoded<'a> {
    pub(in crate::state) whole: &'a [u8],
    pub(in crate::state) pairs: &'a Pairs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    #[default]
    Empty,
    Zero,
    Some,
}

impl Content {
    fn of(value: &[u8]) -> Self {
        match (value.first().copied().map(Marker::from_u8), Head::of(value)) {
            (Some(Marker::Null), _)
            | (_, Ok((Head::Text("") | Head::List(0) | Head::Map(0), _))) => Self::Empty,
            (Some(Marker::Bin8), Ok((_, 2))) => Self::Empty,
            (Some(Marker::False), _) | (_, Ok((Head::Integer(0) | Head::Float(0.0), _))) => {
                Self::Zero
            }
            _ => Self::Some,
        }
    }
}

/// What both sides have at one path.
#[derive(Default)]
struct Tally<'a> {
    parent: usize,
    name: &'a str,
    children: BTreeMap<&'a str, usize>,
    /// The address of the node, if the schema shows it as the field of a struct.
    field_of: Option<usize>,
    /// The first keys under which the program has read content here.
    keys: Vec<&'a str>,
    /// How many stored structs it holds.
    structs: u64,
    stored: u64,
    written: u64,
    /// The most that serde has ignored here, and that the program writes.
    ignored: Option<Content>,
    kept: Content,
}

struct Walk<'a> {
    schema: &'a Schema,
    tallies: Vec<Tally<'a>>,
    pairs: &'a Pairs,
    /// The addresses that serde has ignored. `None` on the written side.
    ignored: Option<&'a BTreeSet<usize>>,
}

impl Schema {
    /// Adds to `paths` how a value differs that was decoded from `stored`, where serde has
    /// `ignored` these addresses, and that the program encodes as `written`.
    pub(in crate::state) fn compare(
        &self,
        (stored, ignored): (Encoded<'_>, &BTreeSet<usize>),
        written: Option<Written<'_>>,
        paths: &mut Paths,
    ) {
        let (tallies, ignored) = (vec![Tally::default()], Some(ignored));
        let mut walk = Walk { schema: self, tallies, pairs: stored.pairs, ignored };
        // Both sides are well formed, because serde has just read the one and written the other.
        walk.value(stored.whole, 0, 0);
        if let Some((written, _)) = written {
            (walk.pairs, walk.ignored) = (written.pairs, None);
            walk.value(written.whole, 0, 0);
        }
        for (at, tally) in walk.tallies.iter().enumerate() {
            let lacks = walk.tallies[tally.parent].structs > tally.stored;
            let found = match (tally.ignored, tally.field_of, written) {
                (Some(Content::Some), ..) if tally.kept < Content::Some => &mut paths.lost,
                (Some(Content::Zero), ..) if tally.kept < Content::Zero => &mut paths.lost_zeros,
                (Some(Content::Empty), ..) => &mut paths.ignored_empty,
                (_, Some(_), _) if lacks && tally.written > tally.stored => &mut paths.filled,
                (_, Some(node), Some((_, matters)))
                    if tally.written == 0 && !tally.keys.is_empty() =>
                {
                    let field = (node, tally.name.to_owned());
                    // The parent stands for its children.
                    if !walk.is_written(tally.parent) || paths.carried.contains(&field) {
                        continue;
                    }
                    if matters(&tally.keys) {
                        paths.carried.insert(field);
                        continue;
                    }
                    paths.unwritten.entry(field).or_default()
                }
                _ => continue,
            };
            found.insert(walk.path(at));
            if found.len() > PATHS_MAX {
                found.pop_last();
            }
        }
    }
}

impl<'a> Walk<'a> {
    /// Tallies the value at the start of `bytes`, and returns what follows it.
    fn value(&mut self, bytes: &'a [u8], id: Id, at: usize) -> Option<&'a [u8]> {
        let (head, length) = Head::of(bytes).ok()?;
        let (node, mut rest) = (self.schema.unwrapped(id), &bytes[length..]);
        match (node, head) {
            (Node::Hidden | Node::Tagged(..), _)
                if self.ignored.is_some_and(BTreeSet::is_empty) =>
            {
                return skip(bytes);
            }
            (Node::Map(ids), Head::Map(count)) => {
                let at = self.child(at, ITEM);
                for id in ids.iter().cycle().take(2 * count) {
                    rest = self.value(rest, *id, at)?;
                }
            }
            (Node::Map([key, value]), Head::Integer(number)) => {
                let at = self.child(at, ITEM);
                for entry in values_of(self.pairs, number.try_into().ok()?) {
                    let entry = &entry[Head::of(entry).ok()?.1..];
                    self.value(entry, *key, at).and_then(|rest| self.value(rest, *value, at))?;
                }
            }
            (_, Head::Map(count)) => {
                let is_struct = matches!(node, Node::Struct(_));
                self.tallies[at].structs += u64::from(is_struct && self.ignored.is_some());
                for _ in 0..count {
                    rest = self.entry(rest, node, at)?;
                }
            }
            (_, Head::List(count)) => {
                let at = self.child(at, ITEM);
                for number in 0..count {
                    let id = match node {
                        Node::List(id) => Some(id),
                        Node::Tuple(ids) => ids.get(number),
                        _ => None,
                    };
                    rest = self.value(rest, id.copied().unwrap_or(Id::MAX), at)?;
                }
            }
            _ => {}
        }
        Some(rest)
    }

    /// Tallies a field of a struct, the variant of an enum, or an entry that the schema hides.
    fn entry(&mut self, bytes: &'a [u8], parent: &Node, at: usize) -> Option<&'a [u8]> {
        let name = if let (Head::Text(name), _) = Head::of(bytes).ok()? { name } else { ITEM };
        let id = match parent {
            Node::Struct(ids) | Node::Enum(ids) => ids.get(name).copied(),
            _ => None,
        };
        let (value, at) = (skip(bytes)?, self.child(at, name));
        let tally = &mut self.tallies[at];
        let is_field = id.is_some() && matches!(parent, Node::Struct(_));
        tally.field_of = is_field.then(|| std::ptr::from_ref(parent).addr());
        match self.ignored {
            Some(ignored) => {
                tally.stored += 1;
                if ignored.contains(&value.as_ptr().addr()) {
                    tally.ignored = tally.ignored.max(Some(Content::of(value)));
                    return skip(value);
                }
                if is_field && tally.keys.len() < KEYS_MAX && Content::of(value) == Content::Some {
                    tally.keys.push(name);
                }
            }
            None => {
                tally.written += 1;
                if tally.ignored > Some(tally.kept) {
                    tally.kept = tally.kept.max(Content::of(value));
                }
                if tally.children.is_empty() {
                    return skip(value);
                }
            }
        }
        self.value(value, id.unwrap_or(Id::MAX), at)
    }

    fn child(&mut self, parent: usize, name: &'a str) -> usize {
        let next = self.tallies.len();
        let at = *self.tallies[parent].children.entry(name).or_insert(next);
        if at == next {
            self.tallies.push(Tally { parent, name, ..Tally::default() });
        }
        at
    }

    /// Returns whether the program writes the field or variant that contains this path.
    fn is_written(&self, at: usize) -> bool {
        let named = self.upwards(at).map(|at| &self.tallies[at]).find(|it| it.stored > 0);
        named.is_none_or(|it| it.written > 0)
    }

    fn upwards(&self, at: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(at), |at| Some(self.tallies[*at].parent))
            .take_while(|at| *at > 0)
    }

    fn path(&self, at: usize) -> String {
        let name = |at: usize| format!("{:.64}", self.tallies[at].name).escape_debug().to_string();
        let mut names = Vec::from_iter(self.upwards(at).map(name));
        names.reverse();
        names.join(".")
    }
}

/// Returns what follows the value at the start of `bytes`.
fn skip(mut bytes: &[u8]) -> Option<&[u8]> {
    let mut left = 1_usize;
    while left > 0 {
        let (head, length) = Head::of(bytes).ok()?;
        let items = match head {
            Head::List(count) => count,
            Head::Map(count) => count.checked_mul(2)?,
            _ => 0,
        };
        (bytes, left) = (&bytes[length..], (left - 1).checked_add(items)?);
    }
    Some(bytes)
}
