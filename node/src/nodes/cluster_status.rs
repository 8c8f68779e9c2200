//! Reads the statuses that nodes report, for all commands that depend on them.

use std::time::Duration;

use quorate::error::StatusError;
use quorate::status::{GroupStatus, MemberRole};
use quorate::{Client, Health, Kv, NodeId, Status};

/// How long to wait for the status of a node.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Shown for a member that is missing from the client configuration.
pub(crate) const NOT_ASKED: &str = "not asked: it is not in [client.nodes]";

/// The status of each configured node, or the error from querying it.
pub(crate) type Statuses = Vec<(NodeId, Result<Status, StatusError>)>;

/// Returns the first group's status from the most advanced node. A new learner knows the term long
/// before it knows the members.
pub(crate) fn newest(statuses: &Statuses) -> Option<&GroupStatus> {
    let known = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
    known.flat_map(|status| status.groups.first()).max_by_key(|group| (group.term, group.applied))
}

/// Returns a hint for a timeout: the health of the serving node, and where to find more.
pub(crate) fn status_hint(kv: &Kv) -> String {
    let Status { node, health, .. } = kv.session().backend().status();
    match health {
        Health::Ready => "`quorate status` shows the health of the nodes".into(),
        health => format!("{node} is {health}; `quorate status` shows the health of all nodes"),
    }
}

/// Returns the voters of a group, and then its learners.
pub(crate) fn members(group: &GroupStatus) -> impl Iterator<Item = (NodeId, MemberRole)> {
    let voters = group.members.iter().map(|node| (*node, MemberRole::Voter));
    voters.chain(group.learners.iter().map(|node| (*node, MemberRole::Learner)))
}

/// Says in one line where a client reaches each node.
pub(crate) fn addresses(client: &Client) -> String {
    let nodes =
        client.nodes().into_iter().map(|(node, at)| format!("{node} at {}", at.escape_debug()));
    format!("addresses: {}", nodes.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use quorate::GroupId;
    use quorate::config::Durability;
    use quorate::status::Role;

    use super::*;

    #[test]
    fn learner_that_awaits_its_snapshot_is_not_asked_for_the_members() {
        let status = |(node, applied)| {
            let node = NodeId::new(node);
            let mut status = Status::new(node, "raft", Durability::Disk, Health::Ready);
            status.groups.push(GroupStatus::new(GroupId::new(0), Role::Follower));
            status.groups[0].applied = applied;
            (node, Ok(status))
        };
        assert_eq!(newest(&[(1, 9), (4, 0)].map(status).into()).unwrap().applied, 9);
    }
}
