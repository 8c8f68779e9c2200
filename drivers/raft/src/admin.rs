//! Admin requests: starts leadership and membership changes, and answers them when they end.
//!
//! A request is answered when it is complete, when it is refused, or when the leader changes. A new
//! leader continues a membership change, because the log records each learner's target role.
//!
//! A membership change is complete when the removed members are no longer needed: a majority of the
//! voters has persisted that it is committed. A leader that removed itself steps down, and polls
//! the voters to learn this.

mod leadership;
mod probe;
mod removal;

use quorate_driver_api::{Admin, Now, Output};
use quorate_replicator::{AdminError, MemberChange, NodeId, planted};

use self::leadership::LeaderGoal;
use self::probe::Probe;
use self::removal::OwnRemoval;
use crate::core::Core;
use crate::errors::{refused, unfinished};
use crate::hello::Hello;
use crate::membership::{Action, MemberGoal, Plan, Planner};
use crate::peers::Peers;
use crate::timing::Timing;

/// Maximum number of pending admin requests.
const REQUESTS_MAX: usize = 64;

/// The pending admin requests of a member.
#[derive(Debug, Default)]
pub(crate) struct AdminRequests {
    /// Requests that have started, oldest first, each with the host's ticket.
    waiting: Vec<(u64, Goal)>,
    /// A request to add a node, which cannot start until that node has sent a hello.
    probe: Option<Probe>,
    own_removal: OwnRemoval,
}

/// The condition that completes a request.
#[derive(Debug)]
enum Goal {
    Leader(LeaderGoal),
    Members(MemberGoal),
}

/// The state of a request that was not refused.
enum Started {
    Done,
    Waiting(Goal),
    Probing(Probe),
}

/// Whether a majority of the voters has persisted that the last membership change is committed.
#[derive(Clone, Copy, Debug)]
enum Confirmation {
    Received,
    Expected,
    /// This node is no longer the leader, and will not find out.
    Unavailable,
}

impl AdminRequests {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.probe.is_none()
    }

    /// Starts a request, or answers it immediately. Returns a node to request a hello from.
    pub(crate) fn start(
        &mut self,
        core: &mut Core,
        peers: &Peers,
        now: Now,
        ticket: u64,
        request: Admin,
        out: &mut Output,
    ) -> Option<NodeId> {
        // Evict the oldest request, whose caller has probably timed out. Requests that wait for a
        // stuck learner would otherwise block the request to remove it.
        if self.waiting.len() >= REQUESTS_MAX {
            let (oldest, _) = self.waiting.remove(0);
            out.admin.push((oldest, Err(unfinished("too many newer admin requests are pending"))));
        }
        match self.try_start(core, peers, now, ticket, request) {
            Err(error) => out.admin.push((ticket, Err(error))),
            Ok(Started::Done) => out.admin.push((ticket, Ok(()))),
            Ok(Started::Waiting(goal)) => self.waiting.push((ticket, goal)),
            Ok(Started::Probing(probe)) => return Some(self.probe.insert(probe).node()),
        }
        None
    }

    fn try_start(
        &self,
        core: &mut Core,
        peers: &Peers,
        now: Now,
        ticket: u64,
        request: Admin,
    ) -> Result<Started, AdminError> {
        let wait_for = |goal: Option<LeaderGoal>| match goal {
            Some(goal) => Started::Waiting(Goal::Leader(goal)),
            None => Started::Done,
        };
        match request {
            Admin::Campaign => leadership::campaign(core).map(wait_for),
            Admin::Change(MemberChange::Approve { .. }) => Err(refused(
                "the raft driver does not use approvals; use `quorate member add`, `remove` or \
                 `replace`",
            )),
            _ if !core.is_leader() => Err(AdminError::NotLeader { leader: peers.leader(core) }),
            Admin::Transfer(to) => leadership::transfer(core, to).map(wait_for),
            Admin::StepDown => {
                core.step_down();
                Ok(Started::Done)
            }
            Admin::Change(change) if self.probe.is_some() => Err(refused(format!(
                "the leader is still contacting a node for an earlier request; retry later: \
                 {change}"
            ))),
            // A new leader must first commit an entry of its term. The caller retries.
            Admin::Change(_) if !core.has_committed_in_term() => {
                Err(AdminError::NotLeader { leader: None })
            }
            Admin::Change(change) => start_member_change(core, peers, now, ticket, &change),
        }
    }

    /// Handles a hello, which may answer the probe or confirm this node's removal.
    pub(crate) fn receive_hello(
        &mut self,
        core: &mut Core,
        peers: &Peers,
        from: NodeId,
        hello: &Hello,
        out: &mut Output,
    ) {
        if let Some(probe) = self.probe.take_if(|probe| probe.node() == from) {
            let ticket = probe.ticket();
            match probe.finish(core.members(), hello) {
                Ok((change, goal)) => match core.propose_change(change) {
                    true => self.waiting.push((ticket, Goal::Members(goal))),
                    false => {
                        let leader = peers.leader(core);
                        out.admin.push((ticket, Err(AdminError::NotLeader { leader })));
                    }
                },
                Err(error) => out.admin.push((ticket, Err(error))),
            }
        }
        self.own_removal.receive_hello(core.members(), from, hello);
    }

    /// On a removed leader with unanswered requests, returns the voters to request a hello from.
    pub(crate) fn tick_removal(&mut self, core: &Core) -> Vec<NodeId> {
        if core.removed_at().is_some() && !self.waiting.is_empty() && self.own_removal.tick() {
            return core.members().voter_nodes().collect();
        }
        Vec::new()
    }

    /// Advances the timeouts by one tick. Returns a node to request a hello from.
    pub(crate) fn tick(&mut self, timing: Timing, out: &mut Output) -> Option<NodeId> {
        for (_, goal) in &mut self.waiting {
            if let Goal::Leader(goal) = goal {
                goal.tick();
            }
        }
        let probe = self.probe.as_mut()?;
        probe.tick(timeout_ticks(timing)).unwrap_or_else(|error| {
            out.admin.extend(self.probe.take().map(|probe| (probe.ticket(), Err(error))));
            None
        })
    }

    /// Answers the requests whose outcome is known.
    pub(crate) fn settle(&mut self, core: &Core, peers: &Peers, out: &mut Output) {
        if self.is_idle() {
            return;
        }
        let leader = peers.leader(core);
        if let Some(probe) = self.probe.take_if(|_| !core.is_leader()) {
            out.admin.push((probe.ticket(), Err(AdminError::NotLeader { leader })));
        }
        let timeout_ticks = timeout_ticks(core.timing());
        let is_polling = core.removed_at().is_some() && self.own_removal.ticks() <= timeout_ticks;
        let confirmation = match core.is_change_durable(|id| self.own_removal.is_confirmed_by(id)) {
            true => Confirmation::Received,
            false if core.is_leader() || is_polling => Confirmation::Expected,
            false => Confirmation::Unavailable,
        };
        self.waiting.retain(|(ticket, goal)| {
            let outcome = match goal {
                Goal::Leader(goal) => {
                    goal.outcome(leader, core.term(), timeout_ticks + core.transfer_flush_ticks())
                }
                Goal::Members(goal) => member_change_outcome(core, goal, confirmation, leader),
            };
            let is_pending = outcome.is_none();
            out.admin.extend(outcome.map(|outcome| (*ticket, outcome)));
            is_pending
        });
    }
}

/// Returns how long a request waits for other nodes: two election timeouts.
const fn timeout_ticks(timing: Timing) -> usize {
    2 * timing.election_ticks
}

/// Validates a membership change on the leader, and takes its first step.
///
/// `core` is the Raft state machine, and `ticket` identifies the request for its answer. The result
/// says what the request waits for: the planned members, or a probe of a node to add.
fn start_member_change(
    core: &mut Core,
    peers: &Peers,
    now: Now,
    ticket: u64,
    change: &MemberChange,
) -> Result<Started, AdminError> {
    let timeout = core.timing().election_timeout;
    let planner = Planner {
        members: core.members(),
        change_is_pending: core.change_is_pending(),
        is_reachable: &|id| id == core.id() || peers.had_contact_within(id, timeout, now),
        has_wrong_directory: &|node| peers.has_wrong_directory(node),
    };
    let Plan { goal, action } = planner.plan(change).map_err(|refusal| {
        // Followers do not talk to each other, so a new leader does not know yet which members are
        // up. If the change fails only for that reason, answer `NotLeader`, which the caller can
        // retry.
        let with_all_up = Planner { is_reachable: &|_| true, ..planner };
        match core.is_new_leader() && with_all_up.plan(change).is_ok() {
            true => AdminError::NotLeader { leader: None },
            false => refusal,
        }
    })?;
    match action {
        // An earlier request has already taken the first step, so only wait for the goal.
        Action::Wait => {}
        Action::Propose(change) => {
            if !core.propose_change(change) {
                return Err(refused("a leadership transfer is in progress; retry later"));
            }
        }
        // Ask the new node for the id of its data directory, and only then add it as a learner.
        Action::Add(learner) => return Ok(Started::Probing(Probe::new(ticket, learner, goal))),
    }
    Ok(Started::Waiting(Goal::Members(goal)))
}

/// Returns the outcome of a membership request, or `None` while it is pending.
fn member_change_outcome(
    core: &Core,
    goal: &MemberGoal,
    confirmation: Confirmation,
    leader: Option<NodeId>,
) -> Option<Result<(), AdminError>> {
    if goal.is_reached(core.members()) {
        return match confirmation {
            Confirmation::Received => Some(Ok(())),
            Confirmation::Expected => {
                planted!(ChangeToldEarly, return Some(Ok(())));
                None
            }
            Confirmation::Unavailable => Some(Err(unfinished(
                "the change is committed, but this node cannot confirm that a majority of the \
                 voters has stored the commit; keep any removed node running, and retry at the \
                 leader",
            ))),
        };
    }
    if !core.is_leader() {
        let successor = leader.map_or_else(
            || "no new leader is known yet".into(),
            |leader| format!("the new leader is {leader}"),
        );
        return Some(Err(unfinished(format!("this node is no longer the leader; {successor}"))));
    }
    if core.change_is_pending() {
        return None;
    }
    goal.failure(core.members()).map(Err)
}

#[cfg(test)]
mod tests {
    use quorate_replicator::MemberRole;

    use super::*;
    use crate::core::fixture::{Cluster, envelope, hello, incarnation, node};

    /// The admin requests of node 1, which leads a group of three.
    struct Harness {
        cluster: Cluster,
        peers: Peers,
        admin: AdminRequests,
        out: Output,
    }

    impl Harness {
        fn new() -> Self {
            let (mut cluster, mut peers) = (Cluster::elected(3), Peers::new(incarnation(1)));
            peers.check_sender(cluster.core(1), node(2), &envelope(2, 1), Now::ZERO);
            Self { cluster, peers, admin: AdminRequests::default(), out: Output::default() }
        }

        fn start(&mut self, ticket: u64, request: Admin) -> Option<NodeId> {
            let core = self.cluster.core(1);
            self.admin.start(core, &self.peers, Now::ZERO, ticket, request, &mut self.out)
        }

        fn settle(&mut self) -> Vec<(u64, Result<(), AdminError>)> {
            self.admin.settle(self.cluster.core(1), &self.peers, &mut self.out);
            std::mem::take(&mut self.out.admin)
        }
    }

    fn add_learner(id: u64) -> Admin {
        let (address, role) = (String::new(), MemberRole::Learner);
        Admin::Change(MemberChange::Add { node: node(id), address, role })
    }

    #[test]
    fn removal_is_answered_once_the_voters_have_persisted_it() {
        let mut harness = Harness::new();
        harness.start(7, Admin::Change(MemberChange::Remove { node: node(3) }));
        assert_eq!(harness.settle(), []);
        harness.cluster.stabilize();
        assert_eq!(harness.settle(), [(7, Ok(()))]);
        assert!(harness.admin.is_idle());
    }

    #[test]
    fn node_is_added_only_after_its_hello() {
        let mut harness = Harness::new();
        assert_eq!(harness.start(7, add_learner(4)), Some(node(4)));
        assert!(!harness.cluster.core(1).change_is_pending());
        let Harness { cluster, peers, admin, out } = &mut harness;
        admin.receive_hello(cluster.core(1), peers, node(4), &hello(4), out);
        cluster.stabilize();
        assert_eq!(harness.settle(), [(7, Ok(()))]);
    }

    #[test]
    fn probe_fails_when_the_leader_steps_down() {
        let mut harness = Harness::new();
        harness.start(7, add_learner(4));
        harness.start(8, Admin::StepDown);
        let not_leader = Err(AdminError::NotLeader { leader: None });
        assert_eq!(harness.settle(), [(8, Ok(())), (7, not_leader)]);
    }
}
