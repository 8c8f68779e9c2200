//! Which groups need a turn, and when.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The groups that need a turn now, and the timers of the others. Idle groups cost no time.
#[derive(Debug)]
pub(crate) struct Schedule {
    /// The groups that need a turn, longest-waiting first.
    due: VecDeque<usize>,
    timers: BTreeSet<(Duration, usize)>,
    groups: Vec<Scheduled>,
}

/// Where a group is in the schedule.
#[derive(Clone, Copy, Debug, Default)]
struct Scheduled {
    is_due: bool,
    timer: Option<Duration>,
}

impl Schedule {
    /// Creates a schedule in which every group needs a turn.
    pub(crate) fn new(groups: usize) -> Self {
        let groups = vec![Scheduled::default(); groups];
        let mut schedule = Self { due: VecDeque::new(), timers: BTreeSet::new(), groups };
        schedule.wake_all();
        schedule
    }

    /// Schedules a turn for the group. Its timer stays, because most turns do not change it.
    pub(crate) fn wake(&mut self, group: usize) {
        if !std::mem::replace(&mut self.groups[group].is_due, true) {
            self.due.push_back(group);
        }
    }

    pub(crate) fn wake_all(&mut self) {
        (0..self.groups.len()).for_each(|group| self.wake(group));
    }

    /// Schedules a turn for each group whose timer has expired.
    pub(crate) fn wake_expired(&mut self, now: Duration) {
        while let Some((_, group)) = self.timers.first().filter(|(at, _)| *at <= now).copied() {
            self.set_timer(group, None);
            self.wake(group);
        }
    }

    /// Returns the number of groups that need a turn.
    pub(crate) fn due(&self) -> usize {
        self.due.len()
    }

    pub(crate) fn is_due(&self, group: usize) -> bool {
        self.groups[group].is_due
    }

    /// Takes the group that has waited longest for its turn.
    pub(crate) fn pop(&mut self) -> Option<usize> {
        let group = self.due.pop_front()?;
        self.groups[group].is_due = false;
        Some(group)
    }

    /// Sets when the group needs its next turn if no command arrives.
    pub(crate) fn set_timer(&mut self, group: usize, timer: Option<Duration>) {
        let before = std::mem::replace(&mut self.groups[group].timer, timer);
        if before == timer {
            return;
        }
        if let Some(at) = before {
            self.timers.remove(&(at, group));
        }
        if let Some(at) = timer {
            self.timers.insert((at, group));
        }
    }

    /// Returns the earliest timer.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(schedule: &mut Schedule) -> Vec<usize> {
        std::iter::from_fn(|| schedule.pop()).collect()
    }

    #[test]
    fn busy_group_waits_behind_the_others() {
        let mut schedule = Schedule::new(3);
        assert_eq!(schedule.pop(), Some(0));
        schedule.wake(0);
        schedule.wake(2);
        assert_eq!(turns(&mut schedule), [1, 2, 0]);
    }

    #[test]
    fn only_the_last_timer_of_a_group_expires() {
        let at = Duration::from_secs;
        let mut schedule = Schedule::new(2);
        turns(&mut schedule);
        schedule.set_timer(0, Some(at(1)));
        schedule.set_timer(0, Some(at(3)));
        schedule.set_timer(1, Some(at(2)));
        schedule.wake_expired(at(2));
        assert_eq!((turns(&mut schedule), schedule.wake_at()), (vec![1], Some(at(3))));
    }
}
