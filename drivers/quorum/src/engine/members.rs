//! Validator changes. Each operator approves a change proposal at its own node, and the change is
//! proposed as a batch once a quorum has approved it.
//!
//! ```text
//!   admin request ---> signed approval ---> all other validators
//!                        '--- quorum of approvals ---> decided at h ---> takes effect at h + 2
//! ```
//!
//! A node approves a new validator only once that validator is reachable and nearly caught up. The
//! new validators and those that currently vote must together form a quorum of the changed set. A
//! lagging node also waits until it knows the current validators.
//!
//! Approvals are valid for one epoch and kept only in memory, so lost approvals must be requested
//! again. A restarted node forgets its own approvals, but peers count them until newer approvals
//! from that node evict them. Validators do not vote for a change that lacks a quorum of approvals,
//! or while another decided change has yet to take effect.

mod approvals;
mod list;
mod preconditions;
mod roll_call;

use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::{ChangeProposal, Signature};
use quorate_driver_api::{Admin, Body, Now, Output};
use quorate_replicator::support::Backoff;
use quorate_replicator::{AdminError, MemberChange, NodeId};

use self::approvals::Approvals;
pub(super) use self::list::list;
#[cfg(test)]
pub(super) use self::preconditions::check_valid;
use self::preconditions::{Blocker, Objection, Preconditions};
use self::roll_call::RollCall;
use super::timers::APPROVE;
use super::view::View;
use super::wakeup::Wakeup;
use super::{own_key, send};
use crate::inspection::Inspection;
use crate::keys::Keys;
use crate::message;

/// The intervals at which this node sends its approvals again.
const REBROADCASTS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// How long an admin request may wait for this node to catch up, or for a new validator to appear
/// and catch up.
const APPROVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason reported for an admin request that is approved locally but still pending.
const APPROVED: &str = "this node has approved the change, and is waiting for a quorum of \
     approvals and for the change to take effect";

/// Maximum pending admin requests. Operators issue them, so there are few.
const REQUESTS_MAX: usize = 64;

/// The validator changes that are not decided yet, and the admin requests that wait for changes.
#[derive(Debug, Default)]
pub(super) struct MemberChanges {
    approvals: Approvals,
    preconditions: Preconditions,
    requests: Vec<AdminRequest>,
    /// The number of broadcasts since the last news.
    broadcasts: u32,
}

#[derive(Debug)]
struct AdminRequest {
    ticket: u64,
    change_proposal: Arc<ChangeProposal>,
    /// Deadline for the preconditions of approval; `None` once this node has approved.
    waits_until: Option<Now>,
}

impl MemberChanges {
    /// Returns an undecided change proposal that `node` has approved.
    pub(super) fn approved_by(&self, node: NodeId) -> Option<&ChangeProposal> {
        self.approvals.approved_by(node)
    }

    /// Returns whether a change has a quorum of approvals and may be decided now.
    pub(super) fn has_approved(&self, view: &View) -> bool {
        self.approvals.ready(view).is_some()
    }

    /// Returns such a change as a batch.
    pub(super) fn approved_body(&self, view: &View) -> Option<Body> {
        self.approvals.ready(view).map(|open| open.body())
    }

    /// Drops all approvals, because a decided change has ended their epoch.
    pub(super) fn start_epoch(&mut self, out: &mut Output) {
        self.approvals = Approvals::default();
        out.timers.push((APPROVE, None));
    }

    /// Stops tracking a non-validator.
    pub(super) fn forget_peer(&mut self, node: NodeId) {
        self.preconditions.forget(node);
    }
}

/// [`MemberChanges`] together with everything that it borrows to handle one input.
pub(super) struct ChangeHandler<'a> {
    pub(super) state: &'a mut MemberChanges,
    pub(super) view: &'a View,
    pub(super) keys: &'a Keys,
    pub(super) inspection: &'a Inspection,
    /// By how many heights this node lags; `None` if that is unknown.
    pub(super) lag: Option<u64>,
    /// Whether this node votes.
    pub(super) votes: bool,
    pub(super) wakeup: &'a mut Wakeup,
    pub(super) out: &'a mut Output,
}

impl ChangeHandler<'_> {
    /// Handles an admin request.
    pub(super) fn on_admin(&mut self, ticket: u64, admin: &Admin) {
        let reason = match admin {
            Admin::Change(MemberChange::Approve { change, .. }) => {
                match ChangeProposal::decode(change) {
                    Ok(change_proposal) => return self.queue_request(ticket, change_proposal),
                    Err(error) => error.to_string(),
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
        self.refuse(ticket, reason);
    }

    /// Records the height reported by a non-validator, which a pending change may add.
    pub(super) fn on_follower_status(&mut self, node: NodeId, height: u64) {
        self.state.preconditions.record_follower(node, height, self.view);
        self.poll_requests();
    }

    /// Records that a validator votes, and is at this height.
    pub(super) fn on_roll_call(&mut self, node: NodeId, height: u64) {
        self.state.preconditions.roll_call.record(node, height, self.view);
        self.poll_requests();
    }

    /// Handles a change proposal and its approvals, received from a validator.
    pub(super) fn on_approvals(
        &mut self,
        from: NodeId,
        epoch: u64,
        change_proposal: &[u8],
        mut approvals: Vec<(u64, Signature)>,
    ) {
        let view = self.view;
        let base = &view.mark.next_validators;
        if epoch != base.epoch() || view.mark.is_changing() {
            return;
        }
        let Ok(change_proposal) = ChangeProposal::decode(change_proposal).map(Arc::new) else {
            return;
        };
        if !self.inspection.approves(base, &change_proposal, &approvals) {
            return;
        }
        // Ignore this node's approvals from before a restart: its operator may have reconsidered.
        approvals.retain(|(node, _)| *node != view.node.number());
        let had_approved = self.state.has_approved(view);
        self.state.approvals.add(from, &change_proposal, approvals);
        if !had_approved && self.state.has_approved(view) {
            self.state.broadcasts = 0;
            self.broadcast();
        }
    }

    /// Rebroadcasts open change proposals and retries pending admin requests.
    pub(super) fn on_timer(&mut self) {
        self.broadcast();
        self.poll_requests();
    }

    /// Completes, retries or refuses each admin request after a change is decided or takes effect.
    pub(super) fn on_members_changed(&mut self) {
        let view = self.view;
        for request in std::mem::take(&mut self.state.requests) {
            if request.change_proposal.is_done(view.validators()) {
                self.out.admin.push((request.ticket, Ok(())));
            } else if request.change_proposal.is_done(&view.mark.next_validators) {
                self.state.requests.push(request);
            } else if request.waits_until.is_some() {
                // The other change may predate this request, so evaluate the request again. A node
                // never signs a request twice, because the other change may have withdrawn it.
                self.out.timers.push((APPROVE, Some(REBROADCASTS.after(0))));
                self.state.requests.push(request);
            } else {
                let reason = "another change was decided first; check the members, and approve \
                     this change again if it is still needed";
                self.refuse(request.ticket, reason.into());
            }
        }
    }

    /// Queues a request to approve a change. The request completes when the change takes effect.
    fn queue_request(&mut self, ticket: u64, change_proposal: ChangeProposal) {
        if change_proposal.is_done(self.view.validators()) {
            return self.out.admin.push((ticket, Ok(())));
        }
        if self.state.requests.len() >= REQUESTS_MAX {
            // The oldest caller has probably timed out. Any approval it gave remains valid.
            let AdminRequest { ticket, .. } = self.state.requests.remove(0);
            let reason =
                "the change is still waiting for approvals, and newer admin requests have \
                 displaced this request"
                    .into();
            self.out.admin.push((ticket, Err(AdminError::Unfinished { reason })));
        }
        // A validator may have failed since the last request.
        self.state.preconditions.roll_call = RollCall::default();
        self.state.requests.push(AdminRequest {
            ticket,
            change_proposal: Arc::new(change_proposal),
            waits_until: Some(self.view.now + APPROVE_TIMEOUT),
        });
        self.poll_requests();
    }

    /// Approves the pending admin requests whose preconditions are met.
    fn poll_requests(&mut self) {
        let mut is_any_blocked = false;
        for mut request in std::mem::take(&mut self.state.requests) {
            let Some(until) = request.waits_until else {
                self.state.requests.push(request);
                continue;
            };
            match self.approve(&request.change_proposal) {
                Ok(()) => {
                    request.waits_until = None;
                    self.out.delays.push((request.ticket, APPROVED.into()));
                    self.state.requests.push(request);
                }
                Err(Blocker::Temporary(reason)) if self.view.now < until => {
                    is_any_blocked = true;
                    self.out.delays.push((request.ticket, reason.to_string()));
                    self.state.requests.push(request);
                }
                Err(blocker) => self.refuse(request.ticket, blocker.to_string()),
            }
        }
        if is_any_blocked {
            self.state.broadcasts = 0;
            self.out.timers.push((APPROVE, Some(REBROADCASTS.after(0))));
        }
    }

    /// Signs an approval and broadcasts it, unless the change is already decided.
    fn approve(&mut self, change_proposal: &Arc<ChangeProposal>) -> Result<(), Blocker> {
        let view = self.view;
        let (base, node) = (&view.mark.next_validators, view.node.number());
        if change_proposal.is_done(base) {
            return Ok(());
        }
        self.state.preconditions.roll_call.ask(view, self.out);
        self.state.preconditions.check(change_proposal, (self.lag, self.votes), view, self.keys)?;
        let key = own_key::find(base, view, self.keys);
        let key = key.ok_or_else(|| Objection::OwnKey(own_key::missing(view)))?;
        let approval = change_proposal.approve(&view.chain, base.epoch(), node, key);
        let approval = approval.map_err(Objection::Signing)?;
        self.state.approvals.add(view.node, change_proposal, vec![(node, approval)]);
        self.state.broadcasts = 0;
        self.broadcast();
        Ok(())
    }

    /// Broadcasts the open change proposals, and wakes the validators if one is ready to decide.
    fn broadcast(&mut self) {
        let view = self.view;
        if self.state.approvals.is_empty() {
            return;
        }
        let epoch = view.mark.next_validators.epoch();
        for open in self.state.approvals.open() {
            let message =
                message::approvals(&view.chain, epoch, &open.change_proposal, &open.approvals);
            send::large(view.others(), message, self.out);
        }
        self.out.timers.push((APPROVE, Some(REBROADCASTS.after(self.state.broadcasts))));
        self.state.broadcasts = self.state.broadcasts.saturating_add(1);
        if self.state.has_approved(view) {
            self.wakeup.wake_all(view, self.out);
        }
    }

    fn refuse(&mut self, ticket: u64, reason: String) {
        self.out.admin.push((ticket, Err(AdminError::Refused { reason })));
    }
}
