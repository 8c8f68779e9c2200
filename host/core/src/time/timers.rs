//! The timers that an engine has set.

use std::time::Duration;

use quorate_driver_api::{Now, TimerId};

/// The timers of one engine. An engine has only a few, and sets them far more often than they
/// expire.
#[derive(Debug)]
pub(crate) struct Timers {
    /// Each timer with its expiry, sorted by id.
    set: Vec<(TimerId, Now)>,
    earliest: Option<Now>,
}

impl Timers {
    pub(crate) const fn new() -> Self {
        Self { set: Vec::new(), earliest: None }
    }

    /// Returns when the next timer expires.
    pub(crate) const fn earliest(&self) -> Option<Now> {
        self.earliest
    }

    /// Drains `changes` in order. Each sets a timer to expire after a delay, or cancels it.
    pub(crate) fn update(&mut self, now: Now, changes: &mut Vec<(TimerId, Option<Duration>)>) {
        for (id, after) in changes.drain(..) {
            match (self.set.binary_search_by_key(&id, |(id, _)| *id), after) {
                (Ok(position), Some(after)) => self.set[position].1 = now + after,
                (Err(position), Some(after)) => self.set.insert(position, (id, now + after)),
                (Ok(position), None) => drop(self.set.remove(position)),
                (Err(_), None) => {}
            }
        }
        self.find_earliest();
    }

    /// Removes the expired timers, and passes them to `on_expired` in the order of their ids.
    #[inline]
    pub(crate) fn expire(&mut self, now: Now, mut on_expired: impl FnMut(TimerId)) {
        if self.earliest.is_some_and(|at| at <= now) {
            self.set.extract_if(.., |(_, at)| *at <= now).for_each(|(id, _)| on_expired(id));
            self.find_earliest();
        }
    }

    fn find_earliest(&mut self) {
        self.earliest = self.set.iter().map(|(_, at)| *at).min();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_change_counts_and_timers_expire_once_in_the_order_of_their_ids() {
        let (mut timers, ms) = (Timers::new(), Duration::from_millis);
        let changes = [(3, Some(5)), (1, Some(1)), (2, Some(2)), (4, Some(9))].into_iter();
        let changes = changes.chain([(1, Some(7)), (2, None), (5, None)]);
        timers
            .update(ms(10), &mut changes.map(|(id, after)| (TimerId(id), after.map(ms))).collect());
        assert_eq!(timers.earliest(), Some(ms(15)));
        for (now, expected, earliest) in
            [(14, &[][..], Some(15)), (17, &[1, 3], Some(19)), (19, &[4], None)]
        {
            let mut expired = Vec::new();
            timers.expire(ms(now), |id| expired.push(id.0));
            assert_eq!((&expired[..], timers.earliest()), (expected, earliest.map(ms)));
        }
    }
}
