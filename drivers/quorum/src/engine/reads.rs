//! Linearizable reads: finds the height that must be applied before a read is served.
//!
//! If a batch was decided before a read began, a quorum had already precommitted to it. The node
//! therefore asks each validator for the last height that it precommitted to. Any quorum of
//! responses includes an honest member of the deciding quorum, so [the frontiers](super::frontiers)
//! bound the decided height. The read waits until that height is decided locally. Reads write
//! nothing.

use std::collections::{BTreeMap, VecDeque};

use quorate_driver_api::{Output, ReadAnswer, ReadId};
use quorate_replicator::{NodeId, planted};

use super::frontiers::covered_by_enough;
use super::send;
use super::view::View;
use crate::message;

/// Maximum pending read queries. The host issues one at a time, and retries if it gets no answer.
const QUERIES_MAX: usize = 256;

/// The nonce of a query that only asks which validators vote. No read has it.
pub(super) const ROLL_CALL: u64 = 0;

/// The reads that wait for frontiers.
#[derive(Debug)]
pub(super) struct Reads {
    nonce: u64,
    queries: VecDeque<Query>,
}

#[derive(Debug)]
struct Query {
    nonce: u64,
    id: ReadId,
    /// The frontier of each validator that has replied.
    frontiers: BTreeMap<NodeId, u64>,
}

impl Reads {
    /// Starts the nonces at `seed`, so that they differ from those used before a restart.
    pub(super) const fn new(seed: u64) -> Self {
        Self { nonce: seed, queries: VecDeque::new() }
    }

    /// Asks each validator for the last height that it precommitted to. `own_frontier` is this
    /// node's height, or `None` if it does not vote.
    pub(super) fn start(
        &mut self,
        id: ReadId,
        own_frontier: Option<u64>,
        view: &View,
        out: &mut Output,
    ) {
        self.nonce = self.nonce.checked_add(1).unwrap_or(ROLL_CALL + 1);
        let mut frontiers = BTreeMap::new();
        frontiers.extend(own_frontier.map(|frontier| (view.node, frontier)));
        if self.queries.len() >= QUERIES_MAX
            && let Some(oldest) = self.queries.pop_front()
        {
            out.reads.push((oldest.id, ReadAnswer::Retry));
        }
        self.queries.push_back(Query { nonce: self.nonce, id, frontiers });
        send::urgent(view.others(), message::read(&view.chain, self.nonce), out);
    }

    /// Records a validator's first reply to a query.
    pub(super) fn on_frontier(&mut self, from: NodeId, nonce: u64, height: u64) {
        if let Some(query) = self.queries.iter_mut().find(|query| query.nonce == nonce) {
            query.frontiers.entry(from).or_insert(height);
        }
    }

    /// Answers each pending read whose frontiers show that this node is up to date.
    pub(super) fn answer(&mut self, view: &View, out: &mut Output) {
        self.queries.retain(|query| {
            let is_up_to_date = query.is_up_to_date(view);
            planted!(ReadAlone, is_up_to_date = true);
            if is_up_to_date {
                out.reads.push((query.id, ReadAnswer::At(view.mark.height)));
            }
            !is_up_to_date
        });
    }
}

impl Query {
    /// Returns whether this node has every height that was decided when the frontiers were
    /// reported.
    ///
    /// If not, this node has more heights to decide, or a frontier is inflated and other frontiers
    /// are still missing.
    fn is_up_to_date(&self, view: &View) -> bool {
        let frontiers = self.frontiers.iter().map(|(node, frontier)| (*node, *frontier));
        let is_quorum = |power| view.validators().is_quorum(power, view.fault_model);
        covered_by_enough(view.validators(), frontiers, is_quorum)
            .is_some_and(|bound| bound <= view.mark.height)
    }
}

/// Replies to a peer's query, unless this node does not vote and therefore has no frontier.
pub(super) fn reply(
    to: NodeId,
    nonce: u64,
    own_frontier: Option<u64>,
    view: &View,
    out: &mut Output,
) {
    if let Some(frontier) = own_frontier {
        send::urgent(vec![to], message::frontier(&view.chain, nonce, frontier), out);
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::FaultModel;

    use super::*;
    use crate::engine::testing::{genesis, sent, view};
    use crate::message::PeerMessage;

    const HERE: u64 = 7;

    /// Starts a read on the first of five validators. The five decide the next height, and `next`
    /// decide the one after it. Returns the read's answer after each frontier, and finally after
    /// the next height is decided.
    fn answers(next: &[u64], frontiers: &[(u64, u64)]) -> Vec<Option<u64>> {
        let set = |nodes: &[u64]| genesis(FaultModel::Crash, nodes.iter().copied());
        let (mut view, mut out) = (view(&set(&[1, 2, 3, 4, 5]), 1), Output::default());
        view.mark.height = HERE;
        view.mark.next_validators = set(next).validators().clone();
        let mut reads = Reads::new(1);
        reads.start(ReadId(1), Some(HERE), &view, &mut out);
        let [PeerMessage::Read { nonce }] = sent(&view, &mut out)[..] else { panic!("no query") };
        let mut answer = |reads: &mut Reads, view: &View| {
            reads.answer(view, &mut out);
            out.reads.pop().map(|(_, answer)| match answer {
                ReadAnswer::At(index) => index,
                other => panic!("{other:?}"),
            })
        };
        let mut answers = Vec::new();
        for (node, frontier) in frontiers {
            reads.on_frontier(NodeId::new(*node), nonce, *frontier);
            answers.push(answer(&mut reads, &view));
        }
        view.mark.height += 1;
        view.mark.validators = view.mark.next_validators.clone();
        answers.push(answer(&mut reads, &view));
        answers
    }

    /// Node 6 replaces node 5. The new set may have decided a height that a quorum of the old set
    /// does not know about.
    #[test]
    fn read_waits_for_new_validators_during_change() {
        let (before, after) = ([1, 2, 3, 4, 5], [1, 2, 3, 4, 6]);
        let late = [(2, HERE + 1), (5, HERE)];
        assert_eq!(answers(&before, &late), [None, None, Some(HERE + 1)]);
        assert_eq!(answers(&after, &late), [None; 3]);
        // The validators that decided that height report it.
        let newest = HERE + 2;
        assert_eq!(answers(&after, &[&late[..], &[(3, newest), (6, newest)]].concat()), [None; 5]);
        let next = [&late[..], &[(3, HERE + 1)]].concat();
        assert_eq!(answers(&after, &next), [None, None, None, Some(HERE + 1)]);
    }

    /// An idle cluster never reaches the inflated height.
    #[test]
    fn inflated_frontier_does_not_block_read() {
        let frontiers = [(4, HERE + 1), (2, HERE), (3, HERE)];
        assert_eq!(answers(&[1, 2, 3, 4, 5], &frontiers), [None, None, Some(HERE), None]);
    }

    /// All responders may lag if other validators decided the last local height.
    #[test]
    fn read_index_is_never_below_local_height() {
        let late = [(2, HERE - 1), (3, HERE - 2), (4, HERE - 2)];
        assert_eq!(answers(&[1, 2, 3, 4, 5], &late), [None, Some(HERE), None, None]);
    }
}
