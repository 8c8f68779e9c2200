//! Lets the groups of a node take turns on its links.
//!
//! All groups share the queue to a peer. If each filled a window of its own, a batch would wait in
//! that queue for longer than any timeout. So a group counts the undecided bytes of the others
//! against its window, and keeps its large writes in the pool until they fit.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::GroupId;

/// Undecided bytes count only while a link of this rate could be carrying them, and at most for
/// [`RESERVATION_TIME_MAX`]. A group that decides nothing thus cannot stop the others.
const BYTES_PER_MS_MIN: usize = 80;
const RESERVATION_TIME_MAX: Duration = Duration::from_secs(10);

/// A group keeps its place in the queue for this long while it cannot send, such as in an election.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(1);

/// Batches and forwards have separate windows. With one, two nodes could each fill theirs with a
/// forward that only the other can propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Batches,
    Forwards,
}

/// The use that all groups of a node make of its links.
///
/// A host with several groups passes it to [`HostCore::turn_on`](crate::HostCore::turn_on).
#[derive(Debug, Default)]
pub struct SharedLinks {
    windows: [Window; 2],
    due: Vec<GroupId>,
}

#[derive(Debug, Default)]
struct Window {
    /// The undecided bytes of each group, and until when they count.
    reservations: BTreeMap<GroupId, (usize, Now)>,
    /// The groups that wait for capacity, oldest first, and until when each keeps its place.
    queue: Vec<(GroupId, Now)>,
}

/// What one group learns of the others before its turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rivals {
    /// How many other groups send large writes, or wait to.
    pub(crate) groups: usize,
    /// Their bytes in each lane, or `usize::MAX` if one of them is next in the queue.
    pub(crate) bytes: [usize; 2],
}

/// What became of the large writes of a group in one lane, during one turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) undecided_bytes: usize,
    pub(crate) has_sent: bool,
    pub(crate) has_more: bool,
    pub(crate) lacks_room: bool,
}

impl SharedLinks {
    /// Returns a group that needs a turn, because its writes may fit now.
    pub fn pop_due(&mut self) -> Option<GroupId> {
        self.due.pop()
    }

    pub(crate) fn rivals_of(&mut self, group: GroupId, now: Now) -> Rivals {
        let mut rivals = Rivals::default();
        for (window, bytes) in self.windows.iter_mut().zip(&mut rivals.bytes) {
            window.queue.retain(|(_, until)| now < *until);
            for (_, reservation) in
                window.reservations.iter().filter(|it| *it.0 != group && now < it.1.1)
            {
                (rivals.groups, *bytes) = (rivals.groups + 1, *bytes + reservation.0);
            }
            rivals.groups += window.queue.iter().filter(|it| it.0 != group).count();
            if window.next().is_some_and(|next| next != group) {
                *bytes = usize::MAX;
            }
        }
        rivals
    }

    pub(crate) fn record(&mut self, group: GroupId, usage: [Usage; 2], now: Now) {
        for (window, usage) in self.windows.iter_mut().zip(usage) {
            let next = window.next();
            window.update_queue(group, usage, now);
            if window.update_reservation(group, usage, now) || window.next() != next {
                self.due.extend(window.next().filter(|next| *next != group));
            }
        }
    }
}

impl Window {
    fn next(&self) -> Option<GroupId> {
        self.queue.first().map(|(group, _)| *group)
    }

    fn update_queue(&mut self, group: GroupId, usage: Usage, now: Now) {
        if usage.has_sent || !usage.has_more {
            self.queue.retain(|(waiting, _)| *waiting != group);
        }
        if usage.lacks_room {
            match self.queue.iter_mut().find(|(waiting, _)| *waiting == group) {
                Some((_, until)) => *until = now + PLACE_KEPT_FOR,
                None => self.queue.push((group, now + PLACE_KEPT_FOR)),
            }
        }
    }

    /// Returns whether the reservation has shrunk.
    fn update_reservation(&mut self, group: GroupId, usage: Usage, now: Now) -> bool {
        let (bytes, before) =
            (usage.undecided_bytes, self.reservations.get(&group).map_or(0, |it| it.0));
        if bytes == 0 {
            self.reservations.remove(&group);
        } else if before == 0 || usage.has_sent {
            let all = self.reservations.values().fold(bytes, |sum, it| sum + it.0) - before;
            let time = Duration::from_millis((all / BYTES_PER_MS_MIN) as u64);
            self.reservations.insert(group, (bytes, now + time.min(RESERVATION_TIME_MAX)));
        } else {
            self.reservations.entry(group).and_modify(|reservation| reservation.0 = bytes);
        }
        bytes < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Usage =
        Usage { undecided_bytes: 0, has_sent: false, has_more: false, lacks_room: false };
    const SENT: Usage = Usage { undecided_bytes: 80_000, has_sent: true, ..IDLE };
    const WAITS: Usage = Usage { has_more: true, lacks_room: true, ..IDLE };

    /// Returns the group that the turn wakes.
    fn turn(links: &mut SharedLinks, group: u32, usage: Usage, ms: u64) -> Option<GroupId> {
        links.record(GroupId::new(group), [usage, IDLE], Duration::from_millis(ms));
        links.pop_due()
    }

    fn bytes_before(links: &mut SharedLinks, group: u32, ms: u64) -> [usize; 2] {
        links.rivals_of(GroupId::new(group), Duration::from_millis(ms)).bytes
    }

    #[test]
    fn groups_get_room_in_the_order_in_which_they_lacked_it() {
        let links = &mut SharedLinks::default();
        for (group, usage) in [(1, SENT), (3, WAITS), (2, WAITS), (3, WAITS)] {
            assert_eq!(turn(links, group, usage, 0), None);
        }
        assert_eq!([2, 3].map(|it| bytes_before(links, it, 0)), [[usize::MAX, 0], [80_000, 0]]);
        assert_eq!(turn(links, 1, WAITS, 0), Some(GroupId::new(3)));
        assert_eq!(turn(links, 3, SENT, 0), Some(GroupId::new(2)));
        assert_eq!(turn(links, 2, IDLE, 0), Some(GroupId::new(1)));
    }

    #[test]
    fn group_that_neither_decides_nor_sends_soon_stops_holding_up_the_others() {
        for usage in [SENT, WAITS] {
            let links = &mut SharedLinks::default();
            turn(links, 1, usage, 0);
            turn(links, 1, Usage { has_sent: false, lacks_room: false, ..usage }, 900);
            assert_eq!([999, 1000].map(|ms| bytes_before(links, 2, ms)[0] > 0), [true, false]);
        }
    }
}
