//! Wake-ups. An idle group decides nothing, so a node that has work asks the others to start.

use quorate_driver_api::Output;

use super::send;
use super::view::View;
use crate::message;

/// Whether the next height is needed: it has started, or some node has work for it.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    is_awake: bool,
}

impl Wakeup {
    pub(super) const fn is_awake(&self) -> bool {
        self.is_awake
    }

    /// Marks the next height as needed without notifying the peers. They learn of it from this
    /// node's proposal or vote.
    pub(super) const fn wake_self(&mut self) {
        self.is_awake = true;
    }

    /// Asks all validators to start the next height, unless this node is already awake.
    pub(super) fn wake_all(&mut self, view: &View, out: &mut Output) {
        if !std::mem::replace(&mut self.is_awake, true) {
            send::urgent(view.others(), message::wake(&view.chain, view.next()), out);
        }
    }

    /// Handles a validator's request to start `height`.
    pub(super) const fn on_wake(&mut self, height: u64, view: &View) {
        self.is_awake |= height == view.next();
    }

    /// Goes idle at the end of a height.
    pub(super) const fn reset(&mut self) {
        self.is_awake = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::first_of_four;

    #[test]
    fn peers_are_woken_once_per_height() {
        let (view, mut out) = (first_of_four(), Output::default());
        let mut wakeup = Wakeup::default();
        wakeup.wake_all(&view, &mut out);
        wakeup.wake_all(&view, &mut out);
        assert_eq!(out.sends.len(), 1);
        wakeup.reset();
        wakeup.wake_all(&view, &mut out);
        assert_eq!(out.sends.len(), 2);
    }

    #[test]
    fn only_request_for_next_height_wakes() {
        for height in 0..3 {
            let mut wakeup = Wakeup::default();
            wakeup.on_wake(height, &first_of_four());
            assert_eq!(wakeup.is_awake(), height == 1, "{height}");
        }
    }
}
