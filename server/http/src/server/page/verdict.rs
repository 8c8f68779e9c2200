//! The headline of the page: how the cluster is doing, and which failures it still tolerates.

use quorate::{Health, NodeId};

use super::text;
use crate::server::observation::Observation;

/// The state of the cluster, as this node sees it.
#[derive(Debug)]
pub(super) struct Verdict {
    /// The class of the style sheet.
    pub(super) class: &'static str,
    pub(super) state: &'static str,
    pub(super) summary: String,
}

impl Verdict {
    pub(super) fn of(observed: &Observation) -> Self {
        let status = &observed.status;
        let is_up = |node: NodeId| match node == status.node {
            true => !matches!(status.health, Health::Closed | Health::Faulted { .. }),
            false => observed.is_alive(node),
        };
        let groups = status.active_groups().filter(|group| !group.members.is_empty());
        let Some(weakest) = groups.min_by_key(|group| group.failures_tolerated(is_up)) else {
            let summary = "This node knows no members yet.".into();
            return Self { class: "bad", state: "not ready", summary };
        };
        let (tolerated, voters) = (weakest.failures_tolerated(is_up), weakest.members.len());
        let up = weakest.members.iter().filter(|node| is_up(**node)).count();
        let (class, state) = match tolerated {
            None => ("bad", "no quorum"),
            _ if status.health != Health::Ready => ("bad", "not ready"),
            _ if status.problems.iter().any(|it| it.blocks_writes) => ("bad", "writes blocked"),
            _ if !observed.peers().all(is_up) => ("warning", "degraded"),
            _ if !status.problems.is_empty() => ("warning", "needs attention"),
            _ => ("good", "healthy"),
        };
        let further = if up < voters { "further " } else { "" };
        let outlook = match tolerated {
            None => "That is no quorum".into(),
            Some(0) => format!("The cluster tolerates no {further}failure"),
            Some(1) => format!("The cluster tolerates 1 {further}failure"),
            Some(count) => format!("The cluster tolerates {count} {further}failures"),
        };
        let voters = text::counted(voters as u64, "voter", "voters");
        let verb = if up == 1 { "responds" } else { "respond" };
        Self { class, state, summary: format!("{up} of {voters} {verb}. {outlook}.") }
    }
}

#[cfg(test)]
mod tests {
    use quorate::status::Voting;

    use super::*;

    #[test]
    fn verdict_follows_the_voting_power() {
        let mut observed = Observation::example(1);
        let verdict = |observed: &Observation| {
            let Verdict { state, summary, .. } = Verdict::of(observed);
            format!("{state}: {summary}")
        };
        let healthy = "healthy: 3 of 3 voters respond. The cluster tolerates";
        assert_eq!(verdict(&observed), format!("{healthy} 1 failure."));
        let powers = [(1, 1), (2, 1), (3, 2)].map(|(node, power)| (NodeId::new(node), power));
        observed.status.groups[0].voting = Some(Voting::new(powers, 3));
        assert_eq!(verdict(&observed), format!("{healthy} no failure."));
        observed.metrics.peers.remove(&NodeId::new(3));
        assert_eq!(verdict(&observed), "no quorum: 2 of 3 voters respond. That is no quorum.");
    }
}
