//! Walks through a marked encoding without its type.

use std::fmt::Write as _;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;

use super::error::EncodeError;
use super::spelling::{Spelling, is_negative_zero};
use super::writer::Header;
use crate::msgpack::Head;

/// An encoding, and where its lists and maps end. A scalar takes no memory.
pub(crate) struct Tree<'a> {
    bytes: &'a [u8],
    /// In the order of their starts.
    collections: Vec<Range<usize>>,
}

impl<'a> Tree<'a> {
    /// Fails only if a `Serialize` has written a key without its value.
    pub(crate) fn of(bytes: &'a [u8]) -> Result<Self, EncodeError> {
        // Each open collection, with the number of nodes that it still lacks.
        let (mut collections, mut open, mut at) = (Vec::new(), Vec::<(usize, usize)>::new(), 1);
        loop {
            let (head, length) =
                Head::of(&bytes[at..]).map_err(|it| EncodeError::Custom(it.to_string()))?;
            open.last_mut().into_iter().for_each(|(_, lacking)| *lacking -= 1);
            if let Head::List(count) | Head::Map(count) = head {
                let nodes = if head == Head::Map(count) { 2 * count } else { count };
                open.push((collections.len(), nodes));
                collections.push(at..at);
            }
            at += length;
            while let Some((complete, _)) = open.pop_if(|(_, lacking)| *lacking == 0) {
                collections[complete].end = at;
            }
            if open.is_empty() {
                return Ok(Self { bytes, collections });
            }
        }
    }

    pub(crate) fn root(&self) -> Node<'_> {
        self.node(1)
    }

    /// Returns the node that begins at an offset.
    pub(super) fn node(&self, start: usize) -> Node<'_> {
        let (head, length) = Head::of(&self.bytes[start..]).expect("the tree has been read");
        let end = match head {
            Head::List(_) | Head::Map(_) => {
                self.collections[self.collections.partition_point(|it| it.start < start)].end
            }
            _ => start + length,
        };
        Node { tree: self, head, start, content: start + length, end }
    }

    /// Returns the path of the node that begins at an offset, such as `self.postings[1]`.
    pub(crate) fn path(&self, offset: usize) -> String {
        let (mut path, mut node) = ("self".to_owned(), self.root());
        while let Some((index, item)) =
            node.items().enumerate().find(|(_, item)| item.range().contains(&offset))
        {
            let _ = match item.key.map(|key| key.head) {
                Some(Head::Text(name)) => write!(path, ".{}", format!("{name:.64}").escape_debug()),
                Some(Head::Integer(key)) => write!(path, "[{key}]"),
                Some(_) => write!(path, "[…]"),
                None => write!(path, "[{index}]"),
            };
            node = item.value;
        }
        format!("{path:.240}")
    }
}

/// A scalar, a list or a map.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    tree: &'a Tree<'a>,
    pub(super) head: Head<'a>,
    pub(super) start: usize,
    /// The offset of the first item.
    content: usize,
    pub(super) end: usize,
}

impl<'a> Node<'a> {
    pub(super) fn bytes(self) -> &'a [u8] {
        &self.tree.bytes[self.start..self.end]
    }

    pub(super) const fn is_map(self) -> bool {
        matches!(self.head, Head::Map(_))
    }

    pub(super) const fn header(self) -> Header {
        if self.is_map() { Header::Map } else { Header::List }
    }

    /// Returns the number of items, unless this is a scalar.
    pub(super) const fn count(self) -> Option<usize> {
        if let Head::List(count) | Head::Map(count) = self.head { Some(count) } else { None }
    }

    pub(super) fn items(self) -> impl Iterator<Item = Item<'a>> {
        let mut at = self.content;
        (0..self.count().unwrap_or(0)).map(move |_| {
            let key = self.is_map().then(|| self.tree.node(at));
            let value = self.tree.node(key.map_or(at, |key| key.end));
            at = value.end;
            Item { key, value }
        })
    }

    pub(super) fn spelling(self) -> Spelling<'a> {
        Spelling::of(self.head, self.bytes())
    }

    pub(super) fn has_negative_zero(self) -> bool {
        match self.head {
            Head::Text(text) => is_negative_zero(text),
            Head::Float(number) => number == 0.0 && number.is_sign_negative(),
            _ => self.items().any(|it| it.key.unwrap_or(it.value).has_negative_zero()),
        }
    }

    /// Returns a hash that ignores spellings, and the order and the repetition of items.
    pub(crate) fn fingerprint(self) -> u64 {
        if self.count().is_none() {
            return local_hash(self.spelling());
        }
        let hash =
            |it: Item<'_>| local_hash((it.key.map(Node::fingerprint), it.value.fingerprint()));
        let mut items = Vec::from_iter(self.items().map(hash));
        items.sort_unstable();
        items.dedup();
        local_hash(items)
    }

    /// Returns for each item its index in `other`, if exactly one item on each side has its `name`.
    /// An entry is named by its key.
    pub(super) fn locate_in<N: Ord>(
        self,
        other: Self,
        name: impl Fn(Self) -> N,
    ) -> Vec<Option<usize>> {
        let mut all = Vec::with_capacity(2 * self.count().unwrap_or(0));
        for (is_other, node) in [(false, self), (true, other)] {
            let names = node.items().map(|item| name(item.key.unwrap_or(item.value)));
            all.extend(names.enumerate().map(|(index, name)| (name, is_other, index)));
        }
        all.sort_unstable();
        let mut found = vec![None; self.count().unwrap_or(0)];
        for namesakes in all.chunk_by(|one, next| one.0 == next.0) {
            if let [(_, false, own), (_, true, index)] = namesakes {
                found[*own] = Some(*index);
            }
        }
        found
    }

    /// Like [`locate_in`](Self::locate_in), by bytes, and where that fails by fingerprints.
    pub(super) fn locate(self, other: Self) -> Vec<Option<usize>> {
        let exact = self.locate_in(other, Self::bytes);
        if !exact.contains(&None) {
            return exact;
        }
        let loose = self.locate_in(other, Self::fingerprint);
        exact.into_iter().zip(loose).map(|(exact, loose)| exact.or(loose)).collect()
    }
}

/// An element of a list, or an entry of a map.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub(super) key: Option<Node<'a>>,
    pub(super) value: Node<'a>,
}

impl Item<'_> {
    pub(super) fn range(&self) -> Range<usize> {
        self.key.unwrap_or(self.value).start..self.value.end
    }
}

/// Returns a hash that never leaves the process.
pub(crate) fn local_hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
