//! The mark: the driver's part of a checkpoint.

use bytes::Bytes;
use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::planted;

use super::ids::{Founder, NUMBER_MAX};
use super::members::Members;

const VERSION: u8 = 1;

/// The term of an entry, and the members after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) term: u64,
    pub(crate) members: Members,
}

impl Mark {
    /// Returns the mark before the first entry.
    pub(crate) fn initial(founders: &[Founder]) -> Self {
        Self { term: 0, members: Members::founding(founders) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u64(self.term);
        self.members.write(&mut writer);
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("mark has an unsupported version or driver"));
        }
        let (term, members) = (reader.u64_up_to(NUMBER_MAX)?, Members::read(&mut reader)?);
        reader.finish()?;
        Ok(Self { term, members })
    }
}

/// The latest encoded mark. Every delivery carries a mark, but it rarely changes.
#[derive(Debug)]
pub(crate) struct MarkCache {
    /// The term, and the index of the last membership change.
    key: (u64, Index),
    encoded: Bytes,
}

impl MarkCache {
    pub(crate) const fn new(mark: &Mark, encoded: Bytes) -> Self {
        Self { key: (mark.term, mark.members.changed_at()), encoded }
    }

    /// Returns the encoded mark with this term and these members.
    pub(crate) fn encoded(&mut self, term: u64, members: &Members) -> Bytes {
        let key = (term, members.changed_at());
        planted!(OldMembersStored, self.key = key);
        if self.key != key {
            self.key = key;
            self.encoded = Mark { term, members: members.clone() }.encode();
        }
        self.encoded.clone()
    }
}
