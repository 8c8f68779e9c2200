//! Admin requests: leadership and membership changes.
//!
//! One change runs at a time, and it starts only if the resulting group can make progress. A
//! request is answered when it is complete, when it is refused, or when the leader changes. A new
//! leader continues the change, because the log records each learner's intended role.
//!
//! A change is complete when the removed members are no longer needed: a majority of the voters has
//! persisted that it is committed. A leader that removed itself steps down, and polls the voters to
//! learn this.

use std::collections::BTreeSet;

use quorate_driver_api::{Admin, Engine, Output};
use quorate_replicator::{AdminError, MemberChange, MemberRole, NodeId};

use crate::core::Core;
use crate::engine::{Participation, RaftEngine};
use crate::hello::{Hello, ReceiverView};
use crate::identity::founding::format_nodes;
use crate::membership::{ADDRESS_BYTES_MAX, Change, MEMBERS_MAX, MemberEntry, TargetRole};

/// Maximum number of pending admin requests.
const REQUESTS_MAX: usize = 64;

/// The pending admin requests.
#[derive(Debug, Default)]
pub(crate) struct AdminRequests {
    waiting: Vec<(u64, Goal)>,
    probe: Option<Probe>,
    /// Voters that confirmed they have persisted the removal of this node, their former leader.
    settled: BTreeSet<u64>,
    /// Ticks spent waiting for voters to confirm this node's removal.
    asked: usize,
}

/// The condition that completes a request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    /// The given node is a voter.
    Voter(NodeId),
    Learner(NodeId),
    Gone(NodeId),
    Replaced {
        old: NodeId,
        new: NodeId,
    },
    /// `node` is the leader. The request fails if another node leads in a term after `term`.
    Leader {
        node: NodeId,
        term: u64,
        ticks: usize,
    },
}

/// A pending query for the identity of a joining node.
#[derive(Debug)]
struct Probe {
    ticket: u64,
    node: NodeId,
    address: String,
    goal: Goal,
    target: TargetRole,
    ticks: usize,
}

type Answer = Result<(), AdminError>;

fn refused(reason: impl Into<String>) -> AdminError {
    AdminError::Refused { reason: reason.into() }
}

fn unfinished(reason: impl Into<String>) -> AdminError {
    AdminError::Unfinished { reason: reason.into() }
}

/// The immediate result of starting a request.
enum AdminStart {
    Answered(Answer),
    Waits(Goal),
    Probes(NodeId, String, Goal, TargetRole),
}

impl AdminRequests {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.probe.is_none()
    }
}

impl RaftEngine {
    pub(crate) fn request(&mut self, ticket: u64, request: Admin, out: &mut Output) {
        // The oldest caller has probably retried or timed out. Requests for a learner that never
        // catches up must not block a request to remove it.
        if self.requests.waiting.len() >= REQUESTS_MAX {
            let (oldest, _) = self.requests.waiting.remove(0);
            out.admin.push((oldest, Err(unfinished("too many newer admin requests are pending"))));
        }
        let start = match &mut self.part {
            Participation::NonMember(non_member, _) => {
                AdminStart::Answered(Err(refused(non_member.reason())))
            }
            Participation::Member(_) => self.begin(request),
        };
        match start {
            AdminStart::Answered(answer) => out.admin.push((ticket, answer)),
            AdminStart::Waits(goal) => self.requests.waiting.push((ticket, goal)),
            AdminStart::Probes(node, address, goal, target) => {
                self.hello(node, true, out);
                self.requests.probe = Some(Probe { ticket, node, address, goal, target, ticks: 0 });
            }
        }
    }

    fn begin(&mut self, request: Admin) -> AdminStart {
        let (node, leader) = (self.node, self.proposer());
        let probing = self.requests.probe.is_some();
        let recent = self.recent_contacts();
        let wrong_directory = self.wrong_directory.clone();
        let Participation::Member(core) = &mut self.part else {
            unreachable!("only a member starts requests")
        };
        let not_leader = AdminStart::Answered(Err(AdminError::NotLeader { leader }));
        match request {
            Admin::Transfer(to) if core.leads() && to == node => AdminStart::Answered(Ok(())),
            Admin::Campaign if core.leads() => AdminStart::Answered(Ok(())),
            Admin::Campaign => {
                let voter = core.members().by_raft_id(core.id()).is_some_and(|member| member.votes);
                if !voter {
                    let reason = "this node is not a voter and cannot lead; promote it first";
                    return AdminStart::Answered(Err(refused(reason)));
                }
                let term = core.term();
                core.campaign(true);
                AdminStart::Waits(Goal::Leader { node, term: term + 1, ticks: 0 })
            }
            Admin::Change(MemberChange::Approve { .. }) => AdminStart::Answered(Err(refused(
                "the raft driver does not use approvals; use `quorate member add`, `remove` or \
                 `replace`",
            ))),
            _ if !core.leads() => not_leader,
            Admin::StepDown => {
                core.step_down();
                AdminStart::Answered(Ok(()))
            }
            Admin::Transfer(to) => {
                let member = core.members().by_node(to);
                let Some(raft_id) =
                    member.filter(|member| member.votes).map(|member| member.raft_id)
                else {
                    return AdminStart::Answered(Err(refused(format!(
                        "{to} is not a voter; the voters are {}",
                        voters(core)
                    ))));
                };
                let term = core.term();
                core.transfer(raft_id);
                AdminStart::Waits(Goal::Leader { node: to, term, ticks: 0 })
            }
            Admin::Change(change) if probing => AdminStart::Answered(Err(refused(format!(
                "the leader is contacting another joining node; retry later: {change}"
            )))),
            // A new leader must first commit an entry of its term. The caller retries.
            Admin::Change(_) if !core.has_committed_in_term() => {
                AdminStart::Answered(Err(AdminError::NotLeader { leader: None }))
            }
            Admin::Change(MemberChange::Add { node, .. }) if wrong_directory.contains(&node) => {
                AdminStart::Answered(Err(refused(format!(
                    "{node} is already a member with a different data directory; remove {node} \
                     first"
                ))))
            }
            Admin::Change(change) => begin_change(core, &change, &recent),
        }
    }

    /// Returns the local raft id, and those of peers in contact within an election timeout.
    fn recent_contacts(&self) -> Vec<u64> {
        let (now, timeout) = (self.now, self.config.election_timeout);
        let last_contact =
            self.last_contact.iter().filter(|(_, at)| now.saturating_sub(**at) <= timeout);
        last_contact.map(|(raft_id, _)| *raft_id).chain(self.core().map(Core::id)).collect()
    }

    /// Proposes to add the sender of `hello`, if it is the node being probed.
    pub(crate) fn probed(&mut self, from: NodeId, hello: &Hello, out: &mut Output) {
        let Some(probe) = self.requests.probe.take_if(|probe| probe.node == from) else { return };
        let Probe { ticket, node, address, goal, target, .. } = probe;
        let Participation::Member(core) = &mut self.part else { return };
        if hello.raft_id != 0 || !hello.stored.is_empty() {
            let reason = format!(
                "the data directory of {node} already belongs to a group member{}; start {node} \
                 with an empty one",
                if hello.raft_id == 0 {
                    String::new()
                } else {
                    format!(", with the raft id {}", hello.raft_id)
                }
            );
            return out.admin.push((ticket, Err(refused(reason))));
        }
        let change = Change::AddLearner {
            raft_id: core.members().next_raft_id(),
            node,
            incarnation: hello.incarnation,
            address,
            target,
        };
        if core.propose_change(change) {
            self.requests.waiting.push((ticket, goal));
        } else {
            let leader = self.proposer();
            out.admin.push((ticket, Err(AdminError::NotLeader { leader })));
        }
    }

    pub(crate) fn tick_requests(&mut self, out: &mut Output) {
        let timeout_ticks = 2 * self.timing.election;
        let timed_out = |probe: &mut Probe| {
            probe.ticks += 1;
            probe.ticks > timeout_ticks
        };
        if let Some(probe) = self.requests.probe.take_if(timed_out) {
            let reason = format!(
                "{} did not answer at {:?}; start it with an empty directory and the group's \
                 founding members in its configuration, then retry",
                probe.node, probe.address
            );
            out.admin.push((probe.ticket, Err(refused(reason))));
        } else if let Some(probe) = &self.requests.probe
            && probe.ticks.is_multiple_of(4)
        {
            self.hello(probe.node, true, out);
        }
        for (_, goal) in &mut self.requests.waiting {
            if let Goal::Leader { ticks, .. } = goal {
                *ticks += 1;
            }
        }
    }

    /// On a removed leader, asks the voters whether they have persisted the removal.
    pub(crate) fn ask_whether_settled(&mut self, out: &mut Output) {
        let Participation::Member(core) = &self.part else { return };
        if self.removed_at.is_none() || self.requests.waiting.is_empty() {
            return;
        }
        let voters: Vec<NodeId> = core.members().voters().map(|member| member.node).collect();
        let due = self.requests.asked.is_multiple_of(4);
        self.requests.asked += 1;
        for node in voters.into_iter().filter(|_| due) {
            self.hello(node, true, out);
        }
    }

    /// Records a voter's confirmation that it has persisted this node's removal.
    pub(crate) fn record_confirmation(&mut self, from: NodeId, hello: &Hello) {
        let Participation::Member(core) = &self.part else { return };
        let members = core.members();
        let voter = members.by_node(from).filter(|member| {
            (member.raft_id, member.incarnation) == (hello.raft_id, hello.incarnation)
                && member.votes
        });
        if let (Some(voter), ReceiverView::Removed(at)) = (voter, hello.receiver_view)
            && at >= members.changed_at()
        {
            self.requests.settled.insert(voter.raft_id);
        }
    }

    /// Answers the requests whose outcome is known.
    pub(crate) fn settle_requests(&mut self, out: &mut Output) {
        if self.requests.waiting.is_empty() && self.requests.probe.is_none() {
            return;
        }
        let leader = self.proposer();
        let timeout_ticks = 2 * self.timing.election;
        let Participation::Member(core) = &self.part else { return };
        if !core.leads()
            && let Some(probe) = self.requests.probe.take()
        {
            out.admin.push((probe.ticket, Err(AdminError::NotLeader { leader })));
        }
        let settled = core.change_is_settled(|raft_id| self.requests.settled.contains(&raft_id));
        let awaits_confirmation = self.removed_at.is_some() && self.requests.asked <= timeout_ticks;
        let stage = match settled {
            true => Stage::Settled,
            false if core.leads() || awaits_confirmation => Stage::Waits,
            false => Stage::Unknown,
        };
        self.requests.waiting.retain(|(ticket, goal)| {
            match outcome(core, goal, stage, leader, timeout_ticks) {
                Some(answer) => {
                    out.admin.push((*ticket, answer));
                    false
                }
                None => true,
            }
        });
    }
}

/// Whether the group can make progress without the removed members.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Settled,
    /// Confirmations are still expected.
    Waits,
    /// This node expects no further confirmations.
    Unknown,
}

/// Returns the outcome of a request, or `None` while it is pending.
fn outcome(
    core: &Core,
    goal: &Goal,
    stage: Stage,
    leader: Option<NodeId>,
    timeout_ticks: usize,
) -> Option<Answer> {
    let members = core.members();
    let votes = |node: NodeId| members.by_node(node).is_some_and(|member| member.votes);
    let fulfilled = match goal {
        Goal::Voter(node) => votes(*node) && !members.is_joint(),
        Goal::Learner(node) => {
            members.by_node(*node).is_some_and(|member| !members.is_voter(member))
        }
        Goal::Gone(node) => members.by_node(*node).is_none(),
        Goal::Replaced { old, new } => votes(*new) && members.by_node(*old).is_none(),
        Goal::Leader { node, term, ticks } => {
            if leader == Some(*node) && core.term() >= *term {
                return Some(Ok(()));
            }
            let other = leader.filter(|_| core.term() > *term);
            if let Some(other) = other {
                return Some(Err(refused(format!("{other} has become the leader instead"))));
            }
            return (*ticks > timeout_ticks).then(|| {
                Err(unfinished(format!(
                    "{node} has not become the leader within two election timeouts"
                )))
            });
        }
    };
    if fulfilled {
        return match stage {
            Stage::Settled => Some(Ok(())),
            #[cfg(quorate_planted)]
            Stage::Waits if quorate_planted::Bug::ChangeToldEarly.is_planted() => Some(Ok(())),
            Stage::Waits => None,
            Stage::Unknown => Some(Err(unfinished(
                "the change is committed, but a majority of the voters has not confirmed that it \
                 knows this: keep any removed node running, and retry at the leader",
            ))),
        };
    }
    if !core.leads() {
        let successor = leader.map_or_else(
            || "no new leader is known yet".into(),
            |leader| format!("the new leader is {leader}"),
        );
        return Some(Err(unfinished(format!("this node is no longer the leader; {successor}"))));
    }
    // No pending change can still reach the goal: the removed node was added again.
    let decided = !members.is_joint() && !core.change_is_pending();
    let was_out = match goal {
        Goal::Gone(_) => decided,
        Goal::Replaced { old, new } => decided && votes(*new) && members.by_node(*old).is_some(),
        _ => false,
    };
    if was_out {
        return Some(Err(unfinished("the removed node was added again in the meantime")));
    }
    // The learner may have been removed before its promotion.
    let (Goal::Voter(node) | Goal::Replaced { new: node, .. }) = goal else { return None };
    let gone = members.by_node(*node).is_none() && !core.change_is_pending();
    gone.then(|| Err(refused(format!("{node} was removed meanwhile"))))
}

fn voters(core: &Core) -> String {
    format_nodes(&core.members().voters().map(|member| member.node).collect::<Vec<_>>())
}

fn begin_change(core: &mut Core, change: &MemberChange, recent: &[u64]) -> AdminStart {
    let refuse = |reason: String| AdminStart::Answered(Err(refused(reason)));
    let members = core.members().clone();
    let member = |node: &NodeId| members.by_node(*node);
    let votes = |member: &MemberEntry| members.is_voter(member);
    if let Some(busy) = blocking_change(core, change) {
        return refuse(busy);
    }
    match change {
        MemberChange::Add { node, address, role } => match (member(node), role) {
            (Some(MemberEntry { address: known, .. }), _)
                if ![known, address].contains(&&String::new()) && known != address =>
            {
                refuse(format!(
                    "{node} is a member already, at {known}; to move it to {address}, remove it \
                     and add it with an empty directory"
                ))
            }
            (Some(member), MemberRole::Voter) if votes(member) => {
                AdminStart::Waits(Goal::Voter(*node))
            }
            (Some(member), MemberRole::Learner) if !votes(member) => {
                AdminStart::Waits(Goal::Learner(*node))
            }
            (Some(member), MemberRole::Voter) => {
                intend(core, member.raft_id, TargetRole::Voter, Goal::Voter(*node))
            }
            (Some(_), MemberRole::Learner) => refuse(format!(
                "{node} is already a voter and cannot become a learner; remove it and add it with \
                 an empty directory"
            )),
            (None, role) => {
                let (goal, target) = match role {
                    MemberRole::Voter => (Goal::Voter(*node), TargetRole::Voter),
                    MemberRole::Learner => (Goal::Learner(*node), TargetRole::Learner),
                };
                probe(&members, *node, address, goal, target)
            }
        },
        MemberChange::Promote { node } => match member(node) {
            Some(member) if votes(member) => AdminStart::Waits(Goal::Voter(*node)),
            Some(member) => intend(core, member.raft_id, TargetRole::Voter, Goal::Voter(*node)),
            None => refuse(format!("{node} is not a member; add it first")),
        },
        MemberChange::Remove { node: gone } => {
            let Some(member) = member(gone) else { return AdminStart::Waits(Goal::Gone(*gone)) };
            if votes(member)
                && let Some(reason) = loses_quorum(core, member, recent)
            {
                return refuse(reason);
            }
            propose(core, Change::Remove { raft_id: member.raft_id }, Goal::Gone(*gone))
        }
        MemberChange::Replace { old, new, address } => match (member(old), member(new)) {
            (None, Some(member)) if votes(member) => {
                AdminStart::Waits(Goal::Replaced { old: *old, new: *new })
            }
            (None, _) => refuse(format!("{old} is not a member; add {new} instead")),
            (Some(member), _) if !votes(member) => {
                refuse(format!("{old} is a learner; remove it and add {new}"))
            }
            (Some(_), Some(member)) if votes(member) => {
                refuse(format!("{new} is already a voter; remove {old} if it is no longer needed"))
            }
            (Some(was), now) => {
                let goal = Goal::Replaced { old: *old, new: *new };
                let target = TargetRole::Replace(was.raft_id);
                match now {
                    Some(member) => intend(core, member.raft_id, target, goal),
                    None => probe(&members, *new, address, goal, target),
                }
            }
        },
        _ => AdminStart::Answered(Err(AdminError::Unsupported { driver: "raft".into() })),
    }
}

/// Describes the change that must finish before `change` can start, if any.
///
/// A learner that is catching up does not block a repeated request for it, or its removal.
fn blocking_change(core: &Core, change: &MemberChange) -> Option<String> {
    let members = core.members();
    if members.is_joint() || core.change_is_pending() {
        return Some(format!("another membership change is in progress; retry later: {change}"));
    }
    let busy = members.pending_learner()?;
    let same = match change {
        MemberChange::Add { node, .. } | MemberChange::Promote { node } => *node == busy.node,
        MemberChange::Remove { node } => *node == busy.node,
        MemberChange::Replace { new, .. } => *new == busy.node,
        _ => false,
    };
    (!same).then(|| {
        format!(
            "{} has been added and is catching up; wait until it votes or remove it, then retry: \
             {change}",
            busy.node
        )
    })
}

fn probe(
    members: &crate::membership::Members,
    node: NodeId,
    address: &str,
    goal: Goal,
    target: TargetRole,
) -> AdminStart {
    if address.len() > ADDRESS_BYTES_MAX {
        return AdminStart::Answered(Err(refused(format!(
            "the address of {node} is too long; the limit is {ADDRESS_BYTES_MAX} bytes"
        ))));
    }
    if members.list().len() >= MEMBERS_MAX {
        return AdminStart::Answered(Err(refused(format!(
            "cannot add {node}: a group has at most {MEMBERS_MAX} members"
        ))));
    }
    AdminStart::Probes(node, address.to_owned(), goal, target)
}

fn intend(core: &mut Core, raft_id: u64, target: TargetRole, goal: Goal) -> AdminStart {
    if core.members().by_raft_id(raft_id).is_some_and(|member| member.target == target) {
        return AdminStart::Waits(goal);
    }
    if core.propose_change(Change::SetTarget { raft_id, target }) {
        return AdminStart::Waits(goal);
    }
    AdminStart::Answered(Err(refused("a leader change is in progress; retry later")))
}

fn propose(core: &mut Core, change: Change, goal: Goal) -> AdminStart {
    if core.propose_change(change) {
        return AdminStart::Waits(goal);
    }
    AdminStart::Answered(Err(refused("a leader change is in progress; retry later")))
}

/// Returns a refusal reason if removing this voter would leave no reachable majority.
fn loses_quorum(core: &Core, leaving: &MemberEntry, recent: &[u64]) -> Option<String> {
    let stay = core.members().voters().filter(|member| member.raft_id != leaving.raft_id);
    let (up, down): (Vec<&MemberEntry>, Vec<&MemberEntry>) =
        stay.partition(|member| recent.contains(&member.raft_id));
    let (left, needed) = (up.len() + down.len(), (up.len() + down.len()) / 2 + 1);
    if left == 0 {
        return Some(format!("{} is the only voter", leaving.node));
    }
    let down: Vec<NodeId> = down.iter().map(|member| member.node).collect();
    (up.len() < needed).then(|| {
        format!(
            "without {} there are {left} voters, of which {needed} are needed, and {} of them can \
             be reached: bring back {} first, or replace one that is lost",
            leaving.node,
            up.len(),
            format_nodes(&down)
        )
    })
}
