//! A member's statement of the protocol versions that it can use.
//!
//! An announcement is encoded as a refusal of forwarded frames, with a reserved stream id. This
//! keeps it harmless to the oldest releases: they know no [`Packet`] for announcements, and ignore
//! the refusal of a stream that they have not opened.

use crate::peers::wire::{Packet, Refusal, Refused};

/// The reserved stream. The ids of real streams count up from a random number.
const STREAM: u64 = u64::from_be_bytes(*b"protocol");

/// The versions are numbers, because the sender may know versions that the receiver does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// The newest version that the sender's program and configuration allow.
    pub(crate) supported: u8,
    /// The newest version that the sender knows all members to support.
    pub(crate) accepted: u8,
}

impl Announcement {
    /// Stands for a member that has announced nothing.
    pub(crate) const SILENT: Self = Self { supported: 1, accepted: 1 };

    pub(crate) fn packet(self) -> Packet {
        let number = u16::from_le_bytes([self.supported, self.accepted]).into();
        Packet::Refused(Refused { stream: STREAM, number, why: Refusal::Gap })
    }

    /// Returns the announcement in `refused`, or `None` for a real refusal.
    pub(crate) fn carried_by(refused: &Refused) -> Option<Self> {
        let [supported, accepted, ..] = refused.number.to_le_bytes();
        (refused.stream == STREAM).then_some(Self { supported, accepted })
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::GroupId;

    use super::*;

    #[test]
    fn wire_format_is_fixed() {
        let announcement = Announcement { supported: 2, accepted: 1 };
        let bytes = announcement.packet().encode(GroupId::new(7));
        assert_eq!(bytes, b"\x01\x03\x07\0\0\0locotorp\x02\x01\0\0\0\0\0\0\xa3Gap"[..]);
        let Ok((_, Packet::Refused(refused))) = Packet::decode(&bytes) else { panic!("{bytes:?}") };
        assert_eq!(Announcement::carried_by(&refused), Some(announcement));
        assert_eq!(Announcement::carried_by(&Refused { stream: 1, ..refused }), None);
    }
}
