//! One type within a schema. Nodes are stored in the log, so their names must not change.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The place of a node in its schema. One beyond the end stands for [`Node::Hidden`].
pub(in crate::state) type Id = u32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) enum Node {
    /// Serde reveals nothing, as for an untagged enum or a struct with a flattened field.
    Hidden,
    Scalar,
    Text,
    /// The smallest and the largest value.
    Integer(i64, u64),
    Optional(Id),
    Newtype(Id),
    List(Id),
    Tuple(Vec<Id>),
    /// The keys and the values.
    Map([Id; 2]),
    Struct(BTreeMap<String, Id>),
    Enum(BTreeMap<String, Id>),
    /// An enum with a tag among its fields: the tag, and some of the fields of each variant.
    Tagged(String, BTreeMap<String, BTreeSet<String>>),
}
