//! The open change proposals of the current epoch, and their approvals.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_certificate::{ChangeProposal, Signature};
use quorate_driver_api::Body;
use quorate_replicator::NodeId;

use crate::engine::view::View;

/// Maximum open approvals per validator; the newest are kept. An operator normally has just one.
const APPROVALS_PER_VALIDATOR: usize = 4;

type Digest = [u8; 32];

/// Verified approvals, limited per validator.
#[derive(Debug, Default)]
pub(super) struct Approvals {
    open: BTreeMap<Digest, OpenChange>,
    /// The proposals that each validator approves, oldest first.
    by_validator: BTreeMap<u64, VecDeque<Digest>>,
}

/// A change proposal with at least one approval.
#[derive(Debug)]
pub(super) struct OpenChange {
    pub(super) change_proposal: Arc<ChangeProposal>,
    pub(super) approvals: BTreeMap<u64, Signature>,
}

impl OpenChange {
    /// Returns the change and its approvals as a batch.
    pub(super) fn body(&self) -> Body {
        let approvals: Vec<_> = self.approvals.clone().into_iter().collect();
        Body::Members(self.change_proposal.body(&approvals).encode().into())
    }
}

impl Approvals {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn open(&self) -> impl Iterator<Item = &OpenChange> {
        self.open.values()
    }

    /// Returns a change proposal that `node` has approved.
    pub(super) fn approved_by(&self, node: NodeId) -> Option<&ChangeProposal> {
        let open = self.open().find(|open| open.approvals.contains_key(&node.number()))?;
        Some(&open.change_proposal)
    }

    /// Returns a change proposal that has a quorum of approvals and may be decided now.
    pub(super) fn ready(&self, view: &View) -> Option<&OpenChange> {
        if view.mark.is_changing() {
            return None;
        }
        let validators = &view.mark.next_validators;
        let power = |node: &u64| validators.get(*node).map_or(0, |known| known.power);
        self.open().find(|open| {
            validators.is_quorum(open.approvals.keys().map(power).sum(), view.fault_model)
        })
    }

    /// Stores verified approvals received from `from`. Only the approver knows which of its
    /// approvals is the newest, so a relayed approval never evicts another.
    pub(super) fn add(
        &mut self,
        from: NodeId,
        change_proposal: &Arc<ChangeProposal>,
        approvals: Vec<(u64, Signature)>,
    ) {
        let digest = change_proposal.digest();
        for (node, approval) in approvals {
            if self.by_validator.get(&node).is_some_and(|approved| approved.contains(&digest)) {
                continue;
            }
            if node == from.number() {
                self.make_room_for(node);
            }
            let approved = self.by_validator.entry(node).or_default();
            if approved.len() < APPROVALS_PER_VALIDATOR {
                approved.push_back(digest);
                let new = || OpenChange {
                    change_proposal: Arc::clone(change_proposal),
                    approvals: BTreeMap::new(),
                };
                self.open.entry(digest).or_insert_with(new).approvals.insert(node, approval);
            }
        }
    }

    /// Frees a slot for another approval by `node`, evicting its oldest one if necessary.
    fn make_room_for(&mut self, node: u64) {
        let approved = self.by_validator.entry(node).or_default();
        if approved.len() >= APPROVALS_PER_VALIDATOR
            && let Some(oldest) = approved.pop_front()
            && let Some(open) = self.open.get_mut(&oldest)
        {
            open.approvals.remove(&node);
            if open.approvals.is_empty() {
                self.open.remove(&oldest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::ValidatorChange;

    use super::*;
    use crate::engine::testing::{first_of_four, key};

    fn removal(node: u64) -> Arc<ChangeProposal> {
        Arc::new(ChangeProposal::new(vec![ValidatorChange::Remove { node }], Vec::new()).unwrap())
    }

    /// Adds the approval of `approver`, as received from `from`.
    fn add(approvals: &mut Approvals, from: u64, approver: u64, change: &Arc<ChangeProposal>) {
        let signature = key(approver).sign(b"verified by the caller").unwrap();
        approvals.add(NodeId::new(from), change, vec![(approver, signature)]);
    }

    #[test]
    fn change_is_ready_with_quorum_of_distinct_approvals() {
        let (view, mut approvals) = (first_of_four(), Approvals::default());
        for (approver, is_ready) in [(1, false), (2, false), (2, false), (3, true)] {
            add(&mut approvals, approver, approver, &removal(4));
            assert_eq!(approvals.ready(&view).is_some(), is_ready, "{approver}");
        }
    }

    #[test]
    fn only_approver_evicts_its_oldest_approval() {
        let mut approvals = Approvals::default();
        for node in 1..=APPROVALS_PER_VALIDATOR as u64 {
            add(&mut approvals, 2, 2, &removal(node));
        }
        for (from, expected) in [(3, [true, false]), (2, [false, true])] {
            add(&mut approvals, from, 2, &removal(99));
            let is_open = |node| approvals.open.contains_key(&removal(node).digest());
            assert_eq!([1, 99].map(is_open), expected, "{from}");
        }
    }
}
