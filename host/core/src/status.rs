//! The status of a replica: its proposer, its counters, and whether it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Engine, EngineStatus, Now};
use quorate_replicator::{Event, GroupId, GroupStatus, Membership, NodeId, Role, Voting};
use quorate_storage::Index;

use crate::state::GroupState;

/// How often the core refreshes the status of a busy engine.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// How many batches a follower may lag under load, and still count as keeping up.
pub const LAG_MAX: u64 = 16;

#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) driver: &'static str,
    /// The proposer at the end of the last turn. The status reports the leader in `engine` instead.
    proposer: Option<NodeId>,
    /// The cached engine status, when it was read, and whether it may be stale.
    engine: EngineStatus,
    member_data: BTreeMap<NodeId, Bytes>,
    voting: Option<Voting>,
    pub(crate) membership: Membership,
    read_at: Now,
    is_stale: bool,
    has_been_ready: bool,
    accepted: u64,
    rejected: u64,
    timeouts: u64,
    pub(crate) leader_changes: u64,
}

impl Status {
    pub(crate) fn new(
        group: GroupId,
        node: NodeId,
        driver: &'static str,
        engine: EngineStatus,
        now: Now,
    ) -> Self {
        Self {
            group,
            node,
            driver,
            proposer: None,
            // Start without a leader, so that the first refresh reports the leader as a change.
            engine: EngineStatus { proposer: None, ..engine },
            member_data: BTreeMap::new(),
            voting: None,
            membership: Membership::default(),
            read_at: now,
            is_stale: false,
            has_been_ready: false,
            accepted: 0,
            rejected: 0,
            timeouts: 0,
            leader_changes: 0,
        }
    }

    /// Returns the proposer at the end of the last turn.
    pub(crate) const fn proposer(&self) -> Option<NodeId> {
        self.proposer
    }

    /// Returns the last index that the engine has reported as decided.
    pub(crate) const fn decided(&self) -> Index {
        self.engine.decided
    }

    /// Returns whether this node is the proposer, and another voter could take over.
    pub(crate) fn leads_others(&self) -> bool {
        self.proposer == Some(self.node) && self.engine.members.len() > 1
    }

    /// On a leader, returns whether `node` is a voter that responds and hardly lags.
    pub(crate) fn is_ready_successor(&self, node: NodeId) -> bool {
        let peer = self.engine.peers.iter().find(|peer| peer.node == node);
        self.voters().contains(&node)
            && peer.is_some_and(|it| it.note.is_empty() && it.lag.is_some_and(|lag| lag <= LAG_MAX))
    }

    pub(crate) const fn has_been_ready(&self) -> bool {
        self.has_been_ready
    }

    pub(crate) fn voters(&self) -> &[NodeId] {
        &self.engine.members
    }

    pub(crate) fn is_majority(&self, voters: usize) -> bool {
        2 * voters > self.voters().len()
    }

    /// Returns the other voters and learners.
    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> {
        self.voters().iter().chain(&self.engine.learners).copied().filter(|node| *node != self.node)
    }

    /// Returns whether this node is a member, and not the only one.
    #[inline]
    pub(crate) fn has_others(&self) -> bool {
        let EngineStatus { members, learners, .. } = &self.engine;
        members.len() + learners.len() > 1
            && members.iter().chain(learners).any(|it| *it == self.node)
    }

    /// Returns whether this node is the only member.
    pub(crate) fn is_alone(&self) -> bool {
        self.engine.members == [self.node] && self.engine.learners.is_empty()
    }

    pub(crate) const fn count_decided(&mut self, accepted: u64, rejected: u64) {
        self.accepted += accepted;
        self.rejected += rejected;
    }

    pub(crate) const fn count_timeouts(&mut self, calls: usize) {
        self.timeouts += calls as u64;
    }

    /// Reads from the consensus engine which node proposes the next batch, and returns whether that
    /// has changed. Pushes an event to `events` if the engine's status names another leader.
    #[inline]
    pub(crate) fn refresh(
        &mut self,
        now: Now,
        engine: &dyn Engine,
        events: &mut Vec<Event>,
    ) -> bool {
        let proposer = engine.proposer();
        let changed = proposer != self.proposer;
        // `self.engine` is a cached copy of the engine's full status. Keep the copy if the proposer
        // is unchanged and the copy is younger than `STATUS_INTERVAL`. `is_stale` then records that
        // a refresh is still to come.
        let reported = self.engine.proposer;
        self.is_stale = !changed && proposer == reported && now < self.read_at + STATUS_INTERVAL;
        if !self.is_stale {
            self.engine = engine.status();
            self.member_data = engine.member_data();
            self.voting = engine.voting();
            self.membership = engine.membership();
            self.read_at = now;
        }
        self.proposer = proposer;
        let leader = self.engine.proposer;
        if leader != reported {
            self.leader_changes += u64::from(leader.is_some());
            events.push(Event::Leader { group: self.group, leader });
        }
        changed
    }

    /// Reports the replica as ready once it knows a proposer and has applied all batches that it
    /// knows to be decided. Call this only while no delivery is pending.
    #[inline]
    pub(crate) fn check_ready(&mut self, applied: Index, events: &mut Vec<Event>) {
        if self.has_been_ready {
            return;
        }
        // A newly added learner knows of no decided batch yet, and has not caught up.
        let is_new = self.engine.role == Role::Learner && applied == 0;
        let has_caught_up = !is_new && applied >= self.engine.decided;
        if self.proposer.is_some() && has_caught_up {
            self.has_been_ready = true;
            events.push(Event::Ready { group: self.group });
        }
    }

    /// Returns when a stale engine status must be read again.
    #[inline]
    pub(crate) fn wake_at(&self) -> Option<Now> {
        self.is_stale.then(|| self.read_at + STATUS_INTERVAL)
    }

    /// Writes this node's view of the group to `status`, except the fields for log and pool.
    pub(crate) fn write_view(&self, state: &GroupState, status: &mut GroupStatus) {
        let engine = &self.engine;
        status.group = self.group;
        status.role = engine.role;
        status.term = engine.term;
        status.membership = self.membership;
        status.leader = engine.proposer;
        // The cached engine status may be stale, but every applied index was decided.
        status.committed = engine.decided.max(state.applied());
        status.applied = state.applied();
        status.log_time = state.log_time();
        status.protocol = Some(state.protocol().number());
        status.history = state.history_hash().history;
        // These rarely change, and comparing them costs less than copying them.
        if status.members != engine.members || status.learners != engine.learners {
            status.members.clone_from(&engine.members);
            status.learners.clone_from(&engine.learners);
        }
        if status.peers != engine.peers {
            status.peers.clone_from(&engine.peers);
        }
        if status.member_data != self.member_data {
            status.member_data.clone_from(&self.member_data);
        }
        if status.voting != self.voting {
            status.voting.clone_from(&self.voting);
        }
        status.reason.clone_from(&engine.reason);
        status.accepted = self.accepted;
        status.rejected = self.rejected;
        status.timeouts = self.timeouts;
        status.sessions = state.sessions() as u64;
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::PeerStatus;

    use super::*;
    use crate::testing::{Recorder, node, state_at};

    #[test]
    fn replica_becomes_ready_once_with_a_proposer_and_all_decided_batches() {
        let (group, (mut engine, _), mut events) = (GroupId::new(0), Recorder::new(), Vec::new());
        let mut status = Status::new(group, node(1), "test", engine.status(), Now::ZERO);
        status.check_ready(0, &mut events);
        (engine.status.proposer, engine.status.decided) = (Some(node(2)), 3);
        assert!(status.refresh(Now::ZERO, &engine, &mut events));
        for (applied, is_ready) in [(2, false), (3, true), (4, true)] {
            status.check_ready(applied, &mut events);
            assert_eq!(status.has_been_ready(), is_ready);
        }
        assert_eq!(
            events,
            [Event::Leader { group, leader: Some(node(2)) }, Event::Ready { group }]
        );
    }

    #[test]
    fn view_overwrites_an_older_one() {
        let (group, state, mut engine) = (GroupId::new(0), state_at(1), Recorder::new().0.status);
        let write = |engine: &EngineStatus, view: &mut GroupStatus| {
            Status::new(group, node(1), "test", engine.clone(), Now::ZERO).write_view(&state, view);
        };
        let mut view = GroupStatus::new(GroupId::new(1), Role::Leader);
        let changes: [fn(&mut EngineStatus); 5] = [
            |engine| engine.members.push(node(1)),
            |engine| engine.learners.push(node(2)),
            |engine| engine.peers.push(PeerStatus::new(node(2))),
            |engine| engine.reason = Some("no leader".into()),
            |engine| *engine = EngineStatus::new(Role::Learner),
        ];
        for change in changes {
            change(&mut engine);
            write(&engine, &mut view);
            assert_eq!((view.group, view.role, &view.reason), (group, engine.role, &engine.reason));
            assert_eq!((&view.members, &view.learners), (&engine.members, &engine.learners));
            assert_eq!(view.peers, engine.peers);
        }
    }

    #[test]
    fn skipped_refresh_is_repeated_after_the_interval() {
        let (mut engine, _) = Recorder::new();
        let mut status = Status::new(GroupId::new(0), node(1), "test", engine.status(), Now::ZERO);
        engine.status.term = 1;
        status.refresh(Now::ZERO, &engine, &mut Vec::new());
        assert_eq!((status.engine.term, status.wake_at()), (0, Some(STATUS_INTERVAL)));
        status.refresh(STATUS_INTERVAL, &engine, &mut Vec::new());
        assert_eq!((status.engine.term, status.wake_at()), (1, None));
    }
}
