//! Converts members and membership changes to the configuration types of `raft`.

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};

use crate::membership::{Change, ConfigOp, Members};

/// Returns the configuration, with all ids in ascending order.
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

/// Returns `None` for a change that does not concern `raft`.
pub(super) fn conf_change(change: &Change) -> Option<ConfChangeV2> {
    let single = |op: ConfigOp| {
        let (node_id, change_type) = match op {
            ConfigOp::AddLearner(id) => (id, ConfChangeType::AddLearnerNode),
            ConfigOp::AddVoter(id) => (id, ConfChangeType::AddNode),
            ConfigOp::Remove(id) => (id, ConfChangeType::RemoveNode),
        };
        ConfChangeSingle { node_id, change_type, ..ConfChangeSingle::default() }
    };
    let changes: Vec<_> = change.config_ops()?.into_iter().map(single).collect();
    let mut conf_change = ConfChangeV2::default();
    if changes.len() > 1 {
        // The driver proposes the entry that leaves the joint configuration, in its own encoding.
        conf_change.set_transition(ConfChangeTransition::Explicit);
    }
    conf_change.set_changes(changes.into());
    Some(conf_change)
}
