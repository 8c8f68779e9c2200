//! The state record in the log: term, vote, commit index and identity.

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;
use quorate_storage::Index;

use crate::membership::{Incarnation, MEMBERS_MAX, NUMBER_MAX};

const VERSION: u8 = 1;

/// The durable state. The latest record wins.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct StateRecord {
    /// The newest term this node has seen.
    pub(crate) term: u64,
    /// The raft id that this node voted for in that term, or 0.
    pub(crate) vote: u64,
    /// The commit index. It is always written after the entries that it covers.
    pub(crate) commit: Index,
    pub(crate) identity: Option<Identity>,
}

/// The member identity of this data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The member's raft id.
    pub(crate) raft_id: u64,
    /// Whether all founders are known to have stored the same founding, so that this node may vote.
    pub(crate) active: bool,
    /// The founding members with their directories, in the order of the node ids.
    pub(crate) founding: Vec<(NodeId, Incarnation)>,
}

impl StateRecord {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u64(self.term).u64(self.vote).u64(self.commit);
        writer.bool(self.identity.is_some());
        if let Some(Identity { raft_id, active, founding }) = &self.identity {
            writer.u64(*raft_id).bool(*active);
            write_founding(&mut writer, founding);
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
                active: reader.bool()?,
                founding: read_founding(&mut reader)?,
            }),
        };
        reader.finish()?;
        Ok(Self { term, vote, commit, identity })
    }
}

pub(crate) fn write_founding(writer: &mut Writer, founding: &[(NodeId, Incarnation)]) {
    writer.count(founding.len());
    for (node, incarnation) in founding {
        writer.node(*node).raw(incarnation);
    }
}

pub(crate) fn read_founding(
    reader: &mut Reader<'_>,
) -> Result<Vec<(NodeId, Incarnation)>, Malformed> {
    let mut founding: Vec<(NodeId, Incarnation)> = Vec::new();
    for _ in 0..reader.count(MEMBERS_MAX, 24)? {
        let founder = (reader.node()?, reader.array()?);
        if founding.last().is_some_and(|before| before.0 >= founder.0) {
            return Err(Malformed("founding members are out of order"));
        }
        founding.push(founder);
    }
    Ok(founding)
}
