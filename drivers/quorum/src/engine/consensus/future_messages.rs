//! The buffer for consensus messages that arrive before this node can handle them.

use std::collections::BTreeMap;

use quorate_replicator::NodeId;
use quorate_replicator::limits::BATCH_BYTES_MAX;

use crate::message::{Block, HEIGHTS_MAX, body_parts};
use crate::tendermint::ConsensusMessage;

/// Maximum buffered messages per sender: a proposal and two votes for as many heights as a response
/// holds.
const MESSAGES_MAX: usize = 3 * HEIGHTS_MAX;

/// Maximum size of the batches among those messages. They pile up while the last response to a
/// lagging node shares the link with them.
const BATCHES_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX;

/// A message with its sender and its batch.
pub(crate) type Buffered = (NodeId, ConsensusMessage, Option<Block>);

/// The latest messages about heights that this node has not started. Each sender has its own
/// buffer, so it cannot displace the messages of others.
///
/// The oldest messages are dropped first. A lagging node fetches all decided heights and then joins
/// the current one. Without the messages of that height, it would fall behind again.
#[derive(Debug, Default)]
pub(super) struct FutureMessages(BTreeMap<NodeId, Vec<(ConsensusMessage, Option<Block>)>>);

impl FutureMessages {
    pub(super) fn store(&mut self, from: NodeId, message: ConsensusMessage, block: Option<Block>) {
        let buffered = self.0.entry(from).or_default();
        if buffered.len() >= MESSAGES_MAX {
            buffered.remove(0);
        }
        let size =
            |block: &Option<Block>| block.as_ref().map_or(0, |it| body_parts(&it.body).1.len());
        let added = size(&block);
        if added > 0 {
            let mut bytes = added + buffered.iter().map(|(_, block)| size(block)).sum::<usize>();
            buffered.retain(|(_, block)| {
                let is_dropped = bytes > BATCHES_BYTES_MAX && block.is_some();
                bytes -= if is_dropped { size(block) } else { 0 };
                !is_dropped
            });
        }
        buffered.push((message, block));
    }

    pub(super) fn has_batch(&self, height: u64) -> bool {
        self.0
            .values()
            .flatten()
            .any(|(message, block)| message.height() == height && block.is_some())
    }

    pub(super) fn has(&self, height: u64) -> bool {
        self.0.values().flatten().any(|(message, _)| message.height() == height)
    }

    /// Removes and returns the messages for `height`, and discards older ones.
    pub(super) fn take(&mut self, height: u64) -> Vec<Buffered> {
        let mut taken = Vec::new();
        for (from, buffered) in &mut self.0 {
            buffered.retain(|(message, _)| message.height() >= height);
            let due = buffered.extract_if(.., |(message, _)| message.height() == height);
            taken.extend(due.map(|(message, block)| (*from, message, block)));
        }
        self.0.retain(|_, buffered| !buffered.is_empty());
        taken
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_driver_api::Body;

    use super::*;
    use crate::engine::testing::{first_of_four, header_after, key};
    use crate::tendermint::signed_vote_of;

    #[test]
    fn sender_displaces_only_its_own_oldest_message() {
        let (chain, mut buffer) = (first_of_four().chain, FutureMessages::default());
        let mut store = |node, height| {
            let vote = signed_vote_of((&chain, 0), (false, height, 0, None), node, &key(node));
            buffer.store(NodeId::new(node), vote.unwrap(), None);
        };
        store(2, 1);
        (1..=MESSAGES_MAX as u64 + 1).for_each(|height| store(3, height));
        let senders: Vec<_> = buffer.take(1).iter().map(|(from, ..)| from.number()).collect();
        assert_eq!(senders, [2]);
        assert_eq!(buffer.take(3).len(), 1);
        assert!(!buffer.has(2) && buffer.has(4));
    }

    #[test]
    fn oldest_batches_yield_to_the_bound_on_their_size() {
        let (view, mut buffer) = (first_of_four(), FutureMessages::default());
        let (header, body) =
            (header_after(&view.mark), Body::Frames(vec![0; BATCH_BYTES_MAX].into()));
        let block = Block { head: Bytes::new(), header, body };
        for height in 1..=6 {
            let vote = signed_vote_of((&view.chain, 0), (false, height, 0, None), 2, &key(2));
            buffer.store(NodeId::new(2), vote.unwrap(), Some(block.clone()));
        }
        assert_eq!(Vec::from_iter((1..=6).filter(|it| buffer.has_batch(*it))), [3, 4, 5, 6]);
    }
}
