//! Membership, admin requests and lost disks.

use std::time::Duration;

use quorate_driver_api::{Admin, Input};
use quorate_replicator::{AdminError, Member, MemberChange, MemberRole, NodeId};
use quorate_storage::Index;

use super::World;
use super::admin_request::AdminRequest;
use super::node::Shell;
use crate::engine::factory::EngineFactory;
use crate::harness::Node;

/// How many times an unsuccessful admin request is retried, or polled for its answer.
const ADMIN_RETRIES: u32 = 200;

impl<F: EngineFactory> World<'_, F> {
    /// Starts a non-member node with an empty disk and the same configuration as the others.
    pub(in crate::engine) fn newcomer(&mut self) -> usize {
        let node = self.nodes.len();
        self.nodes.push(Node::new(node as u64 + 1, self.case, self.seed));
        self.shells.push(Shell::default());
        self.start(node);
        node
    }

    /// Returns the id of a node.
    pub(in crate::engine) fn id(&self, node: usize) -> NodeId {
        self.nodes[node].id
    }

    /// Restarts a node with an empty disk.
    pub(in crate::engine) fn lose_disk(&mut self, node: usize) {
        self.crash_keeping(node, 0);
        self.disks_lost = true;
        self.nodes[node].lose_disk();
        self.shells[node].lost = self.is_member(node).then(String::new);
        self.start(node);
    }

    /// Starts a node that refused to serve.
    pub(in crate::engine) fn restart_refused(&mut self, node: usize) {
        self.shells[node].lost = None;
        self.crash_keeping(node, 0);
        self.start(node);
    }

    /// Returns why a node that lost its disk refuses to serve, from its fault or its status.
    pub(in crate::engine) fn refusal(&mut self, node: usize) -> Option<String> {
        let reported = self.shells[node].lost.clone().filter(|text| !text.is_empty());
        let status = self.call(node, |engine, _| engine.status());
        reported.or_else(|| status.and_then(|status| status.reason))
    }

    /// Returns the proposer according to `node`.
    pub(in crate::engine) fn proposer(&mut self, node: usize) -> Option<NodeId> {
        self.call(node, |engine, _| engine.proposer())?
    }

    /// Sends an admin request to one engine and returns its ticket.
    pub(in crate::engine) fn request(&mut self, node: usize, admin: Admin) -> u64 {
        let ticket = self.random.u64(..1 << 62);
        self.inject(node, Input::Admin { ticket, admin });
        ticket
    }

    /// Returns the answer to an admin request, if there is one yet.
    pub(in crate::engine) fn answer(&self, ticket: u64) -> Option<&Result<(), AdminError>> {
        self.admin_requests.get(&ticket)?.answer.as_ref()
    }

    /// Translates an admin request for the driver. Returns `None` if the driver lacks support.
    pub(in crate::engine) fn translate(&self, admin: Admin) -> Option<Admin> {
        match admin {
            Admin::Change(change) => self.factory.change(change).map(Admin::Change),
            admin => Some(admin),
        }
    }

    /// Sends an admin request to all running nodes, for changes that each operator must approve.
    pub(in crate::engine) fn request_everywhere(&mut self, admin: &Admin) -> Vec<u64> {
        let serving = (0..self.nodes.len()).filter(|node| self.nodes[*node].running.is_some());
        serving
            .collect::<Vec<_>>()
            .into_iter()
            .map(|node| self.request(node, admin.clone()))
            .collect()
    }

    /// Repeats an approval on all nodes until the change takes effect or the retries run out.
    fn retry_everywhere(&mut self, admin: &Admin) -> Result<(), AdminError> {
        let mut last = AdminError::Unfinished { reason: "no node has answered".into() };
        for _ in 0..ADMIN_RETRIES / 10 {
            let tickets = self.request_everywhere(admin);
            for _ in 0..ADMIN_RETRIES {
                self.pass(Duration::from_millis(20));
                let mut answers = tickets.iter().map(|ticket| self.answer(*ticket));
                if answers.any(|answer| answer == Some(&Ok(()))) {
                    return Ok(());
                }
            }
            let answers = tickets.iter().filter_map(|ticket| self.answer(*ticket));
            last = answers.filter_map(|answer| answer.clone().err()).next().unwrap_or(last);
        }
        Err(last)
    }

    /// Retries an admin request at the leader until it succeeds or the retries run out. Approvals
    /// go to all nodes.
    pub(in crate::engine) fn retry_request(&mut self, admin: &Admin) -> Result<(), AdminError> {
        if matches!(admin, Admin::Change(MemberChange::Approve { .. })) {
            return self.retry_everywhere(admin);
        }
        let mut last = AdminError::NotLeader { leader: None };
        for _ in 0..ADMIN_RETRIES {
            let serving = (0..self.nodes.len()).filter(|node| self.nodes[*node].running.is_some());
            let leads =
                |world: &mut Self, node: usize| world.proposer(node) == Some(world.id(node));
            let all: Vec<_> = serving.collect();
            let Some(leader) = all.into_iter().find(|node| leads(self, *node)) else {
                self.pass(Duration::from_millis(100));
                continue;
            };
            let ticket = self.request(leader, admin.clone());
            for _ in 0..ADMIN_RETRIES {
                if self.answer(ticket).is_some() || self.nodes[leader].running.is_none() {
                    break;
                }
                self.pass(Duration::from_millis(20));
            }
            match self.answer(ticket) {
                Some(Ok(())) => return Ok(()),
                Some(Err(error)) => last = error.clone(),
                None => {}
            }
            self.pass(Duration::from_millis(50));
        }
        Err(last)
    }

    /// Returns the newest membership that any node has reported, or else the configured one.
    pub(in crate::engine) fn members_now(&self) -> Vec<Member> {
        let configured = || {
            let role = MemberRole::Voter;
            let member = |node: &NodeId| Member { node: *node, role, address: String::new() };
            self.members.iter().map(member).collect()
        };
        self.agreed_members.last_key_value().map_or_else(configured, |(_, now)| now.clone())
    }

    pub(in crate::engine) fn is_member(&self, node: usize) -> bool {
        self.members_now().iter().any(|member| member.node == self.nodes[node].id)
    }

    /// Returns whether an unresolved request may have added the node with its current disk.
    pub(in crate::engine) fn may_be_added(&self, node: usize) -> bool {
        let id = self.nodes[node].id;
        self.admin_requests.values().any(|request| {
            let named = match &request.admin {
                Admin::Change(MemberChange::Add { node, .. }) => *node == id,
                Admin::Change(MemberChange::Replace { new, .. }) => *new == id,
                Admin::Change(MemberChange::Approve { new, .. }) => {
                    new.iter().any(|(node, _)| *node == id)
                }
                _ => false,
            };
            named && !matches!(request.answer, Some(Ok(()) | Err(AdminError::Refused { .. })))
        })
    }

    /// Returns whether a node is a member and has not lost its disk.
    pub(super) fn serves(&self, node: usize) -> bool {
        self.shells[node].lost.is_none() && self.is_member(node)
    }

    pub(super) fn record_request(&mut self, node: usize, input: &Input) {
        let Input::Admin { ticket, admin } = input else { return };
        let generation = self.shells[node].generation;
        let request = AdminRequest { node, generation, admin: admin.clone(), answer: None };
        if self.nodes[node].running.is_some() {
            self.admin_requests.insert(*ticket, request);
        }
    }

    /// Returns whether a running engine still owes an answer. Approvals are exempt, because they
    /// can wait for other operators indefinitely.
    pub(super) fn is_owed(&self, request: &AdminRequest) -> bool {
        let waits = matches!(request.admin, Admin::Change(MemberChange::Approve { .. }));
        !waits && request.answer.is_none() && self.is_current(request.node, request.generation)
    }

    pub(super) fn request_answered(
        &mut self,
        node: usize,
        ticket: u64,
        answer: Result<(), AdminError>,
    ) {
        let generation = self.shells[node].generation;
        let asked =
            |request: &&mut AdminRequest| (request.node, request.generation) == (node, generation);
        match self.admin_requests.get_mut(&ticket).filter(asked) {
            Some(request) if request.answer.is_none() => request.answer = Some(answer),
            Some(_) => self
                .violation(node, "an admin request is answered once, but one was answered twice"),
            None => self.violation(
                node,
                format_args!(
                    "an admin answer must match a request, but this node never received ticket \
                     {ticket}"
                ),
            ),
        }
    }

    pub(super) fn members_reported(&mut self, node: usize, from: Index, members: Vec<Member>) {
        let before = self.agreed_members.range(..=from).next_back();
        match before {
            Some((_, known)) if *known == members => {}
            Some((at, known)) if *at == from => {
                let known = known.clone();
                self.violation(
                    node,
                    format_args!(
                        "the members from an index on are the same at all nodes, but from {from} \
                         on they are {members:?}, previously {known:?}"
                    ),
                );
            }
            _ => {
                self.agreed_members.insert(from, members);
            }
        }
    }

    /// Handles an engine fault, which is allowed only on a node that lost its disk.
    pub(super) fn faulted(&mut self, node: usize, cause: String) {
        if self.shells[node].lost.is_none() {
            self.violation(
                node,
                format_args!("an engine does not fault when nothing is wrong: {cause}"),
            );
        }
        self.crash_keeping(node, 0);
        self.shells[node].lost = Some(cause);
    }
}
