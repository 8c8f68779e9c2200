//! How older protocol versions behave differently. Each function returns whether its statement
//! holds for the given version.
//!
//! This node proposes no batch below version 6. It still replays older batches from logs and
//! backups, and follows an older proposer until the group upgrades. Hashes depend on these rules,
//! so they must not change.

use quorate_driver_api::ProtocolVersion;

/// The version of a group without batches, and of every batch of forwarded frames.
pub(crate) const FIRST: ProtocolVersion = ProtocolVersion::V1;

/// The history hash covers the outcomes in their long form.
#[inline]
pub(crate) fn hashes_in_full(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V2
}

/// Replicated types exist, but a checkpoint may not record which frames were *void*, that is,
/// hidden from subscribers, as refused commands are.
#[inline]
pub(crate) fn may_lack_void_marks(protocol: ProtocolVersion) -> bool {
    protocol == ProtocolVersion::V4
}

/// The members neither confirm the history hash by a majority, nor compare their checkpoints.
#[inline]
pub(crate) fn lacks_confirmation(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V5
}

/// A step that panics stops the group, and cannot be skipped.
#[inline]
pub(crate) fn lacks_skips(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V5
}

/// The state does not record the id of its history.
#[inline]
pub(crate) fn lacks_history_id(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// A member may forward requests without the tag that identifies its cluster.
#[inline]
pub(crate) fn lacks_request_tags(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// A database has no checksum of its records.
#[inline]
pub(crate) fn lacks_database_checksum(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// A signed frame that opens a session may be valid for the whole idle timeout.
#[inline]
pub(crate) fn has_long_signed_opens(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// Checkpoints keep no frames for subscribers, and a release is treated as an ordinary frame.
#[inline]
pub(crate) fn lacks_kept_frames(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V7
}
