//! Engine status: this node's role, its peers' progress, and the reason why it cannot serve.

use quorate_driver_api::{EngineStatus, Now};
use quorate_replicator::{Membership, PeerStatus, Role};

use crate::core::{Core, CoreRole, ReplicationState};
use crate::errors::format_nodes;
use crate::membership::{MemberEntry, TargetRole};
use crate::peers::Peers;
use crate::sleep::Sleep;

pub(crate) fn of_non_member(reason: String) -> EngineStatus {
    EngineStatus { reason: Some(reason), ..EngineStatus::new(Role::Learner) }
}

pub(crate) fn of_member(core: &Core, peers: &Peers, sleep: &Sleep, now: Now) -> EngineStatus {
    let members = core.members();
    let role = match core.role() {
        CoreRole::Leader => Role::Leader,
        CoreRole::Candidate => Role::Candidate,
        CoreRole::Follower if core.is_voter() => Role::Follower,
        CoreRole::Follower => Role::Learner,
    };
    let learners = members.list().iter().filter(|member| !members.is_voter(member));
    EngineStatus {
        term: core.term(),
        proposer: peers.leader(core),
        decided: core.committed(),
        members: members.voter_nodes().collect(),
        learners: learners.map(|member| member.node).collect(),
        peers: core
            .other_members()
            .map(|member| of_peer(core, peers, sleep, member, now))
            .collect(),
        reason: reason(core, peers, now),
        ..EngineStatus::new(role)
    }
}

pub(crate) fn membership(core: &Core) -> Membership {
    let (members, own) = (core.members(), core.members().by_raft_id(core.id()));
    // The id of a directory is random, and a directory founds only once.
    let founder = core.identity().and_then(|identity| identity.founders.first());
    Membership {
        founding: founder.map(|(_, directory)| u64::from_le_bytes(directory.as_chunks().0[0])),
        listed_at: own.map(|_| members.changed_at()),
        is_pending: members.is_joint() || own.is_some_and(|it| it.target != TargetRole::Learner),
        is_removed: core.removed_at().is_some(),
    }
}

fn of_peer(
    core: &Core,
    peers: &Peers,
    sleep: &Sleep,
    member: &MemberEntry,
    now: Now,
) -> PeerStatus {
    let MemberEntry { node, raft_id, .. } = *member;
    let mut status = PeerStatus::new(node);
    status.last_contact = peers.since_contact(raft_id, now);
    let Some(progress) = core.progress(raft_id) else { return status };
    status.matched = Some(progress.matched);
    status.lag = Some(core.last_index().saturating_sub(progress.matched));
    // A sleeping group expects no messages.
    let last_awake = sleep.since().unwrap_or(now);
    let is_silent_at = |at| !peers.had_contact_within(raft_id, core.timing().election_timeout, at);
    status.note = match progress.state {
        _ if is_silent_at(now) && peers.has_wrong_directory(node) => format!(
            "is not using its original data directory; if its disk was lost, remove {node} and \
             add it again"
        ),
        ReplicationState::Snapshot(index) => format!("is receiving the snapshot at index {index}"),
        _ if is_silent_at(last_awake) => "has not responded for an election timeout".into(),
        ReplicationState::Probing => "is being probed for its log position".into(),
        ReplicationState::WindowFull => "has reached the limit of appends in flight".into(),
        ReplicationState::Replicating => String::new(),
    };
    status
}

/// Returns why this node does not participate, or knows no leader.
fn reason(core: &Core, peers: &Peers, now: Now) -> Option<String> {
    let election_timeout = core.timing().election_timeout;
    if let Some(index) = core.removed_at() {
        return Some(format!(
            "this node was removed from the group at index {index}; stop it once the removal \
             request has succeeded. To add it again, first empty its data directory"
        ));
    }
    if core.leader().is_some() {
        return None;
    }
    if !core.is_voter() {
        return Some(
            "no leader is known; this node does not vote, and waits for a leader to contact it"
                .into(),
        );
    }
    let is_silent = |voter: &&MemberEntry| {
        voter.raft_id != core.id()
            && !peers.had_contact_within(voter.raft_id, 2 * election_timeout, now)
    };
    let silent: Vec<_> =
        core.members().voters().filter(is_silent).map(|voter| voter.node).collect();
    let voters = core.members().voters().count();
    let (needed, reachable) = (voters / 2 + 1, voters - silent.len());
    Some(if reachable < needed {
        format!(
            "no leader is known: {needed} of {voters} voters are needed; no contact with {}",
            format_nodes(silent)
        )
    } else {
        format!(
            "no leader is known; {reachable} of {voters} voters can be reached, and an election is \
             pending"
        )
    })
}
