//! The serials of one session that one group may have to remember.

use std::collections::VecDeque;

use crate::limits::SESSION_UNSETTLED_MAX;

/// All serials from the oldest unsettled one on, in ascending order.
///
/// A frame settles every serial below a bound, so the group also remembers the finished serials
/// that follow an unfinished one.
#[derive(Default)]
pub(super) struct Window(VecDeque<Slot>);

struct Slot {
    serial: u64,
    state: SerialState,
}

/// The state of the attempt that holds a serial.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SerialState {
    /// The application holds the attempt and may resume it.
    Idle,
    /// A proposal waits for the decision.
    Running,
    /// The attempt was dropped.
    Finished,
}

impl Window {
    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= SESSION_UNSETTLED_MAX
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.0.front().map(|slot| slot.serial)
    }

    pub(super) fn push(&mut self, serial: u64) {
        self.0.push_back(Slot { serial, state: SerialState::Idle });
    }

    /// Sets the state of `serial`, unless it is settled.
    pub(super) fn set(&mut self, serial: u64, state: SerialState) {
        if let Some(at) = self.find(serial) {
            self.0[at].state = state;
        }
        while self.0.pop_front_if(|slot| slot.state == SerialState::Finished).is_some() {}
    }

    fn find(&self, serial: u64) -> Option<usize> {
        // Serials are consecutive, unless the session has also used other groups.
        let distance = usize::try_from(serial.checked_sub(self.oldest()?)?).ok();
        distance
            .filter(|at| self.0.get(*at).is_some_and(|slot| slot.serial == serial))
            .or_else(|| self.0.binary_search_by_key(&serial, |slot| slot.serial).ok())
    }

    /// Settles the oldest serial if its attempt is idle. Returns whether the window has a free
    /// slot.
    pub(super) fn evict_oldest(&mut self) -> bool {
        if let Some(&Slot { serial, state: SerialState::Idle }) = self.0.front() {
            self.set(serial, SerialState::Finished);
        }
        !self.is_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_is_found_whether_or_not_gaps_precede_it() {
        let mut window = Window::default();
        [4, 5, 7, 8, 20].into_iter().for_each(|serial| window.push(serial));
        let found = [3, 4, 5, 6, 7, 8, 20, 21].map(|serial| window.find(serial));
        assert_eq!(found, [None, Some(0), Some(1), None, Some(2), Some(3), Some(4), None]);
    }

    #[test]
    fn running_serial_is_never_evicted() {
        let mut window = Window::default();
        (1..=SESSION_UNSETTLED_MAX as u64).for_each(|serial| window.push(serial));
        window.set(1, SerialState::Running);
        window.set(2, SerialState::Finished);
        assert!(!window.evict_oldest());
        assert_eq!(window.oldest(), Some(1));
        window.set(1, SerialState::Idle);
        assert!(window.evict_oldest());
        assert_eq!(window.oldest(), Some(3));
    }
}
