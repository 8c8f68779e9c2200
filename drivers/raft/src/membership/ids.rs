//! The ids of a member.

use quorate_replicator::NodeId;

/// The id of a member in the core. It belongs to one data directory, and is never reused or 0.
///
/// Node ids are reused after a disk loss or a removal, and a leader must not mistake the old
/// member's progress for the new one's.
pub(crate) type RaftId = u64;

/// The random id of a data directory.
pub(crate) type Incarnation = [u8; 16];

/// A member of the first configuration, with its original data directory.
pub(crate) type Founder = (NodeId, Incarnation);

/// Upper bound of raft ids, terms and indexes, so that no sum of two overflows.
pub(crate) const NUMBER_MAX: u64 = 1 << 60;
