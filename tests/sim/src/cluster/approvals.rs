//! Simulated operators that change the validator set during the fault phase.
//!
//! ```text
//!   one change proposal, sometimes two
//!     ---> each operator approves at its own node, and again after a restart
//!     ---> decided at height h, effective at h + 2
//! ```
//!
//! Operators pursue one change at a time, or two competing ones. They never propose a validator set
//! that cannot tolerate the run's Byzantine nodes, and its lost and corrupted disks.

use quorate_certificate::{ChangeProposal, NewKey, Scheme, ValidatorChange, ValidatorSet};
use quorate_driver_api::Admin;
use quorate_replicator::{AdminError, MemberChange, NodeId};

use super::Cluster;
use super::change_proposals::PendingChange;
use super::quorum::votes::Votes;
use super::swarm::MS;
use crate::violation::{Checked, violation};

/// The maximum size to which operators grow the validator set.
const VALIDATORS_MAX: usize = 7;

/// The maximum voting power of one validator.
const POWER_MAX: u64 = 3;

/// How long operators pursue a change, in multiples of `Swarm::timeout`.
const PURSUIT_TIMEOUTS: u32 = 12;

impl Cluster<'_> {
    /// Updates the pending change proposals, and has operators approve them at their nodes.
    pub(super) fn approve(&mut self) -> Checked {
        let Some(base) = self.votes.as_ref().and_then(Votes::base).cloned() else { return Ok(()) };
        let now = self.now;
        let pending = &mut self.change_proposals.pending;
        let epoch = pending.first().map(|pending| pending.epoch);
        // Keep unused keys while a call is pending: the new validators may still decide its change.
        if epoch.is_some_and(|epoch| epoch != base.epoch())
            && self.change_proposals.calls.is_empty()
            && let Some(votes) = &self.votes
        {
            votes.keyring().forget_unused(&base);
        }
        pending.retain(|pending| pending.epoch == base.epoch() && now < pending.until);
        let is_contested = self.rng.u8(..8) == 0 && self.change_proposals.pending.len() == 1;
        if self.change_proposals.pending.is_empty() || is_contested {
            self.propose_change(&base)?;
        }
        for validator in base.validators() {
            if self.rng.u8(..3) > 0 {
                self.ask_for_approval(NodeId::new(validator.node))?;
            }
        }
        // Occasionally the operator of a node that is not a validator approves, too.
        let anybody = self.rng.usize(..self.machines.len());
        if self.rng.u8(..8) == 0 {
            self.ask_for_approval(self.machines[anybody].id)
        } else {
            Ok(())
        }
    }

    /// Sends a node its operator's approval of a pending change.
    fn ask_for_approval(&mut self, node: NodeId) -> Checked {
        let count = self.change_proposals.pending.len();
        let pending = self.change_proposals.pending.get(self.rng.usize(..count.max(1)));
        let Some(change_proposal) = pending.map(|pending| pending.change_proposal.clone()) else {
            return Ok(());
        };
        let is_asked =
            |(at, known): &(NodeId, ChangeProposal)| *at == node && *known == change_proposal;
        let Some(machine_index) = self.index_of(node) else { return Ok(()) };
        if !self.machines[machine_index].runs(self.now)
            || self.change_proposals.calls.values().any(is_asked)
        {
            return Ok(());
        }
        if let Some(votes) = &mut self.votes {
            votes.asks(node, &change_proposal);
        }
        let call = self.call();
        self.log_event(|_| format!("the operator of {node} approves: {change_proposal}"));
        let new =
            change_proposal.addresses().iter().map(|(node, at)| (NodeId::new(*node), at.clone()));
        let change = MemberChange::Approve { change: change_proposal.encode(), new: new.collect() };
        self.change_proposals.calls.insert(call, (node, change_proposal));
        let within = self.swarm.timeout * (1 + self.rng.u32(..6));
        let machine = &mut self.machines[machine_index];
        machine.calls.insert(call);
        let incarnation = machine.incarnation;
        self.with(machine_index, incarnation, |node, now| {
            node.admin(Admin::Change(change), now + within, call)
        })
    }

    /// Checks the answer to an approval request.
    pub(super) fn approved(
        &mut self,
        machine_index: usize,
        call: u64,
        answer: &Result<(), AdminError>,
    ) -> Checked {
        let Some((node, change_proposal)) = self.change_proposals.calls.remove(&call) else {
            return Ok(());
        };
        let is_confirmed = answer.is_ok() && !self.is_byzantine(machine_index);
        match &self.votes {
            Some(votes) if is_confirmed && !votes.took_effect(&change_proposal) => violation(
                format!("{node} confirmed a change that never took effect: {change_proposal}"),
            ),
            _ => Ok(()),
        }
    }

    /// Forgets an approval request that will never be answered.
    pub(super) fn approval_lost(&mut self, call: u64) {
        self.change_proposals.calls.remove(&call);
    }

    /// Picks a new change proposal, and prepares the nodes and keys for it.
    fn propose_change(&mut self, base: &ValidatorSet) -> Checked {
        let Some(change_proposal) = self.next_change_proposal(base)? else { return Ok(()) };
        let corrupted = self.machines.iter().filter(|machine| machine.is_damaged());
        let corrupted = corrupted.map(|machine| machine.id).collect();
        if !self.votes.as_mut().is_some_and(|it| it.may_propose(&change_proposal, &corrupted)) {
            return Ok(());
        }
        self.log_event(|_| format!("operators propose: {change_proposal}"));
        let until = self.now + self.swarm.timeout * PURSUIT_TIMEOUTS;
        self.change_proposals.pending.push(PendingChange {
            change_proposal,
            epoch: base.epoch(),
            until,
        });
        Ok(())
    }

    fn next_change_proposal(&mut self, base: &ValidatorSet) -> Checked<Option<ChangeProposal>> {
        let known: Vec<_> = base.validators().iter().map(|known| known.node).collect();
        let any = known[self.rng.usize(..known.len())];
        let is_few = known.len() < VALIDATORS_MAX;
        let change = match self.rng.u8(..12) {
            0..4 if is_few => return self.add(base),
            4..6 if known.len() > 1 => Some(ValidatorChange::Remove { node: any }),
            6..8 => {
                let power = self.rng.u64(1..=POWER_MAX);
                Some(ValidatorChange::Power { node: any, power })
            }
            8..11 => self.rekey(base, any, base.scheme())?.map(ValidatorChange::RotateKey),
            11 if self.votes.as_ref().is_some_and(Votes::changes_schemes) => self.rescheme(base)?,
            _ => None,
        };
        Ok(change.and_then(|change| ChangeProposal::new(vec![change], Vec::new()).ok()))
    }

    /// Returns a proposal to add a spare node as a validator, starting the node if necessary.
    fn add(&mut self, base: &ValidatorSet) -> Checked<Option<ChangeProposal>> {
        let Some(votes) = &self.votes else { return Ok(None) };
        let twins = votes.twins();
        let comes = |node: &NodeId| base.get(node.number()).is_none() && !twins.contains(node);
        let spare: Vec<_> = votes.nodes().iter().copied().filter(comes).collect();
        let Some(node) = spare.get(self.rng.usize(..spare.len().max(1))).copied() else {
            return Ok(None);
        };
        let Some(machine_index) = self.index_of(node) else { return Ok(None) };
        let Some(votes) = &self.votes else { return Ok(None) };
        let (key_chain, keyring) = (votes.genesis().key_chain(), votes.keyring());
        let begins = self.machines[machine_index].incarnation == 0;
        if !begins && !self.has_followed(machine_index) {
            return Ok(None);
        }
        let Some((key, is_changed)) = keyring.fresh(node, base.scheme()) else { return Ok(None) };
        if begins || is_changed || self.rng.bool() {
            // A former validator keeps its disk. Restart it, because keys are read at startup.
            self.kill(machine_index, None)?;
            self.machines[machine_index].founders = self.view().0;
            if begins {
                self.machines[machine_index].replace_disk(&mut self.rng);
            }
            self.start(machine_index)?;
        }
        let power = if self.rng.u8(..4) == 0 { 2 } else { 1 };
        let change = ValidatorChange::add(&key_chain, node.number(), power, &key);
        let change = change.expect("signing succeeds");
        Ok(ChangeProposal::new(vec![change], vec![(node.number(), node.to_string())]).ok())
    }

    /// Returns whether a node has durably decided a height under the current validator set. Until
    /// then it may still have to sign with an older key, also after a power cut.
    fn has_followed(&self, machine_index: usize) -> bool {
        let active_from = self.votes.as_ref().map(|votes| votes.validators().changed() + 2);
        let decided = self.machines[machine_index].node.as_ref().map(|node| node.copies.decided());
        decided.is_some() && decided >= active_from
    }

    /// Gives a validator its next key, and restarts it with both keys.
    fn rekey(&mut self, base: &ValidatorSet, node: u64, scheme: Scheme) -> Checked<Option<NewKey>> {
        let Some(votes) = &self.votes else { return Ok(None) };
        let id = NodeId::new(node);
        let machine_indexes: Vec<_> = (0..self.machines.len())
            .filter(|machine_index| self.machines[*machine_index].id == id)
            .collect();
        let has_followed =
            machine_indexes.iter().all(|machine_index| self.has_followed(*machine_index));
        let keys = votes.keyring().next(id, base, scheme, has_followed);
        let Some((old, new)) = keys else { return Ok(None) };
        let new = NewKey::new(&votes.genesis().key_chain(), node, &old, &new);
        for machine_index in machine_indexes {
            if self.machines[machine_index].is_up() {
                self.kill(machine_index, None)?;
                self.restart_after(machine_index, MS * 5, self.swarm.timeout / 2);
            }
        }
        Ok(Some(new.expect("signing succeeds")))
    }

    /// Returns a change that moves all validators to another signature scheme.
    fn rescheme(&mut self, base: &ValidatorSet) -> Checked<Option<ValidatorChange>> {
        let others = [Scheme::Ed25519, Scheme::MlDsa65, Scheme::Hybrid];
        let others: Vec<_> = others.into_iter().filter(|other| *other != base.scheme()).collect();
        let scheme = others[self.rng.usize(..others.len())];
        let mut keys = Vec::new();
        for validator in base.validators() {
            match self.rekey(base, validator.node, scheme)? {
                Some(key) => keys.push(key),
                None => return Ok(None),
            }
        }
        Ok(Some(ValidatorChange::Scheme { scheme, keys }))
    }
}
