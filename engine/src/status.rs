//! The status of a replica: its proposer, its counters, and whether it is ready or has stopped.

use std::time::Duration;

use quorate_driver_api::{Engine, EngineStatus, Now};
use quorate_replicator::{Event, GroupId, GroupStatus, NodeId, Role};
use quorate_storage::Index;

use crate::state::GroupState;
use crate::stopped::Stopped;

/// How often the core refreshes the status of a busy engine.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) driver: &'static str,
    /// The proposer at the end of the last turn.
    proposer: Option<NodeId>,
    /// The cached engine status, when it was read, and whether it may be stale.
    engine: EngineStatus,
    read_at: Now,
    is_stale: bool,
    has_been_ready: bool,
    stopped: Option<Stopped>,
    accepted: u64,
    rejected: u64,
    timeouts: u64,
}

impl Status {
    pub(crate) const fn new(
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
            engine,
            read_at: now,
            is_stale: false,
            has_been_ready: false,
            stopped: None,
            accepted: 0,
            rejected: 0,
            timeouts: 0,
        }
    }

    /// Returns the proposer at the end of the last turn.
    pub(crate) const fn proposer(&self) -> Option<NodeId> {
        self.proposer
    }

    /// Returns whether this node is the proposer, and another voter could take over.
    pub(crate) fn leads_others(&self) -> bool {
        self.proposer == Some(self.node) && self.engine.members.len() > 1
    }

    pub(crate) const fn is_ready(&self) -> bool {
        self.has_been_ready && !self.is_stopped()
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    pub(crate) const fn stopped(&self) -> Option<&Stopped> {
        self.stopped.as_ref()
    }

    pub(crate) fn stop(&mut self, stopped: Stopped) {
        self.stopped = Some(stopped);
    }

    pub(crate) const fn count_decided(&mut self, accepted: u64, rejected: u64) {
        self.accepted += accepted;
        self.rejected += rejected;
    }

    pub(crate) const fn count_timeouts(&mut self, calls: usize) {
        self.timeouts += calls as u64;
    }

    /// Reads the engine's proposer, and its status if that is due. Returns whether the proposer has
    /// changed.
    pub(crate) fn refresh(
        &mut self,
        now: Now,
        engine: &dyn Engine,
        events: &mut Vec<Event>,
    ) -> bool {
        let leader = engine.proposer();
        let changed = leader != self.proposer;
        self.is_stale = !changed && now < self.read_at + STATUS_INTERVAL;
        if !self.is_stale {
            self.engine = engine.status();
            self.read_at = now;
        }
        if changed {
            self.proposer = leader;
            events.push(Event::Leader { group: self.group, leader });
        }
        changed
    }

    /// Reports the replica as ready once it knows a proposer and has applied all batches that it
    /// knows to be decided. Call this only while no delivery is pending.
    pub(crate) fn check_ready(&mut self, applied: Index, events: &mut Vec<Event>) {
        // A newly added learner knows of no decided batch yet, and has not caught up.
        let is_new = self.engine.role == Role::Learner && applied == 0;
        let has_caught_up = !is_new && applied >= self.engine.decided;
        if !self.has_been_ready && self.proposer.is_some() && has_caught_up {
            self.has_been_ready = true;
            events.push(Event::Ready { group: self.group });
        }
    }

    /// Returns when a stale engine status must be read again.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        self.is_stale.then(|| self.read_at + STATUS_INTERVAL)
    }

    /// Returns this node's view of the group, without the fields for the log and the pool.
    pub(crate) fn view(&self, state: &GroupState) -> GroupStatus {
        let engine = self.engine.clone();
        let mut status = GroupStatus::new(self.group, engine.role);
        status.term = engine.term;
        status.leader = self.proposer;
        // The cached engine status may be stale, but every applied index was decided.
        status.committed = engine.decided.max(state.applied());
        status.applied = state.applied();
        status.log_time = state.log_time();
        status.history = state.history_hash().history;
        status.members = engine.members;
        status.learners = engine.learners;
        status.peers = engine.peers;
        status.reason = engine.reason;
        status.accepted = self.accepted;
        status.rejected = self.rejected;
        status.timeouts = self.timeouts;
        status.sessions = state.sessions() as u64;
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Recorder, node};

    #[test]
    fn replica_becomes_ready_once_with_a_proposer_and_all_decided_batches() {
        let (group, (mut engine, _), mut events) = (GroupId::new(0), Recorder::new(), Vec::new());
        let mut status = Status::new(group, node(1), "test", engine.status(), Now::ZERO);
        status.check_ready(0, &mut events);
        (engine.status.proposer, engine.status.decided) = (Some(node(2)), 3);
        assert!(status.refresh(Now::ZERO, &engine, &mut events));
        for (applied, is_ready) in [(2, false), (3, true), (4, true)] {
            status.check_ready(applied, &mut events);
            assert_eq!(status.is_ready(), is_ready);
        }
        assert_eq!(
            events,
            [Event::Leader { group, leader: Some(node(2)) }, Event::Ready { group }]
        );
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
