//! The fields and variants that a type can decode, as far as serde reveals them.
//!
//! A *schema* is a graph of numbered nodes, one for each type within the type, with the root at 0.
//! A *path* names a part of a value, as in `users.*.mail`, where `*` stands for the items of a
//! collection.

mod discovery;
pub(super) mod node;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::node::{Id, Node};
use super::fields::Entry;
use crate::msgpack::{Form, Outline};

/// A graph of nodes, whose first is the type itself. An empty one reveals nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Schema(Vec<Node>);

/// The keys in an encoded value that the type of a schema may not know.
#[derive(Debug, Default)]
pub(super) struct Doubts<'a> {
    /// Fields that the schema lacks.
    pub(super) lacking: Vec<&'a Outline<'a>>,
    /// Entries within a part whose structure serde does not reveal.
    pub(super) hidden: Vec<Entry<'a>>,
}

/// A part of an encoded value that does not fit the schema. Each message is a noun phrase for use
/// in a longer error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    /// The number is outside the range of the schema's integer type.
    #[error("a number as large as {0}")]
    Number(i128),
    #[error("the variant `{name:.64}`")]
    Variant { name: String },
    /// The value is of another kind than the schema expects, such as a text instead of a number.
    #[error("another type of a field")]
    FieldType,
}

impl Schema {
    pub(super) fn of<T: DeserializeOwned>() -> Self {
        Self(discovery::nodes(|probe| T::deserialize(probe).map(drop)))
    }

    fn node(&self, id: Id) -> &Node {
        self.0.get(id as usize).unwrap_or(&Node::Hidden)
    }

    /// Returns the node within all options and newtypes.
    pub(super) fn unwrapped(&self, id: Id) -> &Node {
        self.wrappers(id).last().unwrap_or(&Node::Hidden)
    }

    /// Returns the node `id`, and while that is an option or a newtype, the node inside it.
    fn wrappers(&self, id: Id) -> impl Iterator<Item = &Node> {
        let inner = |node: &&Node| match node {
            Node::Optional(id) | Node::Newtype(id) => Some(self.node(*id)),
            _ => None,
        };
        // The number is bounded, because wrapper types can form a cycle.
        std::iter::successors(Some(self.node(id)), inner).take(self.0.len() + 1)
    }

    /// Returns whether a value can have fields that the schema does not show.
    pub(super) fn hides_fields(&self) -> bool {
        let is_unknown = |id: &Id| *id as usize >= self.0.len();
        is_unknown(&0)
            || self.0.iter().any(|node| match node {
                Node::Hidden | Node::Tagged(..) => true,
                Node::Scalar | Node::Text | Node::Integer(..) => false,
                Node::Optional(id) | Node::Newtype(id) | Node::List(id) => is_unknown(id),
                Node::Tuple(ids) => ids.iter().any(is_unknown),
                Node::Map(ids) => ids.iter().any(is_unknown),
                Node::Struct(ids) | Node::Enum(ids) => ids.values().any(is_unknown),
            })
    }

    /// Compares an encoded value with the schema, and returns the keys that the type may not know.
    pub(super) fn doubts<'a>(&self, value: &'a Outline<'a>) -> Result<Doubts<'a>, Mismatch> {
        let mut doubts = Doubts::default();
        self.walk(0, value, &mut doubts).map(|()| doubts)
    }

    fn walk<'a>(
        &self,
        id: Id,
        value: &'a Outline<'a>,
        doubts: &mut Doubts<'a>,
    ) -> Result<(), Mismatch> {
        let is_nil = matches!(value.form, Form::Nil);
        if is_nil && self.wrappers(id).any(|node| matches!(node, Node::Optional(_))) {
            return Ok(());
        }
        let variant = |name: &str| Mismatch::Variant { name: name.into() };
        match (self.unwrapped(id), &value.form) {
            (Node::Integer(min, max), Form::Integer(it))
                if *it < (*min).into() || *it > (*max).into() =>
            {
                Err(Mismatch::Number(*it))
            }
            (Node::Enum(variants), Form::Text(name)) if !variants.contains_key(*name) => {
                Err(variant(name))
            }
            (Node::Enum(variants), Form::Map(entries)) => {
                entries.iter().try_for_each(|[key, it]| {
                    let name = key.text().unwrap_or_default();
                    self.walk(*variants.get(name).ok_or_else(|| variant(name))?, it, doubts)
                })
            }
            (Node::Struct(fields), Form::Map(entries)) => {
                entries.iter().try_for_each(|[key, it]| {
                    let field = key.text().and_then(|name| fields.get(name));
                    doubts.lacking.extend(field.is_none().then_some(key));
                    field.map_or(Ok(()), |id| self.walk(*id, it, doubts))
                })
            }
            (Node::Tagged(tag, variants), Form::Map(entries)) => {
                let name = entries.iter().find(|[key, _]| key.text() == Some(tag));
                let name = name.and_then(|[_, name]| name.text()).unwrap_or_default();
                let fields = variants.get(name).ok_or_else(|| variant(name))?;
                entries.iter().try_for_each(|entry @ [key, it]| {
                    let is_known = key.text().is_some_and(|name| fields.contains(name));
                    doubts.hidden.extend((!is_known).then_some(entry));
                    self.walk(Id::MAX, it, doubts)
                })
            }
            (Node::Map(ids), Form::Map(entries)) => {
                let mut parts = entries.iter().flat_map(|entry| ids.iter().zip(entry));
                parts.try_for_each(|(id, it)| self.walk(*id, it, doubts))
            }
            (Node::List(id), Form::List(items)) => {
                items.iter().try_for_each(|it| self.walk(*id, it, doubts))
            }
            (Node::Tuple(ids), Form::List(items)) if items.len() <= ids.len() => {
                ids.iter().zip(items).try_for_each(|(id, it)| self.walk(*id, it, doubts))
            }
            (Node::Hidden, Form::List(items)) => {
                items.iter().try_for_each(|it| self.walk(id, it, doubts))
            }
            (Node::Hidden, Form::Map(entries)) => entries.iter().try_for_each(|entry @ [_, it]| {
                doubts.hidden.push(entry);
                self.walk(id, it, doubts)
            }),
            (Node::Hidden | Node::Scalar, _)
            | (Node::Integer(..), Form::Integer(_))
            | (Node::Enum(_) | Node::Text, Form::Text(_)) => Ok(()),
            // The plain encoding has another form for some types that are text in JSON.
            (Node::Text, form) if !matches!(form, Form::Nil) => Ok(()),
            _ => Err(Mismatch::FieldType),
        }
    }

    /// Returns whether the type is known to be an enum without this variant.
    pub(super) fn lacks_variant(&self, name: &str) -> bool {
        matches!(self.node(0), Node::Enum(variants) if !variants.contains_key(name))
    }

    /// Returns the path of each part of `other` that this schema is known to lack, and whether that
    /// part is a field, as opposed to a variant.
    pub(super) fn lacks(&self, other: &Self) -> BTreeMap<String, bool> {
        let (mut seen, mut lacking) = (BTreeSet::new(), BTreeMap::new());
        // Walk both schemas together from their roots. Each item is a pair of node ids, and its
        // path.
        let mut pending = vec![((0, 0), String::new())];
        while let Some((ids @ (own, theirs), path)) = pending.pop() {
            let items = |ids: (&Id, &Id)| ((*ids.0, *ids.1), join(&path, "*"));
            match (self.unwrapped(own), other.unwrapped(theirs)) {
                // Visit each pair once, so that the walk ends for a recursive type.
                _ if !seen.insert(ids) => {}
                (Node::List(own), Node::List(theirs)) => pending.push(items((own, theirs))),
                (Node::Map(own), Node::Map(theirs)) => pending.extend(zip(own, theirs).map(items)),
                (Node::Tuple(own), Node::Tuple(theirs)) => {
                    pending.extend(zip(own, theirs).map(items))
                }
                (node @ Node::Struct(own), Node::Struct(theirs))
                | (node @ Node::Enum(own), Node::Enum(theirs)) => {
                    for (name, theirs) in theirs {
                        match (own.get(name), join(&path, name)) {
                            (Some(own), path) => pending.push(((*own, *theirs), path)),
                            (None, path) => {
                                lacking.extend([(path, matches!(node, Node::Struct(_)))])
                            }
                        }
                    }
                }
                // For an enum with a tag among its fields, the schema has only the names of the
                // variants (recorded as `false`) and of their fields (`true`).
                (Node::Tagged(_, own), Node::Tagged(_, theirs)) => {
                    for (name, theirs) in theirs {
                        match (own.get(name), join(&path, name)) {
                            (Some(own), path) => {
                                lacking.extend(
                                    theirs.difference(own).map(|it| (join(&path, it), true)),
                                );
                            }
                            (None, path) => lacking.extend([(path, false)]),
                        }
                    }
                }
                _ => {}
            }
        }
        lacking
    }
}

/// Appends a name to a dotted [path](quorate_replicator::application::Edit). Paths appear in
/// messages, so the name is cut to 64 characters and escaped.
pub(super) fn join(path: &str, name: &str) -> String {
    let name = format!("{name:.64}");
    format!("{path}{}{}", if path.is_empty() { "" } else { "." }, name.escape_debug())
}
