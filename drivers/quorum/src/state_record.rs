//! The engine's state record in the log: voting status, directory ids of peers, and evidence.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_certificate::{ChainId, Evidence, SIGNATURE_BYTES_MAX};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;

/// The random id of a data directory.
pub(crate) type Incarnation = [u8; 16];

const VERSION: u8 = 2;

/// Maximum size of a piece of evidence: two signatures and the signed fields.
const EVIDENCE_BYTES_MAX: usize = 2 * SIGNATURE_BYTES_MAX + 256;

/// The state that a node persists apart from its entries and its journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateRecord {
    /// The first height of the continuous membership that `votes_from` applies to.
    pub(crate) since: u64,
    /// The first height at which this node may vote; `None` until that is known.
    pub(crate) votes_from: Option<u64>,
    /// For each peer, the height since which it is a validator, and its directory id.
    pub(crate) known: BTreeMap<NodeId, (u64, Incarnation)>,
    /// Evidence of equivocation.
    pub(crate) evidence: Vec<Evidence>,
}

impl StateRecord {
    /// Returns the record of a node that votes from `votes_from` on and knows no peers.
    pub(crate) fn alone(votes_from: u64) -> Self {
        Self { votes_from: Some(votes_from), ..Self::default() }
    }

    pub(crate) fn encode(&self, chain: &ChainId) -> Bytes {
        let mut to = Writer::default();
        to.u8(VERSION).raw(chain.as_bytes());
        to.u64(self.since).u64(self.votes_from.unwrap_or(0));
        to.count(self.known.len());
        for (node, (since, incarnation)) in &self.known {
            to.u64(node.number()).u64(*since).raw(incarnation);
        }
        to.count(self.evidence.len());
        for evidence in &self.evidence {
            to.bytes(&evidence.encode());
        }
        to.finish()
    }

    pub(crate) fn decode(chain: &ChainId, stored: &[u8]) -> Result<Self, StateRecordError> {
        let mut from = Reader::new(stored);
        if from.u8()? != VERSION {
            return Err(StateRecordError::Malformed);
        }
        if from.array()? != *chain.as_bytes() {
            return Err(StateRecordError::Foreign);
        }
        let since = from.u64()?;
        let votes_from = Some(from.u64()?).filter(|height| *height > 0);
        let count = from.count(u16::MAX.into(), 32)?;
        let mut known = BTreeMap::new();
        for _ in 0..count {
            known.insert(NodeId::new(from.u64()?), (from.u64()?, from.array()?));
        }
        let count = from.count(u16::MAX.into(), 4)?;
        let mut evidence = Vec::with_capacity(count);
        for _ in 0..count {
            let bytes = from.bytes(EVIDENCE_BYTES_MAX)?;
            evidence.push(Evidence::decode(bytes).map_err(|_| StateRecordError::Malformed)?);
        }
        from.finish()?;
        Ok(Self { since, votes_from, known, evidence })
    }
}

/// The reason why a state record cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateRecordError {
    Malformed,
    Foreign,
}

impl From<Malformed> for StateRecordError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}
