//! Pending admin requests, and their routing to the engine that can execute them.
//!
//! The leader executes requests that concern the whole group. Other nodes forward such a request to
//! the leader, and resend it when the leader changes or does not reply. The leader detects
//! duplicates by sender and ticket. An approval speaks for one operator at one node, so it is never
//! forwarded.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_driver_api::{Admin, Now};
use quorate_replicator::{AdminError, MemberChange, NodeId};

use crate::calls::completion::{Completion, ResponderId};
use crate::peers::request_tag::RequestTag;
use crate::time::deadline::sooner;

/// The ticket of requests that the core issues itself. Their replies are ignored.
pub(super) const INTERNAL_TICKET: u64 = 0;

/// Maximum number of pending local requests, and of pending forwarded ones. Admin requests are rare
/// and come from people.
const PENDING_MAX: usize = 64;

/// How long to wait for a reply before resending a request.
const RESEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Retry delay when no leader is known or the contacted node is not the leader.
const RETRY_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct AdminRequests {
    next_ticket: u64,
    /// Requests from local callers.
    local: BTreeMap<u64, LocalRequest>,
    /// Requests forwarded by other nodes, keyed by the ticket given to the local engine.
    forwarded: BTreeMap<u64, ForwardedRequest>,
    /// The senders and untagged tickets of the last forwarded requests that have succeeded.
    succeeded: VecDeque<(NodeId, u64)>,
}

#[derive(Debug)]
struct LocalRequest {
    admin: Admin,
    deadline: Now,
    responder: ResponderId,
    /// Where the request was sent. `Some(None)` means the local engine.
    sent_to: Option<Option<NodeId>>,
    /// Whether the request has been sent at least once.
    was_sent: bool,
    retry_at: Now,
    /// Why the request is still pending, as reported by the local engine.
    delay_reason: Option<String>,
}

#[derive(Debug)]
struct ForwardedRequest {
    from: NodeId,
    ticket: u64,
    deadline: Now,
}

/// The next destination of an admin request.
#[derive(Debug)]
pub(super) enum Route {
    /// The local engine.
    Local(u64, Admin),
    /// Another node. Carries the remaining time, and whether this is a retry after a missing or
    /// not-leader reply.
    Remote(NodeId, u64, Duration, Admin, bool),
}

impl AdminRequests {
    /// Creates an empty table. `seed` keeps its tickets distinct from those used before a restart,
    /// which a leader may still remember.
    pub(super) const fn new(seed: u64) -> Self {
        // Skip `INTERNAL_TICKET`, and leave headroom to count up.
        Self {
            next_ticket: RequestTag::strip(seed ^ seed >> 32) / 2 + 1,
            local: BTreeMap::new(),
            forwarded: BTreeMap::new(),
            succeeded: VecDeque::new(),
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.local.is_empty() && self.forwarded.is_empty()
    }

    const fn ticket(&mut self) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        ticket
    }

    /// Adds a local request. Fails if too many are pending.
    pub(super) fn add(
        &mut self,
        admin: Admin,
        deadline: Now,
        responder: ResponderId,
    ) -> Result<(), AdminError> {
        if self.local.len() >= PENDING_MAX {
            let reason = format!(
                "{PENDING_MAX} admin requests are already pending; wait for them to finish"
            );
            return Err(AdminError::Refused { reason });
        }
        let ticket = self.ticket();
        let local = LocalRequest {
            admin,
            deadline,
            responder,
            sent_to: None,
            was_sent: false,
            retry_at: Duration::ZERO,
            delay_reason: None,
        };
        self.local.insert(ticket, local);
        Ok(())
    }

    /// Returns whether a forwarded request has recently succeeded.
    pub(super) fn has_succeeded(&self, from: NodeId, ticket: u64) -> bool {
        self.succeeded.contains(&(from, RequestTag::strip(ticket)))
    }

    /// Returns whether the local engine has a copy of a forwarded request.
    pub(super) fn is_pending(&self, from: NodeId, ticket: u64) -> bool {
        let id = (from, RequestTag::strip(ticket));
        self.forwarded.values().any(|it| (it.from, RequestTag::strip(it.ticket)) == id)
    }

    /// Adds a forwarded request, and returns its local ticket.
    pub(super) fn add_forwarded(
        &mut self,
        from: NodeId,
        ticket: u64,
        deadline: Now,
    ) -> Result<u64, AdminError> {
        if self.forwarded.len() >= PENDING_MAX {
            let reason =
                format!("the leader has {PENDING_MAX} pending admin requests; try again later");
            return Err(AdminError::Refused { reason });
        }
        let local_ticket = self.ticket();
        self.forwarded.insert(local_ticket, ForwardedRequest { from, ticket, deadline });
        Ok(local_ticket)
    }

    /// Returns the requests that are due to be sent or resent.
    pub(super) fn route(&mut self, now: Now, node: NodeId, leader: Option<NodeId>) -> Vec<Route> {
        let mut routes = Vec::new();
        for (ticket, local) in &mut self.local {
            let to = match &local.admin {
                Admin::StepDown | Admin::Campaign | Admin::Change(MemberChange::Approve { .. }) => {
                    Some(None)
                }
                Admin::Transfer(_) | Admin::Change(_) => {
                    leader.map(|leader| Some(leader).filter(|leader| *leader != node))
                }
            };
            let Some(to) = to else {
                local.retry_at = now + RETRY_AFTER;
                continue;
            };
            // The local engine answers every ticket, but a request to another node can be lost.
            let is_due = if local.sent_to == Some(to) {
                to.is_some() && now >= local.retry_at
            } else {
                local.sent_to.is_some() || now >= local.retry_at
            };
            if !is_due {
                continue;
            }
            let is_repeated = std::mem::replace(&mut local.was_sent, true);
            local.sent_to = Some(to);
            local.retry_at = now + RESEND_TIMEOUT;
            let admin = local.admin.clone();
            routes.push(match to {
                None => Route::Local(*ticket, admin),
                Some(to) => {
                    let within = local.deadline.saturating_sub(now);
                    Route::Remote(to, *ticket, within, admin, is_repeated)
                }
            });
        }
        routes
    }

    /// Handles a reply from the local engine. For a forwarded request, returns the originating
    /// node, its ticket and the reply to send.
    pub(super) fn answered_locally(
        &mut self,
        now: Now,
        ticket: u64,
        answer: Result<(), AdminError>,
        completed: &mut Vec<Completion>,
    ) -> Option<(NodeId, u64, Result<(), AdminError>)> {
        if let Some(ForwardedRequest { from, ticket, .. }) = self.forwarded.remove(&ticket) {
            if answer.is_ok() {
                self.succeeded.truncate(PENDING_MAX - 1);
                self.succeeded.push_front((from, RequestTag::strip(ticket)));
            }
            return Some((from, ticket, answer));
        }
        self.answered(now, ticket, None, answer, completed);
        None
    }

    /// Records why the local engine is delaying a request.
    pub(super) fn delayed(&mut self, ticket: u64, reason: String) {
        if let Some(local) = self.local.get_mut(&ticket) {
            local.delay_reason = Some(reason);
        }
    }

    /// Handles the reply to a local request. `from` is `None` if the local engine replied.
    pub(super) fn answered(
        &mut self,
        now: Now,
        ticket: u64,
        from: Option<NodeId>,
        answer: Result<(), AdminError>,
        completed: &mut Vec<Completion>,
    ) {
        let Some(local) = self.local.get_mut(&ticket).filter(|local| local.sent_to == Some(from))
        else {
            return;
        };
        if matches!(answer, Err(AdminError::NotLeader { .. })) {
            // Retry once a leader is known.
            local.sent_to = None;
            local.retry_at = now + RETRY_AFTER;
            return;
        }
        let local = self.local.remove(&ticket).expect("the request was just found");
        completed.push(Completion::Admin(local.responder, answer));
    }

    /// Removes requests whose deadline has passed, and fails the local ones.
    pub(super) fn expire(&mut self, now: Now, completed: &mut Vec<Completion>) {
        self.forwarded.retain(|_, forwarded| forwarded.deadline > now);
        for (_, local) in self.local.extract_if(.., |_, local| local.deadline <= now) {
            let error = match local.sent_to {
                None => AdminError::NotLeader { leader: None },
                Some(to) => AdminError::Unfinished {
                    reason: match to {
                        None => local
                            .delay_reason
                            .unwrap_or_else(|| "this node is still executing the request".into()),
                        Some(to) => format!("the leader {to} has not answered"),
                    },
                },
            };
            completed.push(Completion::Admin(local.responder, Err(error)));
        }
    }

    /// Fails all local requests with `error` and drops the forwarded ones.
    pub(super) fn end(&mut self, error: &AdminError, completed: &mut Vec<Completion>) {
        self.forwarded.clear();
        for (_, local) in std::mem::take(&mut self.local) {
            completed.push(Completion::Admin(local.responder, Err(error.clone())));
        }
    }

    /// Returns the time of the next retry or deadline.
    pub(super) fn wake_at(&self) -> Option<Now> {
        let local = self.local.values().map(|local| {
            let sent_locally = local.sent_to == Some(None);
            if sent_locally { local.deadline } else { local.retry_at.min(local.deadline) }
        });
        sooner(local.min(), self.forwarded.values().map(|forwarded| forwarded.deadline).min())
    }
}
