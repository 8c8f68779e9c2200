//! The recent events of a node, derived from the differences between its observations.

use std::collections::{BTreeMap, VecDeque};
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use quorate::status::GroupStatus;
use quorate::{Health, NodeId};

use super::text;
use crate::server::observation::Observation;

/// The number of events that are kept.
const EVENTS_MAX: usize = 50;

/// Groups whose leaders change alike within this time share an event.
const SHARED_WITHIN: Duration = Duration::from_secs(3);

/// Something that happened, as this node saw it.
#[derive(Debug)]
pub(super) struct Event {
    /// The time since the start.
    pub(super) at: Duration,
    pub(super) kind: Kind,
    pub(super) text: String,
    /// For a change of leader, the number of groups that it covers.
    change: Option<(Change, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Trouble,
    Recovery,
    /// A leader took over from another.
    Election,
    Notice,
}

/// The events, and the previous values from which the next ones are derived.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// Oldest first.
    events: VecDeque<Event>,
    /// `None` before the first observation.
    health: Option<Discriminant<Health>>,
    leaders: Vec<Leader>,
    peers: BTreeMap<NodeId, Peer>,
    members: Vec<NodeId>,
    snapshots_installed: u64,
}

/// The last leader that a group had.
#[derive(Clone, Copy, Debug, Default)]
struct Leader {
    node: Option<NodeId>,
    term: u64,
    /// Since when the group has had no leader.
    lost_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    outages: u64,
    is_silent: bool,
    /// Changes when the peer's process restarts.
    incarnation: Option<u64>,
}

/// How the leader of a group has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Lost(NodeId),
    Elected { leader: NodeId, previous: Option<NodeId> },
}

impl Timeline {
    pub(super) fn newest_first(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }

    /// Records what has changed since the last observation, causes before their effects.
    pub(super) fn observe(&mut self, at: Duration, observed: &Observation) {
        if self.health.is_none() {
            self.observe_start(at, observed);
        }
        self.observe_peers(at, observed);
        self.observe_members(at, observed);
        if !observed.proposers_rotate() {
            self.observe_leaders(at, &observed.status.groups);
        }
        let installed = observed.metrics.snapshots_installed;
        if std::mem::replace(&mut self.snapshots_installed, installed) < installed {
            self.push(at, Kind::Notice, "This node caught up by installing a snapshot.".into());
        }
        let health = &observed.status.health;
        if self.health.replace(discriminant(health)) != Some(discriminant(health)) {
            let kind = if *health == Health::Ready { Kind::Recovery } else { Kind::Trouble };
            self.push(at, kind, format!("This node is {health}."));
        }
    }

    fn observe_start(&mut self, at: Duration, observed: &Observation) {
        if observed.metrics.recovered_from_crash {
            let text = "This node started again after a crash, a kill or a power loss.";
            self.push(at, Kind::Trouble, text.into());
        } else {
            self.push(at, Kind::Notice, "This node started.".into());
        }
        // Every node waits at its start.
        self.health = Some(discriminant(&Health::Waiting { reason: String::new() }));
    }

    fn observe_peers(&mut self, at: Duration, observed: &Observation) {
        let before = std::mem::take(&mut self.peers);
        for node in observed.peers() {
            let Some(now) = observed.metrics.peers.get(&node) else { continue };
            let before = before.get(&node).copied().unwrap_or_default();
            let mut links = observed.network.iter().flat_map(|network| &network.peers);
            let link = links.find(|link| link.node == node);
            let incarnation = link.and_then(|link| link.incarnation).or(before.incarnation);
            // The counter also reveals an outage that began and ended between two observations.
            let went_silent = now.outages > before.outages;
            if went_silent {
                self.push(at, Kind::Trouble, format!("{node} stopped responding."));
            }
            if before.incarnation.is_some() && incarnation != before.incarnation {
                self.push(at, Kind::Notice, format!("{node} has restarted."));
            }
            if now.is_alive && (went_silent || before.is_silent) {
                self.push(at, Kind::Recovery, format!("{node} responds again."));
            }
            let peer = Peer { outages: now.outages, is_silent: !now.is_alive, incarnation };
            self.peers.insert(node, peer);
        }
    }

    fn observe_members(&mut self, at: Duration, observed: &Observation) {
        let members = observed.members();
        if !self.members.is_empty() && self.members != members {
            let names: Vec<_> = members.iter().map(NodeId::to_string).collect();
            self.push(at, Kind::Notice, format!("The members are now {}.", names.join(", ")));
        }
        self.members = members;
    }

    fn observe_leaders(&mut self, at: Duration, groups: &[GroupStatus]) {
        self.leaders.resize(groups.len(), Leader::default());
        let mut changes: BTreeMap<Change, Vec<(&GroupStatus, Leader)>> = BTreeMap::new();
        for (group, last) in groups.iter().zip(&mut self.leaders) {
            let before = *last;
            let change = match (group.leader, last.node) {
                (None, Some(lost)) if last.lost_at.is_none() => {
                    last.lost_at = Some(at);
                    Change::Lost(lost)
                }
                (Some(leader), previous)
                    if previous != Some(leader)
                        || last.term != group.term
                        || last.lost_at.is_some() =>
                {
                    *last = Leader { node: Some(leader), term: group.term, lost_at: None };
                    Change::Elected { leader, previous }
                }
                _ => continue,
            };
            changes.entry(change).or_default().push((group, before));
        }
        for (change, changed) in changes {
            let (group, before) = changed[0];
            let earlier = if groups.len() > 1 { self.take_recent(at, change) } else { 0 };
            let count = earlier + changed.len();
            let scope = match (groups.len(), count) {
                (1, _) => String::new(),
                (_, 1) => format!(" of {}", group.group),
                _ => format!(" of {count} groups"),
            };
            let term = match (count, group.term) {
                (1, term @ 1..) => format!(" in term {term}"),
                _ => String::new(),
            };
            let pause = before.lost_at.map_or_else(String::new, |lost_at| {
                let pause = text::latency(at.saturating_sub(lost_at).as_secs_f64());
                format!("; the election took {pause}")
            });
            let (kind, text) = match change {
                Change::Lost(node) => {
                    (Kind::Trouble, format!("{node} is no longer the leader{scope}."))
                }
                Change::Elected { leader, previous: None } => {
                    (Kind::Notice, format!("{leader} is the leader{scope}{term}."))
                }
                Change::Elected { leader, previous: Some(previous) } if previous == leader => (
                    Kind::Election,
                    format!("{leader} regained the leadership{scope}{term}{pause}."),
                ),
                Change::Elected { leader, previous: Some(previous) } => (
                    Kind::Election,
                    format!("{leader} replaced {previous} as the leader{scope}{term}{pause}."),
                ),
            };
            self.push(at, kind, text).change = Some((change, count));
        }
    }

    /// Removes a recent event about the same change, and returns its number of groups.
    fn take_recent(&mut self, at: Duration, change: Change) -> usize {
        let position = self.events.iter().rposition(|event| {
            event.at + SHARED_WITHIN > at && event.change.is_some_and(|(other, _)| other == change)
        });
        let removed = position.and_then(|position| self.events.remove(position)?.change);
        removed.map_or(0, |(_, groups)| groups)
    }

    fn push(&mut self, at: Duration, kind: Kind, text: String) -> &mut Event {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(Event { at, kind, text, change: None });
        self.events.back_mut().expect("an event was just added")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes at `second`, and returns the new events.
    fn observe(timeline: &mut Timeline, second: u64, observed: &Observation) -> Vec<String> {
        let at = Duration::from_secs(second);
        timeline.observe(at, observed);
        let new = timeline.events.iter().filter(|event| event.at == at);
        new.map(|event| event.text.clone()).collect()
    }

    #[test]
    fn loss_of_the_leader_is_told_in_order() {
        let (timeline, mut observed) = (&mut Timeline::default(), Observation::example(1));
        let start = ["This node started.", "n2 is the leader in term 1.", "This node is ready."];
        assert_eq!(observe(timeline, 0, &observed), start);
        assert_eq!(observe(timeline, 1, &observed), [""; 0]);

        let peer = observed.metrics.peers.get_mut(&NodeId::new(2)).unwrap();
        (peer.is_alive, peer.outages) = (false, 1);
        observed.status.groups[0].leader = None;
        observed.status.health = Health::Waiting { reason: "no leader".into() };
        assert_eq!(
            observe(timeline, 2, &observed),
            [
                "n2 stopped responding.",
                "n2 is no longer the leader.",
                "This node is waiting: no leader."
            ]
        );
        assert_eq!(observe(timeline, 3, &observed), [""; 0]);

        let mut observed = Observation::example(1);
        observed.metrics.peers.get_mut(&NodeId::new(2)).unwrap().outages = 1;
        let group = &mut observed.status.groups[0];
        (group.leader, group.term) = (Some(NodeId::new(3)), 2);
        assert_eq!(
            observe(timeline, 4, &observed),
            [
                "n2 responds again.",
                "n3 replaced n2 as the leader in term 2; the election took 2 s.",
                "This node is ready."
            ]
        );
    }

    #[test]
    fn groups_share_an_event_and_old_events_are_dropped() {
        let (timeline, mut observed) = (&mut Timeline::default(), Observation::example(100));
        observe(timeline, 0, &observed);
        for term in 2..100 {
            for (second, groups, scope) in [(0, 0..40, "40 groups"), (1, 40..100, "100 groups")] {
                observed.status.groups[groups].iter_mut().for_each(|group| group.term = term);
                let expected = format!("n2 regained the leadership of {scope}.");
                assert_eq!(observe(timeline, 10 * term + second, &observed), [expected]);
            }
        }
        assert_eq!(timeline.newest_first().count(), EVENTS_MAX);
    }

    #[test]
    fn rotating_proposers_are_no_elections() {
        let (timeline, mut observed) = (&mut Timeline::default(), Observation::example(1));
        observed.status.driver = "quorum".into();
        observe(timeline, 0, &observed);
        observed.status.groups[0].leader = Some(NodeId::new(3));
        assert_eq!(observe(timeline, 1, &observed), [""; 0]);
    }
}
