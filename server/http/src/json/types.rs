//! Replicated types.

use quorate::state::TypeStatus;
use serde::Serialize;

/// The node's view of a type in one group.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct TypeInGroup {
    group: u32,
    /// The version that the group uses, or null if it accepts no commands yet.
    active_version: Option<u32>,
    /// Whether the group uses the version and all commands of this node's program.
    is_current: bool,
    /// The members that have not announced that version and those commands.
    waits_for: Vec<u64>,
    /// The number of namespaces with a value.
    values: u64,
    /// The size of these values in this node's last checkpoint.
    stored_bytes: u64,
}

impl From<TypeStatus> for TypeInGroup {
    fn from(status: TypeStatus) -> Self {
        Self {
            group: status.group.number(),
            active_version: status.active_version,
            is_current: status.is_current,
            waits_for: status.waits_for.iter().map(|node| node.number()).collect(),
            values: status.values,
            stored_bytes: status.stored_bytes,
        }
    }
}
