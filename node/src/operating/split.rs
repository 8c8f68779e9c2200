//! Finds the signs that the nodes of one cluster continue different histories.
//!
//! A node that joins, lags or was removed has a prefix of the common history, and shows no sign.

use std::collections::BTreeMap;

use quorate::status::{GroupStatus, ProblemKind, Role, Timeline};
use quorate::{GroupId, Health, NodeId, Status};

use crate::nodes::cluster_status::Statuses;
use crate::terminal::escape::escaped;

/// What to do about a split.
pub(crate) const ADVICE: &str = "Writes to one part never reach the other. Take the nodes of one \
    part out of service, and add new ones to the other; see “Lost quorum” in docs/backup.md. If \
    only the replies of your program differ, see docs/troubleshooting.md instead.";

/// The views of one group.
type Views<'a> = [(NodeId, &'a GroupStatus)];

/// Describes each kind of sign once. Returns nothing if the cluster is whole.
pub(crate) fn signs(statuses: &Statuses) -> Vec<String> {
    let mut groups: BTreeMap<GroupId, Vec<_>> = BTreeMap::new();
    for status in known(statuses) {
        for group in &status.groups {
            groups.entry(group.group).or_default().push((status.node, group));
        }
    }
    let mut signs = Vec::new();
    if let timelines @ [_, _, ..] = &timelines(statuses)[..] {
        signs.extend(timelines.iter().map(|(timeline, nodes)| {
            let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
            format!("timeline {timeline} is on {}", nodes.join(", "))
        }));
    }
    signs.extend(groups.values().find_map(|views| different_histories(views)));
    signs.extend(groups.values().find_map(|views| rivals(views)));
    // A node can also detect a split with nodes that are not its members, and that this command
    // therefore has not asked.
    let mut problems = known(statuses).flat_map(|status| &status.problems);
    let reported = problems.find(|it| it.kind == ProblemKind::ClusterSplit.name());
    signs.extend(reported.map(|problem| escaped(&problem.message).to_string()));
    signs
}

/// Returns the timelines that the nodes report, each with its nodes.
pub(crate) fn timelines(statuses: &Statuses) -> Vec<(Timeline, Vec<NodeId>)> {
    let mut by_id = BTreeMap::new();
    for status in known(statuses) {
        // A node may hide its indexes from the client, but one that is ready has data.
        let hides_data =
            status.health == Health::Ready && status.groups.iter().any(|it| it.log_first == 0);
        if let Some(timeline) = status.timeline().or_else(|| hides_data.then_some(Timeline::FIRST))
        {
            by_id.entry(timeline.id).or_insert((timeline, Vec::new())).1.push(status.node);
        }
    }
    by_id.into_values().collect()
}

fn known(statuses: &Statuses) -> impl Iterator<Item = &Status> {
    statuses.iter().filter_map(|(_, status)| status.as_ref().ok())
}

/// Finds two nodes with different hashes at one index.
fn different_histories(views: &Views<'_>) -> Option<String> {
    let (a, b, view) =
        pair(views, |a, b| a.applied > 0 && a.applied == b.applied && a.history != b.history)?;
    Some(format!(
        "{a} and {b} have different histories of {} at batch {}",
        view.group, view.applied
    ))
}

/// Finds two nodes that decide without each other.
///
/// Two leaders alone are no sign: one may not have learned of the other's election yet.
fn rivals(views: &Views<'_>) -> Option<String> {
    let decides = |view: &GroupStatus| {
        matches!(view.role, Role::Leader | Role::Validator) && view.reason.is_none()
    };
    let outsiders = |a: &GroupStatus, b: &GroupStatus| {
        a.members.iter().filter(|member| !b.members.contains(member)).count()
    };
    // The nodes that a recovery has left behind still count the survivor as a member.
    let has_own_majority = |a: &GroupStatus, b: &GroupStatus| 2 * outsiders(a, b) > a.members.len();
    let (a, b, view) = pair(views, |a, b| {
        let are_apart = match (a.role, b.role) {
            (Role::Leader, Role::Leader) => {
                a.term == b.term || has_own_majority(a, b) || has_own_majority(b, a)
            }
            // A validator keeps its role however far it lags, so it may list earlier members.
            _ => outsiders(a, b) == a.members.len(),
        };
        decides(a) && decides(b) && are_apart
    })?;
    Some(format!("{a} and {b} decide the batches of {} without each other", view.group))
}

/// Returns the first two nodes whose views are in `conflict`, and the view of the first.
fn pair<'a>(
    views: &Views<'a>,
    conflict: impl Fn(&GroupStatus, &GroupStatus) -> bool,
) -> Option<(NodeId, NodeId, &'a GroupStatus)> {
    views.iter().enumerate().find_map(|(index, (node, view))| {
        let (other, _) = views[index + 1..].iter().find(|(_, other)| conflict(view, other))?;
        Some((*node, *other, *view))
    })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use quorate::config::Durability;

    use super::*;

    /// Returns a view whose history is a prefix of the common one.
    fn view(role: Role, term: u64, applied: u8, members: &[u64]) -> GroupStatus {
        let mut view = GroupStatus::new(GroupId::new(0), role);
        (view.term, view.applied, view.history) = (term, applied.into(), [applied; 32]);
        view.members = members.iter().copied().map(NodeId::new).collect();
        view
    }

    fn signs_of(views: impl IntoIterator<Item = GroupStatus>) -> Vec<String> {
        let statuses = (1..).map(NodeId::new).zip(views).map(|(node, view)| {
            let mut status = Status::new(node, "raft", Durability::Disk, Health::Ready);
            status.groups.push(view);
            (node, Ok(status))
        });
        signs(&statuses.collect())
    }

    #[test]
    fn deposed_lagging_removed_and_joining_nodes_are_no_split() {
        let forked = Timeline::FIRST.fork(7, SystemTime::now());
        let with_data = [
            view(Role::Leader, 3, 9, &[1, 2, 3]),
            view(Role::Leader, 2, 8, &[1, 2, 4]),
            view(Role::Follower, 3, 8, &[1, 2, 3]),
            view(Role::Follower, 1, 2, &[4, 7, 8]),
        ];
        let with_data = with_data.map(|mut view| {
            view.timeline = forked;
            view
        });
        let joining = view(Role::Learner, 0, 0, &[]);
        assert_eq!(signs_of(with_data.into_iter().chain([joining])), [""; 0]);
    }

    #[test]
    fn each_sign_shows_a_split_by_itself() {
        let leader = || view(Role::Leader, 3, 9, &[1]);
        let mut other = view(Role::Follower, 3, 9, &[1, 2]);
        other.history = [0; 32];
        let histories = "n1 and n2 have different histories of g0 at batch 9";
        assert_eq!(signs_of([leader(), other.clone()]), [histories]);

        (other.applied, other.timeline) = (8, Timeline::FIRST.fork(7, SystemTime::now()));
        let forked = "timeline 0000000000000007 (forked from first) is on n2";
        assert_eq!(signs_of([leader(), other]), ["timeline first is on n1", forked]);

        for rival in [
            view(Role::Leader, 3, 8, &[1, 2]),
            view(Role::Leader, 2, 8, &[1, 2, 3]),
            view(Role::Validator, 9, 8, &[2]),
        ] {
            let rivals = "n1 and n2 decide the batches of g0 without each other";
            assert_eq!(signs_of([leader(), rival]), [rivals]);
        }
    }
}
