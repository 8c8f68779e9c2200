//! Finds the nodes of a schema, with one probe for each.

use std::collections::{BTreeMap, BTreeSet};

use super::node::{Id, Node};
use super::probe::{End, Name, Probe, Request};
use crate::limits::REQUEST_DEPTH_MAX;
use crate::state::panics::catching;

/// Maximum number of probes for one type, so that its schema fits into a frame. Any further parts
/// stay hidden.
const PROBES_MAX: usize = 8192;

/// The most fields that are sought in a variant of a tagged enum.
const TAGGED_FIELDS_MAX: u64 = 64;

/// Decodes a type from a probe.
type Decode = fn(Probe<'_>) -> Result<(), End>;

pub(super) fn nodes(decode: Decode) -> Vec<Node> {
    let mut discovery = Discovery { decode, nodes: Vec::new(), known: BTreeMap::new(), probes: 0 };
    discovery.add(&[]);
    discovery.nodes
}

struct Discovery {
    decode: Decode,
    nodes: Vec<Node>,
    /// The types that have a node. This also ends the search in a recursive type.
    known: BTreeMap<(Request, [Name; 2]), Id>,
    probes: usize,
}

impl Discovery {
    fn probe(&self, path: &[usize], next: Option<&Probe<'_>>) -> Option<End> {
        catching(|| (self.decode)(Probe::Path(path, next))).unwrap_or(Err(End::Refused)).err()
    }

    /// Adds the part at `path`, and all parts within it.
    fn add(&mut self, path: &[usize]) -> Id {
        self.probes += 1;
        let is_allowed = self.probes <= PROBES_MAX && path.len() <= REQUEST_DEPTH_MAX;
        let Some(Some(End::Reached(request, names))) = is_allowed.then(|| self.probe(path, None))
        else {
            return Id::MAX;
        };
        let id = self.nodes.len() as Id;
        let known = names.map_or(id, |names| *self.known.entry((request, names)).or_insert(id));
        if known == id {
            self.nodes.push(Node::Hidden);
            self.nodes[id as usize] = self.node(path, request);
        }
        known
    }

    fn node(&mut self, path: &[usize], request: Request) -> Node {
        let to_part = |number| [path, &[number]].concat();
        let is_flattened = request == Request::Map
            && matches!(self.probe(&to_part(0), None), Some(End::Reached(Request::Identifier, _)));
        let mut part = |number| self.add(&to_part(number));
        match request {
            Request::Any => self.tagged(path).unwrap_or(Node::Hidden),
            Request::Map if is_flattened => Node::Hidden,
            Request::Identifier | Request::Scalar => Node::Scalar,
            Request::Text => Node::Text,
            Request::Integer(min, max) => Node::Integer(min, max),
            Request::Optional => Node::Optional(part(0)),
            Request::Newtype => Node::Newtype(part(0)),
            Request::List => Node::List(part(0)),
            Request::Map => Node::Map([0, 1].map(part)),
            Request::Tuple(length) => Node::Tuple((0..length.min(PROBES_MAX)).map(part).collect()),
            Request::Struct(names) => Node::Struct(named(names, part)),
            Request::Enum(names) => Node::Enum(named(names, part)),
        }
    }

    /// Serde buffers a tagged enum, so only its errors reveal the tag and the variants.
    fn tagged(&self, path: &[usize]) -> Option<Node> {
        let feed = |entries: &[Probe<'_>]| self.probe(path, Some(&Probe::Entries(entries)));
        let End::MissingField(tag) = feed(&[])? else { return None };
        let End::UnknownVariant(variants) = feed(&[Probe::Text(tag), Probe::Text("\0")])? else {
            return None;
        };
        // Serde accepts a field's number in place of its name. Passing the number twice, with a
        // valid value, causes a "duplicate field" error that reveals the name.
        let values = [
            Probe::Nil,
            Probe::Number(1),
            Probe::Text("a"),
            Probe::False,
            Probe::EmptyList,
            Probe::Entries(&[]),
        ];
        let fields = |variant: usize| -> BTreeSet<_> {
            let head = [Probe::Text(tag), Probe::Text(variants[variant])];
            let name = |field| {
                let twice = |value| feed(&[head, [field, value], [field, value]].concat());
                match values.into_iter().map(twice).find(|end| !matches!(end, Some(End::Refused))) {
                    Some(Some(End::DuplicateField(name))) => Some(name.to_owned()),
                    _ => None,
                }
            };
            (0..TAGGED_FIELDS_MAX).map(Probe::Number).filter_map(name).collect()
        };
        Some(Node::Tagged(tag.into(), named(variants, fields)))
    }
}

fn named<T>(names: &[Name], mut part: impl FnMut(usize) -> T) -> BTreeMap<String, T> {
    names.iter().enumerate().map(|(number, name)| ((*name).to_owned(), part(number))).collect()
}
