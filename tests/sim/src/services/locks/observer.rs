//! A client that observes an election.

use bytes::Bytes;
use quorate_services::lock::{Leader, protocol};
use quorate_shard::envelope;

use super::clients::NAMES;
use crate::services::wire::decode;
use crate::violation::Checked;

#[derive(Clone, Debug, Default)]
pub(crate) struct Observer {
    seen: Option<Leader>,
}

impl Observer {
    /// Returns the query that waits for another leader.
    pub(crate) fn query(&self) -> Bytes {
        envelope::encode_op(protocol::LEADER, &(NAMES[0], &self.seen))
    }

    pub(crate) fn has_news(&self, answer: &[u8]) -> Checked<bool> {
        Ok(decode::<Option<Leader>>(answer)? != self.seen)
    }

    pub(crate) fn receive(&mut self, answer: &[u8]) -> Checked {
        self.seen = decode(answer)?;
        Ok(())
    }
}
