//! Holds large writes in the pool while [other groups](crate::frames::shared_links) fill the links.

use std::collections::VecDeque;

use super::pace::{Pace, SMALL_BYTES};
use super::pending::Pending;
use super::turns;
use crate::frames::hashed_frame::cost;
use crate::frames::shared_links::{Lane, Rivals, Usage};

#[derive(Debug, Default)]
pub(crate) struct Share {
    pub(crate) rivals: Rivals,
    pub(super) usage: [Usage; 2],
    /// Whether the last turn has held large writes back.
    pub(super) lacked_room: bool,
    /// Whether the next large batch or forward has waited for capacity.
    pub(super) has_waited: bool,
}

impl Share {
    /// Returns how many frames may leave the front of `idle`. Small writes move there if the others
    /// must wait. The group itself has `own_bytes` undecided in this lane.
    pub(super) fn admit(
        &mut self,
        (lane, own_bytes): (Lane, usize),
        idle: &mut VecDeque<Pending>,
        pace: &Pace,
    ) -> usize {
        let next = next_bytes(idle, pace.bytes());
        let all = self.rivals.bytes[lane as usize].saturating_add(own_bytes + next);
        if next < SMALL_BYTES || all <= pace.window_bytes() {
            return usize::MAX;
        }
        (self.usage[lane as usize].lacks_room, self.has_waited) = (true, true);
        turns::promote_small(idle, SMALL_BYTES / 2)
    }
}

/// Returns the size of the runs that fill the next batch.
fn next_bytes(idle: &VecDeque<Pending>, full: usize) -> usize {
    let (mut frames, mut bytes) = (idle.iter().map(Pending::frame), 0);
    while let Some(first) = frames.next().filter(|_| bytes < full) {
        bytes += cost(first) + frames.by_ref().take(first.run() - 1).map(cost).sum::<usize>();
    }
    bytes
}
