//! Decides when a node fetches its status for a client.
//!
//! The status has an entry for each group. With many groups, it is therefore fetched less often.
//! Events and changes of the health have priority over the counters.

use std::time::Duration;

use quorate_replicator::{Health, Status};
use tokio::time::Instant;

/// If only counters can have changed, the pause between two fetches is this many times the minimum.
const COUNTERS_SLOWDOWN: u32 = 20;

/// A shorter pause is not worth a timer.
const PAUSE_MIN: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct StatusSchedule {
    fetched_at: Instant,
    pause: Duration,
    is_wanted: bool,
    health: Option<Health>,
}

impl StatusSchedule {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { fetched_at: now, pause: Duration::ZERO, is_wanted: true, health: None }
    }

    /// Notes the health of the node. Call this at the shortest interval of the counters.
    pub(crate) fn tick(&mut self, now: Instant, health: Health) {
        self.is_wanted |= self.health.as_ref() != Some(&health)
            || now >= self.fetched_at + self.pause * COUNTERS_SLOWDOWN;
        self.health = Some(health);
    }

    pub(crate) const fn changed(&mut self) {
        self.is_wanted = true;
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.is_wanted.then(|| self.fetched_at + self.pause)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.wake_at().is_some_and(|at| at <= now)
    }

    pub(crate) fn fetched(&mut self, now: Instant, status: &Status) {
        let pause = Some(status.poll_pause()).filter(|pause| *pause >= PAUSE_MIN);
        (self.fetched_at, self.pause, self.is_wanted) = (now, pause.unwrap_or_default(), false);
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Durability, GroupId, GroupStatus, NodeId, Role};

    use super::*;

    #[test]
    fn status_of_many_groups_is_fetched_rarely_unless_there_is_news() {
        let mut status = Status::new(NodeId::new(1), "raft", Durability::Disk, Health::Ready);
        status.groups = vec![GroupStatus::new(GroupId::new(0), Role::Leader); 1000];
        let (began, ms) = (Instant::now(), Duration::from_millis);
        let mut schedule = StatusSchedule::new(began);
        schedule.tick(began, Health::Ready);
        for (at, health, is_due) in [
            (1999, Health::Ready, false),
            (2000, Health::Ready, true),
            (99, Health::StorageFull, false),
            (100, Health::Ready, true),
        ] {
            schedule.fetched(began, &status);
            schedule.tick(began + ms(at), health);
            assert_eq!(schedule.is_due(began + ms(at)), is_due, "at {at} ms");
        }
    }
}
