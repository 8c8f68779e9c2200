//! The status of a type in a group.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_replicator::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::catalog::{Definition, GroupTypes, Summary};
use super::registry::Registry;

/// A registered type in one group, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TypeStatus {
    /// The group.
    pub group: GroupId,
    /// The [name](super::Replicated::NAME) of the type.
    pub name: String,
    /// The version that the group uses, or `None` if it accepts no commands yet.
    pub active_version: Option<u32>,
    /// The version that this node's program has.
    pub program_version: u32,
    /// Whether the group uses the version and all commands of this node's program.
    pub is_current: bool,
    /// The members that have not announced this program's version and commands. The list is empty
    /// once the type is current. It is also empty while no member, not even this node, has
    /// announced them.
    pub waits_for: Vec<NodeId>,
    /// The number of namespaces with a value.
    pub values: u64,
    /// The size of these values in this node's last checkpoint.
    pub stored_bytes: u64,
    /// Whether this stands for a database, which has versions and commands, but no values.
    #[serde(default)]
    pub is_database: bool,
    pub(super) definition: Definition,
    pub(super) announced: BTreeMap<NodeId, Option<Summary>>,
    /// Absent in the status of a node of release c047a83a.
    #[serde(default)]
    pub(super) shape: Option<ShapeStatus>,
    /// The active commands that this program has dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped_commands: Vec<String>,
}

/// The shape that a type has in this node's program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShapeStatus {
    pub(super) hash: u64,
    pub(super) encoded: Bytes,
    is_active: bool,
    announced_by: Vec<NodeId>,
}

impl TypeStatus {
    /// Returns whether `node` has announced the same version and commands as this program has.
    pub fn is_announced_by(&self, node: NodeId) -> bool {
        self.announced.get(&node) == Some(&Some(self.definition.summary()))
    }

    /// Returns whether `node` has also announced the same shape.
    pub fn is_shape_announced_by(&self, node: NodeId) -> bool {
        self.is_announced_by(node)
            && self.shape.as_ref().is_some_and(|it| it.announced_by.contains(&node))
    }

    /// Returns whether some member has announced another version or shape than this program has.
    pub fn has_other_programs(&self) -> bool {
        let is_same =
            if self.is_defined() { Self::is_shape_announced_by } else { Self::is_announced_by };
        // If not even the answering node has announced this program, the nodes cannot write, and
        // all announcements are out of date.
        self.announced.keys().any(|node| is_same(self, *node))
            && self.announced.iter().any(|(node, it)| it.is_some() && !is_same(self, *node))
    }

    /// Returns whether the type is current, and the group has its shape and its default.
    pub fn is_defined(&self) -> bool {
        self.is_current && self.shape.as_ref().is_none_or(|shape| shape.is_active)
    }
}

/// Returns the status of each registered type in `group`.
pub(crate) fn of_group(
    group: GroupId,
    types: &GroupTypes,
    registry: &Registry,
    is_database: bool,
) -> Vec<TypeStatus> {
    let catalog = types.catalog();
    let statuses = registry.iter().map(|own| {
        let active = catalog.active.get(own.name);
        let (values, stored_bytes) =
            types.with_usage(own.name, |it| (it.namespaces.len() as u64, it.stored_bytes));
        let announced = catalog.announced.iter();
        let (shape, hash) = (catalog.shape(own.name), own.shape.hash);
        let same_shape =
            catalog.shapes.announced.iter().filter(|(_, it)| it.get(own.name) == Some(&hash));
        let dropped = active.iter().flat_map(|it| it.commands.difference(&own.definition.commands));
        let mut status = TypeStatus {
            shape: Some(ShapeStatus {
                hash,
                encoded: own.encoded_shape.clone(),
                is_active: shape
                    .is_some_and(|it| it.hash == hash && own.has_default(it.default.as_ref())),
                announced_by: same_shape.map(|(node, _)| *node).collect(),
            }),
            group,
            name: own.name.into(),
            active_version: active.map(|active| active.version),
            program_version: own.definition.version,
            is_current: active.is_some_and(|active| active.includes(&own.definition))
                && shape.is_none_or(|shape| shape.hash == hash),
            waits_for: Vec::new(),
            values,
            stored_bytes,
            is_database,
            dropped_commands: dropped.cloned().collect(),
            definition: own.definition.clone(),
            announced: announced.map(|(node, it)| (*node, it.get(own.name).copied())).collect(),
        };
        if !status.is_current {
            let members = status.announced.keys().copied();
            let is_ready = if shape.is_some() {
                TypeStatus::is_shape_announced_by
            } else {
                TypeStatus::is_announced_by
            };
            status.waits_for = members.filter(|node| !is_ready(&status, *node)).collect();
            if status.waits_for.len() == status.announced.len() {
                status.waits_for.clear();
            }
        }
        status
    });
    statuses.collect()
}
