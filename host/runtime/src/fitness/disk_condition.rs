//! The disk problems that a node reports to its peers with each heartbeat. A healthy node sends
//! none.
//!
//! A *flush* is an fsync of the log. It has *stalled* once it exceeds the configured stall timeout.

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::NodeId;

use super::policy::Shortage;

// The prefixes of the messages. An older build drops a message with an unknown prefix, as it would
// a packet of an unknown version.
const ROOM: &[u8] = b"room";
const FLUSHES: &[u8] = b"flushes";
const STALLED: &[u8] = b"stalled";
const BEHIND: &[u8] = b"behind";

/// One report about a node that cannot keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskCondition {
    /// The sender's lack of disk space.
    Shortage(Shortage),
    /// The longest of the sender's recent flushes.
    Flushes(Duration),
    /// The sender's running flush has exceeded the stall timeout.
    Stalled,
    /// The named node lags in some group. Under Raft, only the leader of the group can see that.
    Behind(NodeId),
    /// A group of the sender has stopped. This has no encoding here, because it arrives as a packet
    /// of that group.
    Stopped,
}

impl DiskCondition {
    /// Encodes the report as a prefix that names its kind, followed by its value. Returns `None`
    /// for `Stopped`, which is not sent this way.
    pub(crate) fn encode(self) -> Option<Bytes> {
        let message = match self {
            Self::Shortage(shortage) => [ROOM, &[shortage as u8]].concat(),
            Self::Flushes(time) => {
                let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                [FLUSHES, &ms.to_le_bytes()].concat()
            }
            Self::Stalled => STALLED.into(),
            Self::Behind(node) => [BEHIND, &node.number().to_le_bytes()].concat(),
            Self::Stopped => return None,
        };
        Some(message.into())
    }

    /// Decodes a report. Returns `None` if `message` is something else.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        if message.starts_with(STALLED) {
            return Some(Self::Stalled);
        }
        if let Some([number, ..]) = message.strip_prefix(ROOM) {
            let all = [Shortage::None, Shortage::Passing, Shortage::Lasting];
            return all.into_iter().find(|it| *it as u8 == *number).map(Self::Shortage);
        }
        let number = |start| Some(u64::from_le_bytes(*message.strip_prefix(start)?.first_chunk()?));
        let flushes = number(FLUSHES).map(|ms| Self::Flushes(Duration::from_millis(ms)));
        flushes.or_else(|| number(BEHIND).map(|node| Self::Behind(NodeId::new(node))))
    }

    /// Returns whether this report makes an `earlier` one of the same sender obsolete.
    pub(super) fn replaces(self, earlier: Self) -> bool {
        match (self, earlier) {
            (Self::Shortage(_), Self::Shortage(_)) | (Self::Flushes(_), Self::Flushes(_)) => true,
            _ => self == earlier,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Release 0.1.5 sends and reads the first two.
    #[test]
    fn messages_keep_their_bytes() {
        for (trouble, bytes) in [
            (DiskCondition::Shortage(Shortage::Lasting), &b"room\x02"[..]),
            (DiskCondition::Flushes(Duration::from_millis(258)), b"flushes\x02\x01\0\0\0\0\0\0"),
            (DiskCondition::Stalled, b"stalled"),
            (DiskCondition::Behind(NodeId::new(3)), b"behind\x03\0\0\0\0\0\0\0"),
        ] {
            assert_eq!(trouble.encode().unwrap(), bytes);
            assert_eq!(DiskCondition::decode(bytes), Some(trouble));
        }
        assert_eq!(
            DiskCondition::decode(b"room\x03").or_else(|| DiskCondition::decode(b"behind")),
            None
        );
    }
}
