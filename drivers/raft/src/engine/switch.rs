//! Driver switches: finds the committed entries offline, and founds a one-node group from a state.

use quorate_driver_api::{Founding, Inherited};
use quorate_replicator::NodeId;
use quorate_storage::Recovered;

use super::{RaftEngine, unreadable};
use crate::identity::founding::format_nodes;
use crate::membership::{Mark, Members};
use crate::state_record::{Identity, StateRecord};

/// The term of the inherited state. The group's own terms are higher.
const INHERITED_TERM: u64 = 1;

/// The raft id of the only member.
const ALONE: u64 = 1;

/// Founds a one-node group that has committed everything up to the inherited index.
///
/// The data directory is new, so the group is distinct from any earlier one, and ignores messages
/// addressed to the old directory.
pub(super) fn found(inherited: &Inherited) -> Founding {
    let founding = vec![(inherited.node, inherited.incarnation)];
    let mark = Mark { term: INHERITED_TERM, members: Members::founding(&founding) };
    let stored = StateRecord {
        term: INHERITED_TERM,
        vote: ALONE,
        commit: inherited.index,
        identity: Some(Identity { raft_id: ALONE, active: true, founding }),
    };
    Founding { mark: mark.encode(), state: Some(stored.encode()) }
}

/// Marks the whole log as committed. The commit index is written lazily, so acknowledged entries
/// may lie beyond it.
pub(super) fn take_for_decided(log: &mut Recovered) -> Result<(), String> {
    let Some(state) = &log.state else { return Ok(()) };
    let mut stored = StateRecord::decode(state).map_err(|_| unreadable("state in the log"))?;
    let last = log.entries.last().map_or(0, |entry| entry.index);
    stored.commit = stored.commit.max(last);
    log.state = Some(stored.encode());
    Ok(())
}

/// Checks that this node has all committed entries. Only a sole voter can know that offline.
pub(super) fn knows_all(engine: &RaftEngine) -> Result<(), String> {
    let node = engine.node;
    let Some(core) = engine.core() else {
        return Err(format!(
            "{node} is not a member of the group, and does not have its decisions; switch a member"
        ));
    };
    let members = core.members();
    if members.is_sole_voter(core.id()) && core.committed() == core.last() {
        return Ok(());
    }
    let voters: Vec<NodeId> = members.voters().map(|member| member.node).collect();
    let all = format_nodes(&voters);
    let own = members.by_raft_id(core.id());
    if !own.is_some_and(|member| members.is_voter(member)) {
        let what = if own.is_some() { "does not vote in the group" } else { "was removed" };
        return Err(format!(
            "{node} {what}, and may lack decisions of the voters ({all}); switch one of them"
        ));
    }
    let others = voters.iter().filter(|voter| **voter != node);
    let others: Vec<_> = others.map(NodeId::to_string).collect();
    Err(format!(
        "{node} is one of {} voters ({all}), and may lack decisions that the others made without \
         it: start the cluster, remove the others while {node} runs (`quorate member remove {}`), \
         and stop {node} when it is the only voter",
        voters.len(),
        others.join("`, `quorate member remove ")
    ))
}
