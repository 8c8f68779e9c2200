//! Validator changes. Each operator approves a change proposal at its own node, and the change is
//! proposed as a batch once a quorum has approved it.
//!
//! ```text
//!   admin request ---> signed approval ---> all other validators
//!                        '--- quorum of approvals ---> decided at h ---> takes effect at h + 2
//! ```
//!
//! A node approves a new validator only once that validator is reachable and nearly caught up. If
//! all validators are needed, one that never starts would halt the group. A lagging node also waits
//! until it knows the current validators.
//!
//! Approvals are valid for one epoch and kept only in memory, so lost approvals must be requested
//! again. A restarted node forgets its own approvals, but peers count them until newer approvals
//! from that node evict them. Validators do not vote for a change that lacks a quorum of approvals,
//! or while another decided change has yet to take effect.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::{ChangeProposal, MembersBody, Signature, ValidatorChange, ValidatorSet};
use quorate_driver_api::codec::Malformed;
use quorate_driver_api::{Admin, Now, Output, TimerId};
use quorate_replicator::{AdminError, Member, MemberChange, MemberRole, NodeId};
use quorate_storage::Body;

use super::{QuorumEngine, usable_keys};
use crate::message;

/// Fires to rebroadcast open change proposals.
pub(super) const APPROVE: TimerId = TimerId(super::FIRST_ENGINE_TIMER + 4);

/// Initial rebroadcast interval, which doubles each time.
const REBROADCAST_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum rebroadcast interval.
const REBROADCAST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// How long an admin request may wait for this node to catch up, or for a new validator to appear
/// and catch up.
const APPROVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum age of a new validator's last status. Non-validators send one every second.
const STATUS_AGE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of heights by which a new validator may lag.
const JOIN_LAG_MAX: u64 = 256;

/// The reason reported for an admin request that is approved locally but still pending.
const APPROVED: &str = "this node has approved the change, and is waiting for a quorum of \
     approvals and for the change to take effect";

/// Maximum open approvals per validator; the newest are kept. An operator normally has just one.
const APPROVALS_PER_VALIDATOR: usize = 4;

/// Maximum pending admin requests. Operators issue them, so there are few.
const REQUESTS_MAX: usize = 64;

type Digest = [u8; 32];

/// The open change proposals and their approvals in the current epoch.
#[derive(Debug, Default)]
pub(super) struct ChangeProposals {
    open: BTreeMap<Digest, Open>,
    /// The proposals that each validator approves, oldest first.
    approved: BTreeMap<u64, VecDeque<Digest>>,
    requests: Vec<AdminRequest>,
    rebroadcast_interval: Duration,
    /// The time and height of the last status from each non-validator.
    followers: BTreeMap<NodeId, (Now, u64)>,
}

#[derive(Debug)]
struct Open {
    change_proposal: Arc<ChangeProposal>,
    approvals: BTreeMap<u64, Signature>,
}

#[derive(Debug)]
struct AdminRequest {
    ticket: u64,
    change_proposal: Arc<ChangeProposal>,
    /// Deadline for the preconditions of approval; `None` once this node has approved.
    waits_until: Option<Now>,
}

impl ChangeProposals {
    fn is_approved_by(&self, node: u64, change_proposal: &Digest) -> bool {
        self.approved.get(&node).is_some_and(|approved| approved.contains(change_proposal))
    }

    /// Makes room for another approval by `node`, evicting its oldest one if necessary.
    fn make_room_for(&mut self, node: u64) {
        let approved = self.approved.entry(node).or_default();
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

    /// Stops tracking a non-validator.
    pub(super) fn forget(&mut self, follower: NodeId) {
        self.followers.remove(&follower);
    }
}

/// The reason why this node cannot approve a change proposal.
enum ApprovalBlocker {
    /// The reason is permanent.
    Refused(String),
    /// The reason is temporary.
    Waits(String),
}

fn refused(reason: impl Into<String>) -> AdminError {
    AdminError::Refused { reason: reason.into() }
}

impl QuorumEngine {
    /// Handles an admin request.
    pub(super) fn on_admin(&mut self, ticket: u64, admin: &Admin, out: &mut Output) {
        let answer = match admin {
            Admin::Change(MemberChange::Approve { change, .. }) => {
                match self.approve(ticket, change, out) {
                    Ok(()) => return,
                    Err(reason) => reason,
                }
            }
            Admin::Change(_) => {
                "a validator change needs approval from the operators of a quorum, each at their \
                 own node; create the change with `quorate validator`, then run `quorate member \
                 approve` to approve it at all nodes in client.toml"
                    .into()
            }
            Admin::Transfer(_) | Admin::StepDown | Admin::Campaign => {
                "the quorum driver has no leader: the proposer changes when it fails, and every \
                 `rotate_every` heights as set in the genesis"
                    .into()
            }
        };
        out.admin.push((ticket, Err(refused(answer))));
    }

    /// Queues a request to approve a change. The request completes when the change takes effect.
    fn approve(&mut self, ticket: u64, change: &[u8], out: &mut Output) -> Result<(), String> {
        let change_proposal =
            Arc::new(ChangeProposal::decode(change).map_err(|error| error.to_string())?);
        if change_proposal.is_done(self.validators()) {
            out.admin.push((ticket, Ok(())));
            return Ok(());
        }
        if self.change_proposals.requests.len() >= REQUESTS_MAX {
            // The oldest caller has probably given up. Any approval it gave remains valid.
            let AdminRequest { ticket, .. } = self.change_proposals.requests.remove(0);
            let reason =
                "the change is still waiting for approvals, and newer admin requests have \
                 displaced this request"
                    .into();
            out.admin.push((ticket, Err(AdminError::Unfinished { reason })));
        }
        let waits_until = Some(self.now + APPROVE_TIMEOUT);
        self.change_proposals.requests.push(AdminRequest { ticket, change_proposal, waits_until });
        self.poll_requests(out);
        Ok(())
    }

    /// Returns the reason why this node cannot approve `change_proposal` now, if any.
    fn blocker(&self, change_proposal: &ChangeProposal) -> Option<ApprovalBlocker> {
        let Some(lag) = self.lag() else {
            let reason = "this node does not know the heights of its peers yet";
            return Some(ApprovalBlocker::Waits(reason.into()));
        };
        if let Err(problem) = self.may_approve(change_proposal) {
            let height = self.mark.height;
            return Some(match lag {
                0 => ApprovalBlocker::Refused(problem),
                lag => ApprovalBlocker::Waits(format!(
                    "this node is at height {height} of {}, so its validator set may be out of \
                     date: {problem}",
                    height + lag
                )),
            });
        }
        if self.mark.is_changing() {
            let reason = "another change is decided but has not taken effect yet";
            return Some(ApprovalBlocker::Waits(reason.into()));
        }
        self.awaited(change_proposal).map(ApprovalBlocker::Waits)
    }

    /// Returns by how many heights this node lags, or `None` until a quorum has reported.
    ///
    /// Unreachable validators do not count: they may have been replaced at heights that this node
    /// lacks.
    pub(super) fn lag(&self) -> Option<u64> {
        let height = |node| match node == self.node.number() {
            true => Some(self.mark.height),
            false => {
                let peer = self.peers.get(&NodeId::new(node)).filter(|peer| peer.is_alive);
                peer.and_then(|peer| peer.height)
            }
        };
        let validators = self.validators();
        let all = validators.validators().iter();
        let report = all.filter_map(|known| Some((height(known.node)?, known)));
        let power = report.clone().map(|(_, known)| known.power).sum();
        let latest = self.highest_honest(report.map(|(height, known)| (height, known.node)));
        latest
            .filter(|_| validators.is_quorum(power, self.fault_model))
            .map(|latest| latest.saturating_sub(self.mark.height))
    }

    /// Checks that the change is valid for the known validators and that this node can sign it.
    pub(super) fn may_approve(&self, change_proposal: &ChangeProposal) -> Result<(), String> {
        let base = &self.mark.next_validators;
        let changed = base.change(&self.genesis.key_chain(), change_proposal.changes());
        usable_keys::check_change(base, &changed.map_err(|error| error.to_string())?)?;
        let known = base.get(self.node.number()).ok_or_else(|| {
            format!("{} is not a validator: only validators can approve a change", self.node)
        })?;
        self.keys.of(&known.key).map(drop).ok_or_else(|| self.lacks_key())
    }

    /// Records the height reported by a non-validator.
    pub(super) fn on_follower_status(&mut self, node: NodeId, height: u64, out: &mut Output) {
        self.change_proposals.followers.insert(node, (self.now, height));
        self.poll_requests(out);
    }

    /// Describes the first node added by `change_proposal` that is unreachable or not caught up.
    fn awaited(&self, change_proposal: &ChangeProposal) -> Option<String> {
        let mut added = change_proposal.changes().iter().filter_map(|change| match change {
            ValidatorChange::Add { validator, .. } => Some(NodeId::new(validator.node)),
            _ => None,
        });
        added.find_map(|node| match self.change_proposals.followers.get(&node) {
            Some((at, height)) if self.now < *at + STATUS_AGE_MAX => {
                (height.saturating_add(JOIN_LAG_MAX) < self.mark.height).then(|| {
                    format!(
                        "{node} is at height {height} of {} and must catch up first",
                        self.mark.height
                    )
                })
            }
            _ => Some(format!(
                "no contact with the joining node {node}: start it, and check its address \
                 and its logs"
            )),
        })
    }

    /// Approves the pending admin requests whose preconditions are met.
    fn poll_requests(&mut self, out: &mut Output) {
        let mut waits = false;
        for mut request in std::mem::take(&mut self.change_proposals.requests) {
            let Some(until) = request.waits_until else {
                self.change_proposals.requests.push(request);
                continue;
            };
            let is_decided = request.change_proposal.is_done(&self.mark.next_validators);
            let blocker = if is_decided { None } else { self.blocker(&request.change_proposal) };
            let approved = match blocker {
                Some(ApprovalBlocker::Waits(reason)) if self.now < until => {
                    waits = true;
                    out.delays.push((request.ticket, reason));
                    self.change_proposals.requests.push(request);
                    continue;
                }
                Some(ApprovalBlocker::Waits(reason) | ApprovalBlocker::Refused(reason)) => {
                    Err(reason)
                }
                None if is_decided => Ok(()),
                None => self.sign(&request.change_proposal, out),
            };
            match approved {
                Ok(()) => {
                    request.waits_until = None;
                    out.delays.push((request.ticket, APPROVED.into()));
                    self.change_proposals.requests.push(request);
                }
                Err(problem) => out.admin.push((request.ticket, Err(refused(problem)))),
            }
        }
        if waits {
            self.change_proposals.rebroadcast_interval = REBROADCAST_INTERVAL;
            out.timers.push((APPROVE, Some(REBROADCAST_INTERVAL)));
        }
    }

    /// Signs an approval and broadcasts it.
    fn sign(
        &mut self,
        change_proposal: &Arc<ChangeProposal>,
        out: &mut Output,
    ) -> Result<(), String> {
        let (base, node) = (&self.mark.next_validators, self.node.number());
        let key = base.get(node).and_then(|known| self.keys.of(&known.key));
        let key = key.ok_or_else(|| self.lacks_key())?;
        let approval = change_proposal.approve(&self.chain, base.epoch(), node, key);
        let approval = approval.map_err(|error| error.to_string())?;
        self.add_approvals(self.node, change_proposal, vec![(node, approval)]);
        self.change_proposals.rebroadcast_interval = REBROADCAST_INTERVAL;
        self.broadcast_changes(out);
        Ok(())
    }

    /// Stores verified approvals received from `from`. Only the approver knows which of its
    /// approvals is the newest, so a relayed approval never evicts another.
    fn add_approvals(
        &mut self,
        from: NodeId,
        change_proposal: &Arc<ChangeProposal>,
        approvals: Vec<(u64, Signature)>,
    ) {
        let digest = change_proposal.digest();
        for (node, approval) in approvals {
            if self.change_proposals.is_approved_by(node, &digest) {
                continue;
            }
            if node == from.number() {
                self.change_proposals.make_room_for(node);
            }
            let approved = self.change_proposals.approved.entry(node).or_default();
            if approved.len() < APPROVALS_PER_VALIDATOR {
                approved.push_back(digest);
                let new = || Open {
                    change_proposal: Arc::clone(change_proposal),
                    approvals: BTreeMap::new(),
                };
                let open = self.change_proposals.open.entry(digest).or_insert_with(new);
                open.approvals.insert(node, approval);
            }
        }
    }

    /// Handles a change proposal and its approvals, received from a validator.
    pub(super) fn on_approvals(
        &mut self,
        from: NodeId,
        (epoch, change_proposal): (u64, &[u8]),
        mut approvals: Vec<(u64, Signature)>,
        out: &mut Output,
    ) {
        let base = &self.mark.next_validators;
        if epoch != base.epoch() || self.mark.is_changing() {
            return;
        }
        let Ok(change_proposal) = ChangeProposal::decode(change_proposal).map(Arc::new) else {
            return;
        };
        if !self.inspection.approves(base, &change_proposal, &approvals) {
            return;
        }
        // Ignore this node's approvals from before a restart: its operator may have reconsidered.
        approvals.retain(|(node, _)| *node != self.node.number());
        let had = self.has_ready();
        self.add_approvals(from, &change_proposal, approvals);
        if !had && self.has_ready() {
            self.change_proposals.rebroadcast_interval = REBROADCAST_INTERVAL;
            self.broadcast_changes(out);
        }
    }

    /// Rebroadcasts open change proposals and retries pending admin requests.
    pub(super) fn poll_changes(&mut self, out: &mut Output) {
        self.broadcast_changes(out);
        self.poll_requests(out);
    }

    /// Broadcasts the open change proposals, and wakes the validators if one is ready to decide.
    fn broadcast_changes(&mut self, out: &mut Output) {
        let epoch = self.mark.next_validators.epoch();
        for Open { change_proposal, approvals } in self.change_proposals.open.values() {
            let report = message::approvals(&self.chain, epoch, change_proposal, approvals);
            self.answer(self.others(), report, out);
        }
        if self.change_proposals.open.is_empty() {
            return;
        }
        out.timers.push((APPROVE, Some(self.change_proposals.rebroadcast_interval)));
        self.change_proposals.rebroadcast_interval =
            (self.change_proposals.rebroadcast_interval * 2).min(REBROADCAST_INTERVAL_MAX);
        if self.has_ready() {
            self.wake(out);
        }
    }

    /// Returns an undecided change proposal that `node` has approved.
    pub(super) fn approved_by(&self, node: NodeId) -> Option<&ChangeProposal> {
        let mut open = self.change_proposals.open.values();
        let open = open.find(|open| open.approvals.contains_key(&node.number()))?;
        Some(&open.change_proposal)
    }

    /// Returns whether a change proposal is ready to decide.
    pub(super) fn has_ready(&self) -> bool {
        self.ready().is_some()
    }

    /// Returns a change proposal that has a quorum of approvals and may be decided now.
    fn ready(&self) -> Option<&Open> {
        let validators = &self.mark.next_validators;
        let power = |node: &u64| validators.get(*node).map_or(0, |known| known.power);
        let mut open = self.change_proposals.open.values().filter(|_| !self.mark.is_changing());
        open.find(|open| {
            validators.is_quorum(open.approvals.keys().map(power).sum(), self.fault_model)
        })
    }

    /// Proposes an approved change if this node is the proposer and has not yet proposed a batch.
    pub(super) fn propose_change(&mut self, out: &mut Output) {
        if self.own.is_some() || !self.may_propose() {
            return;
        }
        let Some(Open { change_proposal, approvals }) = self.ready() else { return };
        let approvals: Vec<_> = approvals.iter().map(|(node, it)| (*node, it.clone())).collect();
        let body = change_proposal.body(&approvals).encode();
        // If the core wants no value now, the change is proposed at a later height.
        let _ = self.propose_body(Body::Members(body.into()), out);
    }

    /// Returns whether this node may vote for the change in `body`.
    pub(super) fn may_change(&self, body: &[u8]) -> bool {
        let validators = &self.mark.next_validators;
        !self.mark.is_changing()
            && ChangeProposal::decide(
                (&self.chain, &self.genesis.key_chain()),
                self.fault_model,
                validators,
                body,
            )
            .is_ok()
    }

    /// Returns the new validator set if the decided `body` is a validator change.
    pub(super) fn changed_by(&self, body: &Body) -> Result<Option<ValidatorSet>, String> {
        let Body::Members(bytes) = body else { return Ok(None) };
        let body = MembersBody::decode(bytes).map_err(|error| error.to_string())?;
        let changed = self.mark.next_validators.change(&self.genesis.key_chain(), &body.changes);
        changed.map(Some).map_err(|error| error.to_string())
    }

    /// Updates the engine after a change is decided or takes effect. `before` is the previous epoch
    /// of `next_validators`.
    pub(super) fn members_changed(&mut self, before: u64, out: &mut Output) {
        if self.mark.next_validators.epoch() != before {
            self.learn_terms();
            self.change_proposals.open.clear();
            self.change_proposals.approved.clear();
            out.timers.push((APPROVE, None));
        }
        if let Some(known) = self.validators().get(self.node.number()) {
            let key = known.key.clone();
            self.keys.sign_as(&key);
        }
        self.run_handshake(out);
        self.report_members(out);
        let lags = self.lag().is_none_or(|lag| lag > 0);
        for mut request in std::mem::take(&mut self.change_proposals.requests) {
            if request.change_proposal.is_done(self.validators()) {
                out.admin.push((request.ticket, Ok(())));
            } else if request.change_proposal.is_done(&self.mark.next_validators) {
                self.change_proposals.requests.push(request);
            } else if lags || request.waits_until.is_some() {
                // The other change may predate this request, so evaluate the request again.
                request.waits_until.get_or_insert(self.now + APPROVE_TIMEOUT);
                out.timers.push((APPROVE, Some(REBROADCAST_INTERVAL)));
                self.change_proposals.requests.push(request);
            } else {
                let reason = "another change was decided first; check the members, and approve \
                     this change again if it is still needed";
                out.admin.push((request.ticket, Err(refused(reason))));
            }
        }
    }

    /// Reports the nodes that the host must reach: the validators of the next two heights.
    pub(super) fn report_members(&self, out: &mut Output) {
        let is_new = self.mark.height == 0 && self.voting_status.votes_from.is_none();
        if is_new && self.knows(self.node) {
            // This node may have lost its disk, and validators may have joined since the genesis.
            // Keep the configured peers until that is known.
            return;
        }
        let mut addresses: BTreeMap<u64, String> = BTreeMap::new();
        let read: Result<(), Malformed> = self.mark.changes.each(|decided| {
            let change_proposal =
                MembersBody::decode(decided.body).and_then(|body| ChangeProposal::of(&body));
            // Only a change with a valid change proposal carries addresses.
            addresses.extend(
                change_proposal
                    .into_iter()
                    .flat_map(|(change_proposal, _)| change_proposal.addresses().to_vec()),
            );
            Ok(())
        });
        assert!(read.is_ok(), "changes are decoded before they are stored");
        let member = |node: NodeId| Member {
            node,
            role: MemberRole::Voter,
            address: addresses.get(&node.number()).cloned().unwrap_or_default(),
        };
        let members = self.all_validators().into_iter().map(member).collect();
        out.members.push((self.mark.height, members));
    }

    /// Returns the error message for a missing signing key.
    pub(super) fn lacks_key(&self) -> String {
        format!(
            "{} lacks the key registered for it at height {}: set key_file to the old key and \
             next_key_file to the new key, restart, and keep both until this message disappears",
            self.node,
            self.next()
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::testing::Voter;

    /// They may have been replaced at heights that this node lacks. The node would then consider
    /// itself up to date forever.
    #[test]
    fn lag_ignores_unreachable_validators() {
        let mut engine = Voter::new().engine;
        for (are_there, lag) in [(true, Some(0)), (false, None)] {
            for node in engine.others() {
                let peer = engine.peers.entry(node).or_default();
                (peer.height, peer.is_alive) = (Some(engine.mark.height), are_there);
            }
            assert_eq!(engine.lag(), lag);
        }
    }
}
