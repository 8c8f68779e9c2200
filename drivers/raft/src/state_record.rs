//! The state record in the log: term, vote, commit index and identity.

use bytes::Bytes;
use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};

use crate::membership::{Founder, MEMBERS_MAX, NUMBER_MAX, RaftId};

const VERSION: u8 = 1;

/// The durable state. The latest record wins.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct StateRecord {
    /// The newest term this node has seen.
    pub(crate) term: u64,
    /// The raft id that this node voted for in that term, or 0.
    pub(crate) vote: RaftId,
    /// The commit index. It is always written after the entries that it covers.
    pub(crate) commit: Index,
    pub(crate) identity: Option<Identity>,
}

/// The member identity of this data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) raft_id: RaftId,
    /// Whether the node has become a member. A founder does so once it knows that all founders
    /// have stored the same founder list.
    pub(crate) is_member: bool,
    /// The founder list, sorted by node id.
    pub(crate) founders: Vec<Founder>,
}

impl StateRecord {
    /// Returns the first record of a data directory.
    pub(crate) fn new(identity: Identity) -> Self {
        Self { identity: Some(identity), ..Self::default() }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u64(self.term).u64(self.vote).u64(self.commit);
        writer.bool(self.identity.is_some());
        if let Some(Identity { raft_id, is_member, founders }) = &self.identity {
            writer.u64(*raft_id).bool(*is_member);
            write_founders(&mut writer, founders);
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("stored state has an unsupported version or driver"));
        }
        let mut number = || reader.u64_up_to(NUMBER_MAX);
        let (term, vote, commit) = (number()?, number()?, number()?);
        let identity = match reader.bool()? {
            false => None,
            true => Some(Identity {
                raft_id: reader.u64_up_to(NUMBER_MAX)?,
                is_member: reader.bool()?,
                founders: read_founders(&mut reader)?,
            }),
        };
        reader.finish()?;
        Ok(Self { term, vote, commit, identity })
    }
}

pub(crate) fn write_founders(writer: &mut Writer, founders: &[Founder]) {
    writer.count(founders.len());
    for (node, incarnation) in founders {
        writer.node(*node).raw(incarnation);
    }
}

pub(crate) fn read_founders(reader: &mut Reader<'_>) -> Result<Vec<Founder>, Malformed> {
    let mut founders: Vec<Founder> = Vec::new();
    for _ in 0..reader.count(MEMBERS_MAX, 24)? {
        let founder = (reader.node()?, reader.array()?);
        if founders.last().is_some_and(|previous| previous.0 >= founder.0) {
            return Err(Malformed("founding members are out of order"));
        }
        founders.push(founder);
    }
    Ok(founders)
}
