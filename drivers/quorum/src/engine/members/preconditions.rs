//! The conditions under which this node approves a change proposal.
//!
//! A *change proposal* asks to change the set of validators, and needs their signed approvals. A
//! *height* is the index of a decided batch.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_certificate::{
    ChangeError, ChangeProposal, SigningError, ValidatorChange, ValidatorSet,
};
use quorate_driver_api::Now;
use quorate_replicator::NodeId;

use super::roll_call::RollCall;
use crate::engine::own_key::KeyError;
use crate::engine::shortfall::Shortfall;
use crate::engine::usable_keys::UnusableKey;
use crate::engine::view::View;
use crate::engine::{own_key, usable_keys};
use crate::keys::Keys;

/// Maximum age of a new validator's last status. Non-validators send one every second.
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of heights by which a validator may lag, and still count for a change.
const JOIN_LAG_MAX: u64 = 256;

/// The reason why this node cannot approve a change proposal.
#[derive(Debug, thiserror::Error)]
pub(super) enum Blocker {
    /// Waiting does not help, so the node refuses.
    #[error(transparent)]
    Permanent(#[from] Objection),
    /// The node may be able to approve later.
    #[error(transparent)]
    Temporary(#[from] Delay),
}

/// Why this node refuses a change proposal, judged against its current validator set.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Objection {
    /// The change cannot be applied to the current validators.
    #[error(transparent)]
    Invalid(#[from] ChangeError),
    /// A public key in the change cannot be used.
    #[error("{0}; generate another key")]
    UnusableKey(#[from] UnusableKey),
    #[error("{0} is not a validator: only validators can approve a change")]
    NotValidator(NodeId),
    /// This node lacks the signing key that is registered for it.
    #[error(transparent)]
    OwnKey(#[from] KeyError),
    #[error(transparent)]
    Signing(#[from] SigningError),
}

/// Why this node cannot approve a change proposal yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum Delay {
    #[error("this node does not know the heights of its peers yet")]
    UnknownHeights,
    /// This node objects, but lags. The objection, `source`, may vanish once it has caught up.
    #[error(
        "this node is at height {height} and its peers are at {peers}, so its validator set may \
         be out of date: {source}"
    )]
    Behind { height: u64, peers: u64, source: Objection },
    #[error("another change is decided but has not taken effect yet")]
    OtherChange,
    #[error("no contact with the joining node {0}: start it, and check its address and its logs")]
    NoContact(NodeId),
    /// The node to add is too far behind `own`, the height of this node.
    #[error("{node} is at height {height} and must first catch up to {own}")]
    JoiningNodeBehind { node: NodeId, height: u64, own: u64 },
    /// Too few of the validators after the change are available to form a quorum.
    #[error(
        "the change would stop the cluster: afterwards {} are needed, and there are no votes from \
         {}; first start or remove the validators that do not vote",
        .0.needed,
        .0.missing
    )]
    NoQuorum(Shortfall),
}

/// The progress of the validators, and of the nodes that a change may add.
#[derive(Debug, Default)]
pub(super) struct Preconditions {
    /// The time and height of the last status from each non-validator.
    followers: BTreeMap<NodeId, (Now, u64)>,
    pub(super) roll_call: RollCall,
}

impl Preconditions {
    /// Records the height reported by a non-validator.
    pub(super) fn record_follower(&mut self, node: NodeId, height: u64, view: &View) {
        self.followers.insert(node, (view.now, height));
    }

    pub(super) fn forget(&mut self, follower: NodeId) {
        self.followers.remove(&follower);
    }

    /// Checks that this node can approve `change_proposal` now.
    ///
    /// `lag` is how many heights this node is behind its peers, or `None` if it does not know yet.
    /// `votes` says whether it currently takes part in voting.
    pub(super) fn check(
        &self,
        change_proposal: &ChangeProposal,
        (lag, votes): (Option<u64>, bool),
        view: &View,
        keys: &Keys,
    ) -> Result<(), Blocker> {
        let Some(lag) = lag else {
            return Err(Delay::UnknownHeights.into());
        };
        // Compute the validators after the change. An objection is final only if this node is up to
        // date, because it may otherwise judge by an old validator set.
        let changed = check_valid(change_proposal, view, keys).map_err(|problem| {
            let height = view.mark.height;
            match lag {
                0 => Blocker::Permanent(problem),
                lag => Blocker::Temporary(Delay::Behind {
                    height,
                    peers: height + lag,
                    source: problem,
                }),
            }
        })?;
        if view.mark.is_changing() {
            return Err(Delay::OtherChange.into());
        }
        // Each new validator must be in contact, and must have caught up.
        change_proposal.changes().iter().try_for_each(|change| match change {
            ValidatorChange::Add { validator, .. } => {
                self.check_joining(NodeId::new(validator.node), view).map_err(Blocker::Temporary)
            }
            _ => Ok(()),
        })?;
        self.check_quorum(&changed, votes, view).map_err(Blocker::Temporary)
    }

    /// Checks that enough of the `changed` validators are available to form a quorum. Otherwise the
    /// group could not even decide to undo the change. New validators have already passed
    /// [`check_joining`](Self::check_joining).
    fn check_quorum(&self, changed: &ValidatorSet, votes: bool, view: &View) -> Result<(), Delay> {
        let is_near = |height: u64| height.saturating_add(JOIN_LAG_MAX) >= view.mark.height;
        let takes_part = |node| match node == view.node {
            true => votes,
            false => !view.knows(node) || self.roll_call.height_of(node, view).is_some_and(is_near),
        };
        match Shortfall::of(changed, view.fault_model, takes_part) {
            None => Ok(()),
            Some(shortfall) => Err(Delay::NoQuorum(shortfall)),
        }
    }

    /// Checks that a new validator is reachable and nearly caught up.
    fn check_joining(&self, node: NodeId, view: &View) -> Result<(), Delay> {
        let status = self.followers.get(&node).filter(|(at, _)| view.now < *at + STATUS_AGE_MAX);
        let Some((_, height)) = status else {
            return Err(Delay::NoContact(node));
        };
        let own = view.mark.height;
        if height.saturating_add(JOIN_LAG_MAX) < own {
            return Err(Delay::JoiningNodeBehind { node, height: *height, own });
        }
        Ok(())
    }
}

/// Checks that the change is valid for the known validators and that this node can sign it.
/// Returns the changed validators.
pub(crate) fn check_valid(
    change_proposal: &ChangeProposal,
    view: &View,
    keys: &Keys,
) -> Result<ValidatorSet, Objection> {
    let base = &view.mark.next_validators;
    let changed = base.change(&view.genesis.key_chain(), change_proposal.changes())?;
    usable_keys::check_change(base, &changed)?;
    let known = base.get(view.node.number()).ok_or(Objection::NotValidator(view.node))?;
    keys.of(&known.key).map(|_| changed).ok_or_else(|| own_key::missing(view).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{first_of_four, key, keys};

    fn proposal(change: ValidatorChange) -> ChangeProposal {
        ChangeProposal::new(vec![change], Vec::new()).unwrap()
    }

    #[test]
    fn new_validator_must_have_reported_recently_and_be_nearly_caught_up() {
        let mut view = first_of_four();
        view.mark.height = JOIN_LAG_MAX + 1;
        let add = proposal(ValidatorChange::add(&view.genesis.key_chain(), 5, 1, &key(5)).unwrap());
        let (keys, mut preconditions) = (keys(&view), Preconditions::default());
        assert!(preconditions.check(&add, (Some(0), true), &view, &keys).is_err());
        for (height, age, is_met) in
            [(0, Duration::ZERO, false), (1, Duration::ZERO, true), (1, STATUS_AGE_MAX, false)]
        {
            preconditions.record_follower(NodeId::new(5), height, &view);
            view.now += age;
            for node in [2, 3] {
                preconditions.roll_call.record(NodeId::new(node), view.mark.height, &view);
            }
            let checked = preconditions.check(&add, (Some(0), true), &view, &keys);
            assert_eq!(checked.is_ok(), is_met, "{checked:?}");
        }
    }

    #[test]
    fn only_up_to_date_node_refuses_invalid_change() {
        let (view, unknown) = (first_of_four(), proposal(ValidatorChange::Remove { node: 9 }));
        let check =
            |lag| Preconditions::default().check(&unknown, (lag, true), &view, &keys(&view));
        assert!(matches!(check(Some(0)), Err(Blocker::Permanent(_))));
        assert!(matches!(check(Some(1)), Err(Blocker::Temporary(_))));
        assert!(matches!(check(None), Err(Blocker::Temporary(_))));
    }
}
