//! A group's state limit. The limit is replicated, because configuration can differ between nodes
//! and across restarts.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_replicator::GroupId;

use crate::extension::permission::Permission;
use crate::{Extension, Refusal, ShardContext, Table, envelope};

/// A group's state size and limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateLimit {
    /// The group.
    pub group: GroupId,
    /// Bytes charged for the group's namespaces.
    pub bytes: u64,
    /// The current value of [`Limits::state_bytes_max`](crate::Limits::state_bytes_max).
    pub bytes_max: u64,
}

/// The kind of the operation that reads or sets the limit.
pub(crate) const KIND: u16 = 101;

/// Encodes the operation that sets a group's limit, or only reads it if `bytes_max` is `None`. The
/// operation may target any namespace of the group, and changes none.
pub(crate) fn encode(bytes_max: Option<u64>) -> Bytes {
    envelope::encode_op(KIND, &(bytes_max,))
}

/// Decodes a group's reply to [`encode`].
pub(crate) fn read_answer(group: GroupId, answer: &[u8]) -> Option<StateLimit> {
    let (bytes, bytes_max) = answer.split_first_chunk()?;
    let [bytes, bytes_max] = [*bytes, bytes_max.try_into().ok()?].map(u64::from_le_bytes);
    Some(StateLimit { group, bytes, bytes_max })
}

/// The extension that handles the state limit operation.
#[derive(Debug)]
pub(crate) struct LimitExtension;

impl Extension for LimitExtension {
    fn name(&self) -> &'static str {
        // Stored in the data directory; must not change.
        "state limit"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        KIND..=KIND
    }

    fn permission(&self, _kind: u16, _body: &[u8]) -> Permission {
        Permission::ClusterAdmin
    }

    fn is_essential(&self, kind: u16, _: &[u8]) -> bool {
        kind == KIND
    }

    fn tables(&self) -> &'static [Table] {
        &[]
    }

    fn apply(
        &self,
        _kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let (bytes_max,): (Option<u64>,) = envelope::decode_body(body)?;
        if let Some(bytes_max) = bytes_max {
            context.set_state_bytes_max(bytes_max)?;
        }
        let (bytes, bytes_max) = context.state_bytes();
        answer.extend_from_slice(&bytes.to_le_bytes());
        answer.extend_from_slice(&bytes_max.to_le_bytes());
        Ok(())
    }
}
