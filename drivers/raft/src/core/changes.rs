//! Converts members and membership changes to the types of `raft`.

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use crate::membership::{Change, Members};

pub(super) fn conf_state(members: &Members) -> ConfState {
    let mut state = ConfState::default();
    for member in members.list() {
        if member.votes {
            state.voters.push(member.raft_id);
        } else if !members.is_voter(member) {
            state.learners.push(member.raft_id);
        }
        if members.is_joint() && member.votes_outgoing {
            state.voters_outgoing.push(member.raft_id);
        }
    }
    state
}

pub(super) fn conf_change(change: &Change) -> Option<ConfChangeV2> {
    let mut all = ConfChangeV2::default();
    let single = |raft_id: u64, kind: ConfChangeType| ConfChangeSingle {
        node_id: raft_id,
        change_type: kind,
        ..ConfChangeSingle::default()
    };
    let changes = match change {
        Change::AddLearner { raft_id, .. } => {
            vec![single(*raft_id, ConfChangeType::AddLearnerNode)]
        }
        Change::SetTarget { .. } => return None,
        Change::Promote { raft_id } => vec![single(*raft_id, ConfChangeType::AddNode)],
        Change::Remove { raft_id } => vec![single(*raft_id, ConfChangeType::RemoveNode)],
        Change::EnterJoint { new, old } => {
            all.set_transition(ConfChangeTransition::Explicit);
            vec![single(*new, ConfChangeType::AddNode), single(*old, ConfChangeType::RemoveNode)]
        }
        Change::LeaveJoint => Vec::new(),
    };
    all.set_changes(changes.into());
    Some(all)
}
