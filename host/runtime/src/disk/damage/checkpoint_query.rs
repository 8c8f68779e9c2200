//! Asks peers whether their checkpoints are intact, before a node discards its in-memory state.
//!
//! ```text
//!   query:   "intact?" | the corrupt groups, each as u32 LE | nonce, 16 bytes
//!   answer:  "intact!" | those of them that the peer cannot supply | nonce
//! ```
//!
//! The same cause can corrupt the checkpoints of all nodes at once. A peer therefore answers only
//! after a whole scrub that has begun since the first query with that nonce.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_replicator::limits::GROUPS_MAX;
use quorate_replicator::{GroupId, NodeId, SessionId};

const QUERY: &[u8] = b"intact?";
const ANSWER: &[u8] = b"intact!";

/// How long an answer stays valid, counted in queries that this node sends.
const ANSWER_LIFETIME: u8 = 3;

/// For how many queries a node expects answers, before it advises the operator without them.
const EARLY_QUERIES: u8 = 5;

/// Both sides of the exchange, without clock and network.
#[derive(Debug, Default)]
pub(crate) struct CheckpointQuery {
    nonce: Option<[u8; 16]>,
    /// The number of queries with that nonce.
    queries: u8,
    /// The groups that the nonce asks about.
    damaged: BTreeSet<GroupId>,
    /// The peers that have answered, each with the rest of that answer's lifetime, and the groups
    /// that it has excepted.
    confirmed: BTreeMap<NodeId, (u8, BTreeSet<GroupId>)>,
    /// For each asking peer: its nonce, and the value that `scrubs` must reach before this node
    /// answers.
    asked: BTreeMap<NodeId, ([u8; 16], u64)>,
    /// The groups of each open query.
    unanswered: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// The number of completed scrubs.
    scrubs: u64,
}

impl CheckpointQuery {
    /// Ignores any message but a query or an answer.
    pub(crate) fn receive(&mut self, from: NodeId, message: &[u8]) {
        match message.split_last_chunk() {
            Some((head, nonce)) if let Some(groups) = head.strip_prefix(QUERY) => {
                if self.asked.get(&from).is_none_or(|(known, _)| known != nonce) {
                    // Wait for two scrubs to end, because the running one may have read the
                    // checkpoints before this query.
                    self.asked.insert(from, (*nonce, self.scrubs + 2));
                }
                self.unanswered.insert(from, decode(groups));
            }
            Some((head, nonce))
                if self.nonce == Some(*nonce)
                    && let Some(groups) = head.strip_prefix(ANSWER) =>
            {
                self.confirmed.insert(from, (ANSWER_LIFETIME, decode(groups)));
            }
            _ => {}
        }
    }

    /// Returns the next query for all peers.
    pub(super) fn ask(&mut self, damaged: &BTreeSet<GroupId>) -> Option<Bytes> {
        if self.damaged != *damaged {
            self.stop_asking();
            self.damaged.clone_from(damaged);
        }
        self.confirmed.values_mut().for_each(|(lifetime, _)| *lifetime -= 1);
        self.confirmed.retain(|_, (lifetime, _)| *lifetime > 0);
        self.queries = self.queries.saturating_add(1);
        self.nonce = self.nonce.or_else(|| Some(SessionId::random().ok()?.bytes()));
        Some(encode(QUERY, damaged, &self.nonce?))
    }

    pub(super) fn stop_asking(&mut self) {
        (self.nonce, self.queries, self.confirmed) = Default::default();
    }

    pub(super) const fn is_early(&self) -> bool {
        self.queries <= EARLY_QUERIES
    }

    pub(super) fn is_confirmed_by(&self, peer: NodeId, group: GroupId) -> bool {
        self.confirmed.get(&peer).is_some_and(|(_, excepted)| !excepted.contains(&group))
    }

    pub(super) const fn scrub_ended(&mut self) {
        self.scrubs += 1;
    }

    pub(super) fn wants_scrub(&self) -> bool {
        self.asked.values().any(|(_, scrubs)| *scrubs > self.scrubs)
    }

    /// Returns the answers that are due. Release 0.1.3 ignores one that excepts a group.
    pub(super) fn answers(&mut self, can_supply: impl Fn(GroupId) -> bool) -> Vec<(NodeId, Bytes)> {
        let answer = |(peer, mut groups): (_, BTreeSet<_>)| {
            let (nonce, scrubs) = self.asked.get(&peer)?;
            groups.retain(|it| !can_supply(*it));
            (*scrubs <= self.scrubs).then(|| (peer, encode(ANSWER, &groups, nonce)))
        };
        std::mem::take(&mut self.unanswered).into_iter().filter_map(answer).collect()
    }
}

fn encode(kind: &[u8], groups: &BTreeSet<GroupId>, nonce: &[u8; 16]) -> Bytes {
    let groups = Vec::from_iter(groups.iter().flat_map(|it| it.number().to_le_bytes()));
    [kind, &groups, nonce].concat().into()
}

fn decode(groups: &[u8]) -> BTreeSet<GroupId> {
    let numbers = groups.as_chunks().0.iter().take(GROUPS_MAX as usize);
    numbers.map(|it| GroupId::new(u32::from_le_bytes(*it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_needs_a_whole_later_scrub_and_expires() {
        let [intact, damaged] = [0, 1].map(GroupId::new);
        let own = BTreeSet::from([intact, damaged]);
        let voters = [1, 2, 3].map(NodeId::new);
        let (mut asker, mut peer) = <(CheckpointQuery, CheckpointQuery)>::default();
        for is_confirmed in [false, false, true] {
            peer.receive(voters[0], &asker.ask(&own).unwrap());
            peer.answers(|it| it == intact)
                .iter()
                .for_each(|(_, answer)| asker.receive(voters[1], answer));
            assert_eq!(
                (asker.is_confirmed_by(voters[1], intact), peer.wants_scrub()),
                (is_confirmed, !is_confirmed)
            );
            peer.scrub_ended();
        }
        assert!(!asker.is_confirmed_by(voters[2], intact));
        assert!(!asker.is_confirmed_by(voters[1], damaged));
        (0..ANSWER_LIFETIME).for_each(|_| drop(asker.ask(&own)));
        assert!(!asker.is_confirmed_by(voters[1], intact));
    }
}
