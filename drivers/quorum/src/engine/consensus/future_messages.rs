//! The buffer for consensus messages that arrive before this node can handle them.

use std::collections::BTreeMap;

use quorate_replicator::NodeId;

use crate::message::Block;
use crate::tendermint::ConsensusMessage;

/// Maximum buffered messages per sender: the votes of a few rounds.
const MESSAGES_MAX: usize = 64;

/// Maximum batch bodies among those messages: one for each of a proposer's last two heights.
const BODIES_MAX: usize = 2;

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
        let mut bodies = buffered.iter().enumerate().filter(|(_, (_, block))| block.is_some());
        let oldest = bodies.next().map(|(position, _)| position);
        if block.is_some() && bodies.count() + 1 >= BODIES_MAX {
            oldest.map(|position| buffered.remove(position));
        } else if buffered.len() >= MESSAGES_MAX {
            buffered.remove(0);
        }
        buffered.push((message, block));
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
    use super::*;
    use crate::engine::testing::{first_of_four, key};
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
}
