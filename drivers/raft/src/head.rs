//! The head of a message: everything except the bodies of log entries.
//!
//! ```text
//!   version, kind, then one of:   hello
//!                                 envelope, count, core messages
//!                                 envelope, snapshot header
//!                                 envelope, term, last index (sleep)
//! ```

use bytes::Bytes;
use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};

use crate::hello::Hello;
use crate::membership::{Incarnation, NUMBER_MAX, RaftId};

/// The first byte of every head.
const VERSION: u8 = 0x71;

const HELLO: u8 = 1;
const RAFT: u8 = 2;
const SNAPSHOT: u8 = 3;
const SLEEP: u8 = 4;

/// Maximum number of core messages packed into one message.
pub(crate) const MESSAGES_MAX: usize = 1024;

/// Enough for an envelope, and an append of a few entries or two other messages.
const TYPICAL_HEAD_BYTES: usize = 160;

/// A decoded head.
#[derive(Debug)]
pub(crate) enum Head<'a> {
    Hello(Hello),
    /// `reader` holds `count` core messages, which are not decoded yet.
    Raft {
        envelope: Envelope,
        count: usize,
        reader: Reader<'a>,
    },
    /// The leader of `term` is idle, and its log ends at `last`.
    Sleep {
        envelope: Envelope,
        term: u64,
        last: Index,
    },
    Snapshot {
        envelope: Envelope,
        header: SnapshotHeader,
    },
}

/// The raft ids and data directories of a message's sender and receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) from_id: RaftId,
    pub(crate) from_incarnation: Incarnation,
    pub(crate) to_id: RaftId,
    pub(crate) to_incarnation: Incarnation,
}

/// The terms that accompany a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotHeader {
    pub(crate) leader_term: u64,
    /// The term of the snapshot's last entry.
    pub(crate) snapshot_term: u64,
}

impl<'a> Head<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("message has an unsupported version or driver"));
        }
        let head = match reader.u8()? {
            HELLO => Self::Hello(Hello::read(&mut reader)?),
            RAFT => {
                let envelope = Envelope::read(&mut reader)?;
                let count = reader.count(MESSAGES_MAX, 2)?;
                return Ok(Self::Raft { envelope, count, reader });
            }
            SLEEP => Self::Sleep {
                envelope: Envelope::read(&mut reader)?,
                term: reader.u64_up_to(NUMBER_MAX)?,
                last: reader.u64_up_to(NUMBER_MAX)?,
            },
            SNAPSHOT => Self::Snapshot {
                envelope: Envelope::read(&mut reader)?,
                header: SnapshotHeader {
                    leader_term: read_term(&mut reader)?,
                    snapshot_term: read_term(&mut reader)?,
                },
            },
            _ => return Err(Malformed("unknown message kind")),
        };
        reader.finish()?;
        Ok(head)
    }
}

impl Envelope {
    /// Starts a head. The caller appends `count` core messages.
    pub(crate) fn begin_raft(&self, count: usize) -> Writer {
        let mut writer = self.begin(RAFT);
        writer.count(count);
        writer
    }

    /// Encodes the message that puts a follower to sleep.
    pub(crate) fn encode_sleep(&self, term: u64, last: Index) -> Bytes {
        self.begin(SLEEP).u64(term).u64(last).finish()
    }

    pub(crate) fn encode_snapshot(&self, header: SnapshotHeader) -> Bytes {
        self.begin(SNAPSHOT).u64(header.leader_term).u64(header.snapshot_term).finish()
    }

    fn begin(&self, kind: u8) -> Writer {
        let mut writer = Writer::with_capacity(TYPICAL_HEAD_BYTES);
        writer.u8(VERSION).u8(kind);
        writer.u64(self.from_id).raw(&self.from_incarnation);
        writer.u64(self.to_id).raw(&self.to_incarnation);
        writer
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (from_id, from_incarnation) = (reader.u64_up_to(NUMBER_MAX)?, reader.array()?);
        let (to_id, to_incarnation) = (reader.u64_up_to(NUMBER_MAX)?, reader.array()?);
        if from_id == 0 || to_id == 0 || from_id == to_id {
            return Err(Malformed("invalid sender or receiver id"));
        }
        Ok(Self { from_id, from_incarnation, to_id, to_incarnation })
    }
}

pub(crate) fn encode_hello(hello: &Hello) -> Bytes {
    let mut writer = Writer::default();
    hello.write(writer.u8(VERSION).u8(HELLO));
    writer.finish()
}

/// Reads the term of a leader or candidate, which is never 0.
pub(crate) fn read_term(reader: &mut Reader<'_>) -> Result<u64, Malformed> {
    match reader.u64_up_to(NUMBER_MAX)? {
        0 => Err(Malformed("term 0 has no leader")),
        term => Ok(term),
    }
}
