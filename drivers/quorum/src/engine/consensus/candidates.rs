//! Candidates: the batches proposed at the current height, and the state of their validation.

use std::collections::BTreeMap;

use quorate_certificate::{Header, ValueId};
use quorate_driver_api::{Body, Entry, Output, Record, Tag};
use quorate_replicator::planted;

use crate::engine::gate::Gate;
use crate::engine::tickets::Tickets;
use crate::message::Block;
use crate::tendermint::Proposed;

/// Maximum candidates per validator and height, not limiting those with a prevote quorum. This
/// covers a few rounds, and keeps one validator from displacing the candidates of another.
const CANDIDATES_PER_VALIDATOR: usize = 4;

/// The candidates of the current height.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    all: BTreeMap<ValueId, Candidate>,
    /// The batch that this node has built.
    own: Option<ValueId>,
    /// The candidates that the host is validating, by ticket.
    checks: BTreeMap<u64, Proposed>,
}

/// A batch proposed at the current height.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) entry: Entry,
    pub(super) header: Header,
    /// The peer that first proposed the batch; `None` for local and recovered candidates.
    from: Option<u64>,
    validity: Validity,
    is_stored: bool,
}

/// The verdict on a candidate, as reported to the Tendermint core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Validity {
    Unknown,
    Valid,
    /// The candidate was rejected when proposed in the given round.
    Rejected(u32),
}

impl Candidate {
    pub(super) fn is_valid(&self) -> bool {
        self.validity == Validity::Valid
    }

    /// Returns whether the candidate has been written to the log.
    pub(super) const fn is_stored(&self) -> bool {
        self.is_stored
    }
}

impl Candidates {
    pub(super) fn get(&self, value: &ValueId) -> Option<&Candidate> {
        self.all.get(value)
    }

    pub(super) const fn has_own(&self) -> bool {
        self.own.is_some()
    }

    /// Returns the id of this node's batch, if that batch is still a candidate.
    pub(super) fn own(&self) -> Option<ValueId> {
        self.own.filter(|value| self.all.contains_key(value))
    }

    /// Adds the batch that this node has built, and returns its id.
    pub(super) fn add_own(&mut self, header: Header, body: Body) -> ValueId {
        let value = header.id();
        let head = header.encode().into();
        let entry = Entry { index: header.height, tag: Tag(value), head, body };
        let validity = Validity::Valid;
        let candidate = Candidate { entry, header, from: None, validity, is_stored: false };
        self.all.entry(value).or_insert(candidate);
        self.own = Some(value);
        value
    }

    /// Adds a peer's batch, which is not validated yet.
    pub(super) fn add(&mut self, proposed: &Proposed, block: Block) {
        let Block { head, header, body } = block;
        let entry = Entry { index: header.height, tag: Tag(proposed.value), head, body };
        let (from, validity) = (Some(proposed.proposer), Validity::Unknown);
        let candidate = Candidate { entry, header, from, validity, is_stored: false };
        self.all.insert(proposed.value, candidate);
    }

    /// Adds a batch from the log. Only valid batches are written there.
    pub(super) fn restore(&mut self, entry: Entry, header: Header) {
        let validity = Validity::Valid;
        let candidate = Candidate { entry, header, from: None, validity, is_stored: true };
        self.all.insert(candidate.entry.tag.0, candidate);
    }

    /// Returns whether `proposer` has capacity for another candidate, evicting its oldest rejected
    /// candidate if necessary.
    pub(super) fn make_room_for(&mut self, proposer: u64) -> bool {
        let its = || self.all.iter().filter(|(_, candidate)| candidate.from == Some(proposer));
        if its().count() < CANDIDATES_PER_VALIDATOR {
            return true;
        }
        let rejected = its().filter_map(|(value, candidate)| match candidate.validity {
            Validity::Rejected(round) => Some((round, *value)),
            Validity::Unknown | Validity::Valid => None,
        });
        let oldest = rejected.min();
        oldest.is_some_and(|(_, value)| self.all.remove(&value).is_some())
    }

    /// Asks the host to validate a candidate.
    pub(super) fn request_check(
        &mut self,
        proposed: Proposed,
        tickets: &mut Tickets,
        out: &mut Output,
    ) {
        let Some(candidate) = self.all.get(&proposed.value) else { return };
        let ticket = tickets.issue();
        self.checks.insert(ticket, proposed);
        out.checks.push((ticket, candidate.entry.clone()));
    }

    /// Returns the proposal that a verdict is about, or `None` if its height has ended.
    pub(super) fn finish_check(&mut self, ticket: u64) -> Option<Proposed> {
        self.checks.remove(&ticket)
    }

    pub(super) fn set_validity(&mut self, proposed: &Proposed, is_valid: bool) {
        if let Some(candidate) = self.all.get_mut(&proposed.value) {
            candidate.validity =
                if is_valid { Validity::Valid } else { Validity::Rejected(proposed.round) };
        }
    }

    /// Writes a candidate to the log, unless it is already there.
    pub(super) fn store(&mut self, value: &ValueId, gate: &mut Gate, out: &mut Output) {
        planted!(CandidateNotKept, return);
        if let Some(candidate) = self.all.get_mut(value)
            && !std::mem::replace(&mut candidate.is_stored, true)
        {
            gate.write(Record::Put(candidate.entry.clone()), out);
        }
    }

    pub(super) fn remove(&mut self, value: &ValueId) -> Option<Candidate> {
        self.all.remove(value)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{first_of_four, header_after};

    /// Adds a distinct batch that node 2 proposes in `round`.
    fn add(candidates: &mut Candidates, round: u32) -> Proposed {
        let header = Header { state_index: round.into(), ..header_after(&first_of_four().mark) };
        let proposed = Proposed { round, pol_round: None, value: header.id(), proposer: 2 };
        candidates
            .add(&proposed, Block { head: header.encode().into(), header, body: Body::Empty });
        proposed
    }

    #[test]
    fn proposer_at_its_limit_displaces_only_its_oldest_rejected_candidate() {
        let mut candidates = Candidates::default();
        let rounds = 0..CANDIDATES_PER_VALIDATOR as u32;
        let added: Vec<_> = rounds.map(|round| add(&mut candidates, round)).collect();
        assert!(!candidates.make_room_for(2) && candidates.make_room_for(3));
        for (proposed, is_valid) in added.iter().zip([true, false, false]) {
            candidates.set_validity(proposed, is_valid);
        }
        assert!(candidates.make_room_for(2));
        let kept: Vec<_> = added.iter().map(|it| candidates.get(&it.value).is_some()).collect();
        assert_eq!(kept, [true, false, true, true]);
    }

    #[test]
    fn candidate_is_written_once_and_gates_later_votes() {
        let (mut candidates, mut gate, mut out) =
            (Candidates::default(), Gate::default(), Output::default());
        let proposed = add(&mut candidates, 0);
        candidates.store(&proposed.value, &mut gate, &mut out);
        candidates.store(&proposed.value, &mut gate, &mut out);
        assert_eq!((out.writes.len(), gate.seq()), (1, out.writes[0].seq));
    }
}
