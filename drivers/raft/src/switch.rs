//! Support for `quorate driver switch`, which hands a node's state from one driver to another.
//!
//! A *driver* is a consensus protocol. The new driver starts from this node's data alone, so the
//! node must have every committed entry.

use quorate_driver_api::{Founding, Inherited, Recovered};
use quorate_replicator::NodeId;

use crate::core::Core;
use crate::errors::{Unreadable, format_nodes};
use crate::membership::{Mark, Members, RaftId};
use crate::state_record::{Identity, StateRecord};

/// The term assigned to the other driver's entries. The new group's terms are higher.
const INHERITED_TERM: u64 = 1;

const SOLE_MEMBER: RaftId = 1;

/// Founds a one-node group that has committed everything up to the inherited index.
///
/// The data directory is new, so the group is distinct from any earlier one, and ignores messages
/// addressed to the old directory.
pub(crate) fn found_group(inherited: &Inherited) -> Founding {
    let founders = vec![(inherited.node, inherited.incarnation)];
    let mark = Mark { term: INHERITED_TERM, members: Members::founding(&founders) };
    let record = StateRecord {
        term: INHERITED_TERM,
        vote: SOLE_MEMBER,
        commit: inherited.index,
        identity: Some(Identity { raft_id: SOLE_MEMBER, is_member: true, founders }),
    };
    Founding { mark: mark.encode(), state: Some(record.encode()) }
}

/// Marks the whole log as committed. The commit index is written lazily, so acknowledged entries
/// may lie beyond it.
pub(crate) fn commit_whole_log(log: &mut Recovered) -> Result<(), Unreadable> {
    let Some(state) = &log.state else { return Ok(()) };
    let mut record = StateRecord::decode(state).map_err(|_| Unreadable::State)?;
    let last = log.entries.last().map_or(0, |entry| entry.index);
    record.commit = record.commit.max(last);
    log.state = Some(record.encode());
    Ok(())
}

/// Checks that this node has all committed entries. Only a sole voter can know that offline.
///
/// `core` is the node's Raft state machine, or `None` if it has never become a member.
pub(crate) fn check_has_all_commits(
    node: NodeId,
    core: Option<&Core>,
) -> Result<(), MayLackCommits> {
    let Some(core) = core else {
        return Err(MayLackCommits::NotMember { node });
    };
    let members = core.members();
    if members.is_sole_voter(core.id()) && core.committed() == core.last_index() {
        return Ok(());
    }
    let voters = members.voter_nodes().collect();
    Err(match members.by_raft_id(core.id()) {
        _ if core.is_voter() => MayLackCommits::OtherVoters { node, voters },
        Some(_) => MayLackCommits::Learner { node, voters },
        None => MayLackCommits::Removed { node, voters },
    })
}

/// Why this node may lack committed entries, and so cannot switch to another driver.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MayLackCommits {
    #[error(
        "{node} is not a member of the group, so it has none of its data; switch the driver on a \
         member instead"
    )]
    NotMember { node: NodeId },
    #[error(
        "{node} is a learner, so it may lack committed entries; switch the driver on one of the \
         voters instead: {}",
        format_nodes(voters.iter().copied())
    )]
    Learner { node: NodeId, voters: Vec<NodeId> },
    #[error(
        "{node} was removed, so it may lack committed entries; switch the driver on one of the \
         voters instead: {}",
        format_nodes(voters.iter().copied())
    )]
    Removed { node: NodeId, voters: Vec<NodeId> },
    #[error(
        "{node} is one of {} voters ({}), so it may lack entries that the others committed; start \
         the cluster, remove the others while {node} runs ({}), and stop {node} when it is the \
         only voter",
        voters.len(),
        format_nodes(voters.iter().copied()),
        removal_commands(*node, voters)
    )]
    OtherVoters { node: NodeId, voters: Vec<NodeId> },
}

/// Formats the commands that remove all `voters` except `node`.
fn removal_commands(node: NodeId, voters: &[NodeId]) -> String {
    let others = voters.iter().filter(|voter| **voter != node);
    let others: Vec<_> = others.map(ToString::to_string).collect();
    format!("`quorate member remove {}`", others.join("`, `quorate member remove "))
}
