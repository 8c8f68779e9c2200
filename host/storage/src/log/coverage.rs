//! A summary of the log records that no checkpoint covers, as of one block.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Index;

/// Lets a starting node prove that corruption up to the block `lsn` has destroyed no record that a
/// group still needs.
///
/// The order of the fields is stored, and must not change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogCoverage {
    pub(super) lsn: u64,
    pub(super) groups: BTreeMap<u32, GroupCoverage>,
    /// The oldest segment. The proof may need it.
    pub(crate) oldest: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GroupCoverage {
    /// The index of the checkpoint.
    pub(super) floor: Index,
    /// The hash of all records above `floor`.
    pub(super) digest: [u8; 32],
    pub(super) first: Index,
    pub(super) reset: Option<Index>,
    /// The last state record, such as Raft's term and vote.
    pub(super) state: Option<Bytes>,
}
