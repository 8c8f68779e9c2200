//! Encodes a *release*: the frame that makes all nodes delete their kept frames up to a position.
//!
//! *Kept frames* are accepted writes that checkpoints store for subscribers that lag behind the
//! log.

use bytes::Bytes;
use quorate_driver_api::msgpack;
use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{Frame, Position};

/// The prefix that marks a payload as a release. No MessagePack value begins with `0xc1`. The
/// prefix is stored, so it must not change.
const MAGIC: &[u8] = b"\xc1quorate release\0";

/// Returns the payload that releases the kept frames up to `position`. Propose it to a namespace of
/// the organisation `quorate` in the group of that position.
pub fn release_payload(position: Position) -> Bytes {
    [MAGIC, &msgpack::encode(&position)].concat().into()
}

/// Returns the position that `frame` releases, or `None` for an ordinary frame.
///
/// Only a frame in a namespace of the reserved organisation `quorate` can be a release.
#[inline]
pub(crate) fn released_by(frame: &Frame) -> Option<Position> {
    let position = frame.payload.strip_prefix(MAGIC).filter(|_| frame.shard.org() == SYSTEM_ORG)?;
    msgpack::decode_all(position).ok()
}

/// Why a group refuses a release.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum ReleaseRefusal {
    /// The position is not in this group's history.
    ///
    /// This text becomes the frame's rejection. Nodes compare a running hash of all outcomes,
    /// rejections included, so a build with another text would appear to have diverged.
    #[error(
        "{0} is not in the history of this cluster; release a cursor that a handler has got from \
         this cluster"
    )]
    Unknown(Position),
    /// The group's protocol version is too old to keep frames. This is reported only before the
    /// frame is proposed, so its text is not hashed.
    #[error(
        "the cluster keeps no frames before protocol version 7; upgrade all nodes, and unset \
         their node.protocol_max"
    )]
    NotKeeping,
}
