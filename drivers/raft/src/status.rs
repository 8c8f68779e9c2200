//! Engine status: this node's role, its peers' progress, and the reason why it waits.

use quorate_driver_api::{Engine, EngineStatus};
use quorate_replicator::{NodeId, PeerStatus, Role};

use crate::core::{Core, CoreRole, ReplicationState};
use crate::engine::{Participation, RaftEngine};
use crate::identity::founding::format_nodes;
use crate::membership::MemberEntry;

impl RaftEngine {
    pub(crate) fn explain(&self) -> EngineStatus {
        let core = match &self.part {
            Participation::Member(core) => core,
            Participation::NonMember(non_member, _) => {
                let reason = Some(non_member.reason());
                return EngineStatus { reason, ..EngineStatus::new(Role::Learner) };
            }
        };
        let members = core.members();
        let own = members.by_raft_id(core.id());
        let votes = own.is_some_and(|member| members.is_voter(member));
        let role = match core.role() {
            CoreRole::Leader => Role::Leader,
            CoreRole::Candidate => Role::Candidate,
            CoreRole::Follower if votes => Role::Follower,
            CoreRole::Follower => Role::Learner,
        };
        let learners = members.list().iter().filter(|member| !members.is_voter(member));
        let others = members.list().iter().filter(|member| member.raft_id != core.id());
        EngineStatus {
            term: core.term(),
            proposer: self.proposer(),
            decided: core.committed(),
            members: members.voters().map(|member| member.node).collect(),
            learners: learners.map(|member| member.node).collect(),
            peers: others.map(|member| self.peer_status(core, member)).collect(),
            reason: self.reason(core, votes),
            ..EngineStatus::new(role)
        }
    }

    fn peer_status(&self, core: &Core, member: &MemberEntry) -> PeerStatus {
        let mut status = PeerStatus::new(member.node);
        status.last_contact =
            self.last_contact.get(&member.raft_id).map(|at| self.now.saturating_sub(*at));
        let Some(progress) = core.progress(member.raft_id) else { return status };
        status.matched = Some(progress.matched);
        status.lag = Some(core.last().saturating_sub(progress.matched));
        let is_silent = status.last_contact.is_none_or(|ago| ago > self.config.election_timeout);
        status.note = match progress.state {
            // This is the peer's problem, so it is a note and not this node's status reason.
            _ if is_silent && self.wrong_directory.contains(&member.node) => format!(
                "is not using its original data directory; if its disk was lost, remove \
                 {node} and add it again",
                node = member.node
            ),
            ReplicationState::Snapshot(at) => format!("is receiving the snapshot at index {at}"),
            _ if is_silent => "has not responded for an election timeout".into(),
            ReplicationState::Probing => "is being probed for its log position".into(),
            ReplicationState::Full => "has reached the limit of appends in flight".into(),
            ReplicationState::Replicating => String::new(),
        };
        status
    }

    /// Returns why this node does not participate, or knows no leader.
    fn reason(&self, core: &Core, votes: bool) -> Option<String> {
        if let Some(at) = self.removed_at {
            return Some(format!(
                "this node was removed from the group at index {at}; it can be stopped once the \
                 removal request has succeeded. To add it again, start it with an empty directory \
                 first"
            ));
        }
        if core.leader().is_some() {
            return None;
        }
        if core.stepped_down_for_disk() {
            return Some(format!(
                "this node stopped leading because its disk has not answered for {:?}; it will \
                 not campaign until the disk recovers",
                self.config.election_timeout
            ));
        }
        let members = core.members();
        if members.list().is_empty() || !votes {
            return Some(
                "no leader is known; this node does not vote, and waits for a leader to contact it"
                    .into(),
            );
        }
        let quiet = |member: &&MemberEntry| {
            let at = self.last_contact.get(&member.raft_id);
            let lately = |at: &_| self.now.saturating_sub(*at) <= 2 * self.config.election_timeout;
            member.raft_id != core.id() && !at.is_some_and(lately)
        };
        let down: Vec<NodeId> = members.voters().filter(quiet).map(|member| member.node).collect();
        let all = members.voters().count();
        let needed = all / 2 + 1;
        let up = all - down.len();
        Some(if up < needed {
            format!(
                "no leader is known: {needed} of {all} voters are needed; no contact with {}",
                format_nodes(&down)
            )
        } else {
            format!(
                "no leader is known; {up} of {all} voters can be reached, and an election is \
                 pending"
            )
        })
    }
}
