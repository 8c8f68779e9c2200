//! How older protocol versions behave differently. Each function returns whether its statement
//! holds for the given version.
//!
//! This node proposes no batch below version 6. It still replays older batches from logs and
//! backups, and follows an older proposer until the group upgrades. Hashes depend on these rules,
//! so they must not change.

use quorate_driver_api::ProtocolVersion;

/// The protocol version that a group has before its first batch. Frames that are forwarded to the
/// proposer are always encoded in it too.
pub(crate) const FIRST: ProtocolVersion = ProtocolVersion::V1;

/// The history hash (the running hash of all outcomes, which nodes compare) is computed from the
/// long encoding of the outcomes, not from the compact one of later versions.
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

/// The members do not check that a majority has the same history hash (the running hash of all
/// outcomes), and do not compare their checkpoints.
#[inline]
pub(crate) fn lacks_confirmation(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V5
}

/// A step (a call of the application's code, such as a command) that panics stops the group, and
/// cannot be skipped.
#[inline]
pub(crate) fn lacks_skips(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V5
}

/// The state does not record its history id, which identifies the sequence of frames in which a
/// subscriber's cursor is valid.
#[inline]
pub(crate) fn lacks_history_id(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// A member may forward requests without the tag that identifies its cluster.
#[inline]
pub(crate) fn lacks_request_tags(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// An application's database has no checksum of the records that the node commits with the content,
/// such as the log position.
#[inline]
pub(crate) fn lacks_database_checksum(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// A signed frame that opens a writer's session may stay valid for the whole idle timeout of
/// sessions. Later versions allow half of it.
#[inline]
pub(crate) fn has_long_signed_opens(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V6
}

/// Checkpoints keep no frames for subscribers that lag behind the log. A release, the frame that
/// deletes such frames, is treated as an ordinary frame.
#[inline]
pub(crate) fn lacks_kept_frames(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V7
}
