//! Administration of a group: admin requests, the member list, and stepping down for a bad disk.

mod joining;
mod requests;
mod step_down;

use quorate_driver_api::{Admin, Input, Now};
use quorate_replicator::{AdminError, MemberChange, NodeId, planted};

use crate::calls::completion::{Completion, ResponderId};
use crate::peers::peer_set::MemberList;
use crate::peers::request_tag::RequestTag;
use crate::peers::sent::Sent;
use crate::peers::wire::Packet;
use joining::with_joining;
use requests::{AdminRequests, INTERNAL_TICKET, Route};
use step_down::StepDown;

#[derive(Debug)]
pub(crate) struct Administration {
    node: NodeId,
    requests: AdminRequests,
    /// The member list that the engine reported last.
    members: MemberList,
    step_down: StepDown,
    /// Whether this node should not lead, because its disk is full, corrupt or too slow.
    pub(crate) is_unfit: bool,
}

/// An action that an admin request requires.
#[derive(Debug)]
pub(crate) enum Command {
    /// Make these nodes reachable.
    Reach(MemberList),
    /// Pass an input to the local engine.
    Input(Input),
    /// Send a packet to another node.
    Send(Sent),
}

impl Administration {
    pub(crate) fn new(node: NodeId, seed: u64) -> Self {
        Self {
            node,
            requests: AdminRequests::new(seed),
            members: MemberList::default(),
            step_down: StepDown::default(),
            is_unfit: false,
        }
    }

    /// Returns whether any request is pending. Otherwise there is nothing to route or to expire.
    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Adds a request of a local caller. The next call of [`route`](Self::route) starts it.
    pub(crate) fn add(
        &mut self,
        admin: Admin,
        deadline: Now,
        responder: ResponderId,
        completed: &mut Vec<Completion>,
    ) {
        if let Err(error) = self.requests.add(admin, deadline, responder) {
            completed.push(Completion::Admin(responder, Err(error)));
        }
    }

    /// Sends the local requests that are due to the local engine or to the leader.
    pub(crate) fn route(
        &mut self,
        now: Now,
        leader: Option<NodeId>,
        tag: RequestTag,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        for route in self.requests.route(now, self.node, leader) {
            match route {
                Route::Local(ticket, admin) => commands.extend(self.execute(ticket, admin)),
                Route::Remote(to, ticket, within, admin, is_repeated) => {
                    let ticket = tag.mark(ticket);
                    let packet = Packet::Admin { ticket, within, admin };
                    commands.push(Command::Send(Sent::to_one(to, packet)));
                    if is_repeated {
                        // The leader may be down, or may have restarted with an empty directory. A
                        // sleeping engine would not notice.
                        commands.push(Command::Input(Input::Waiting));
                    }
                }
            }
        }
        commands
    }

    /// Handles a request that node `from` forwarded under `ticket`. If the ticket's tag is not
    /// admitted, the sender retries.
    pub(crate) fn receive(
        &mut self,
        (from, may_lie): (NodeId, bool),
        ticket: u64,
        admin: Admin,
        deadline: Now,
        leader: Option<NodeId>,
        is_admitted: bool,
    ) -> Vec<Command> {
        planted!(LiarAdministers, may_lie = false);
        let added = if matches!(admin, Admin::Change(MemberChange::Approve { .. })) {
            // An operator can approve a change only on behalf of their own node.
            let reason = "approvals cannot be forwarded; approve the change on each node".into();
            Err(AdminError::Refused { reason })
        } else if may_lie {
            // Refuse before the engine sees the request. Even if the engine refused it, this node
            // would already connect to any new member that the request names.
            let reason = "a node takes admin requests only from its own operator".into();
            Err(AdminError::Refused { reason })
        } else if self.requests.has_succeeded(from, ticket) {
            // A late copy must not undo a later request.
            let packet = Packet::AdminAnswer { ticket, answer: Ok(()) };
            return vec![Command::Send(Sent::to_one(from, packet))];
        } else if self.requests.is_pending(from, ticket) {
            return Vec::new();
        } else if leader == Some(self.node) && is_admitted {
            self.requests.add_forwarded(from, ticket, deadline)
        } else {
            Err(AdminError::NotLeader { leader })
        };
        match added {
            Ok(local_ticket) => self.execute(local_ticket, admin).collect(),
            Err(error) => {
                let packet = Packet::AdminAnswer { ticket, answer: Err(error) };
                vec![Command::Send(Sent::to_one(from, packet))]
            }
        }
    }

    fn execute(&self, ticket: u64, admin: Admin) -> impl Iterator<Item = Command> {
        let reach = with_joining(&self.members, &admin).map(Command::Reach);
        reach.into_iter().chain([Command::Input(Input::Admin { ticket, admin })])
    }

    /// Handles a reply of the local engine. Returns the packet to send if the request came from
    /// another node.
    pub(crate) fn engine_answered(
        &mut self,
        now: Now,
        ticket: u64,
        answer: Result<(), AdminError>,
        completed: &mut Vec<Completion>,
    ) -> Option<Sent> {
        let (to, ticket, answer) =
            self.requests.answered_locally(now, ticket, answer, completed)?;
        Some(Sent::to_one(to, Packet::AdminAnswer { ticket, answer }))
    }

    /// Handles the reply of node `from` to a request that this node forwarded.
    pub(crate) fn peer_answered(
        &mut self,
        now: Now,
        from: NodeId,
        ticket: u64,
        answer: Result<(), AdminError>,
        completed: &mut Vec<Completion>,
    ) {
        self.requests.answered(now, RequestTag::strip(ticket), Some(from), answer, completed);
    }

    /// Records why the local engine is delaying a request.
    pub(crate) fn delayed(&mut self, ticket: u64, reason: String) {
        self.requests.delayed(ticket, reason);
    }

    pub(crate) fn set_members(&mut self, members: MemberList) {
        self.members = members;
    }

    /// Returns the request to step down, if it is due. Call this after each turn in which this node
    /// leads other voters although it is unfit. `is_new` means that it was just elected.
    pub(crate) fn step_down(&mut self, now: Now, is_new: bool) -> Option<Input> {
        let is_due = self.step_down.is_due(now, is_new);
        is_due.then_some(Self::internal(Admin::StepDown))
    }

    /// Wraps an admin request that the core makes itself. No caller waits for its answer.
    pub(crate) const fn internal(admin: Admin) -> Input {
        Input::Admin { ticket: INTERNAL_TICKET, admin }
    }

    /// Forgets earlier elections, because the disk has become full or has space again.
    pub(crate) fn reset_step_down(&mut self) {
        self.step_down = StepDown::default();
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Now, completed: &mut Vec<Completion>) {
        self.requests.expire(now, completed);
    }

    /// Fails all requests.
    pub(crate) fn end(&mut self, error: &AdminError, completed: &mut Vec<Completion>) {
        self.requests.end(error, completed);
    }

    /// Returns the time of the next retry or deadline.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        self.requests.wake_at()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_replicator::MemberRole;

    use super::*;
    use crate::testing::{LATER, node};

    fn add_node() -> Admin {
        let (address, role) = ("host-4".into(), MemberRole::Voter);
        Admin::Change(MemberChange::Add { node: node(4), address, role })
    }

    #[test]
    fn leader_reaches_a_joining_node_first_and_executes_a_repeated_request_once() {
        let mut admin = Administration::new(node(1), 0);
        let mut receive =
            || admin.receive((node(2), false), 7, add_node(), LATER, Some(node(1)), true);
        let [Command::Reach(list), Command::Input(Input::Admin { ticket, .. })] = &receive()[..]
        else {
            panic!("the request is not executed");
        };
        assert_eq!(list.members[0].node, node(4));
        assert!(receive().is_empty());
        let reply = admin.engine_answered(Now::ZERO, *ticket, Ok(()), &mut Vec::new());
        let packet = Packet::AdminAnswer { ticket: 7, answer: Ok(()) };
        assert_eq!(reply, Some(Sent::to_one(node(2), packet)));
        let late = admin.receive((node(2), false), 7, add_node(), LATER, Some(node(1)), true);
        assert!(matches!(&late[..], [Command::Send(again)] if Some(again) == reply.as_ref()));
    }

    #[test]
    fn follower_wakes_its_engine_when_it_resends_a_request() {
        let mut admin = Administration::new(node(1), 0);
        admin.add(add_node(), LATER, ResponderId(0), &mut Vec::new());
        let mut route =
            |ms| admin.route(Duration::from_millis(ms), Some(node(2)), RequestTag::default());
        assert!(matches!(route(0)[..], [Command::Send(_)]));
        assert!(route(999).is_empty());
        assert!(matches!(route(1000)[..], [Command::Send(_), Command::Input(Input::Waiting)]));
    }
}
