//! Tracks which calls wait for each frame, and so whether the frame is still wanted.
//!
//! A frame is *released* once another node may get it decided: it was forwarded, it is a copy, or
//! the engine abandoned its batch. It may then arrive in any batch, so it is recognized by its id.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use quorate_driver_api::Now;
use quorate_replicator::{Decision, FrameId, NodeId, ProposeError};

use super::calls::{CallId, Calls};
use super::load::Loads;
use super::pending::{Pending, Waiter};
use crate::calls::completion::Completion;
use crate::frames::content::{Content, Fingerprint};
use crate::frames::hashed_frame::HashedFrame;

/// A waiter for a frame that another node may get decided.
#[derive(Debug)]
struct Released {
    fingerprint: Fingerprint<Vec<u8>>,
    call: CallId,
    slot: u32,
    /// The number of the frame's latest forward.
    forwarded: Option<u64>,
    /// Whether a snapshot was installed after the frame was released. The skipped batches may have
    /// decided the frame.
    is_skipped: bool,
}

impl Released {
    fn new(pending: &Pending, forwarded: Option<u64>) -> Self {
        let Waiter { call, slot, .. } = pending.waiter;
        let fingerprint = pending.hashed.content().fingerprint();
        Self { fingerprint, call, slot, forwarded, is_skipped: false }
    }

    fn waits_for(&self, content: Content<'_>) -> bool {
        content.matches(self.fingerprint.resolve(|bytes| bytes))
    }
}

/// Most frames have one waiter, but a vector would grow to four at once.
fn room_for_one() -> Vec<Released> {
    Vec::with_capacity(1)
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    pub(super) calls: Calls,
    pub(super) loads: Loads,
    arrivals: u32,
    /// Undelivered frames that are released, with all their waiters. Uses a randomly seeded hash,
    /// because clients choose the ids.
    released: HashMap<FrameId, Vec<Released>, foldhash::fast::RandomState>,
}

impl Waiters {
    /// Adds a frame to its sender's load. The frame's result goes to `slot` of `call`.
    #[inline]
    pub(super) fn track(
        &mut self,
        hashed: HashedFrame,
        from: Option<NodeId>,
        call: CallId,
        slot: u32,
    ) -> Pending {
        self.loads.add(&hashed.frame, from);
        self.arrivals = self.arrivals.wrapping_add(1);
        let waiter =
            Waiter { call, slot, arrival: self.arrivals, is_released: false, may_pass: false };
        Pending { hashed, waiter, from }
    }

    /// Restores the order in which frames have entered the pool.
    pub(super) fn sort_by_arrival(&self, frames: &mut [Pending]) {
        frames.sort_by_key(|it| Reverse(self.arrivals.wrapping_sub(it.waiter.arrival)));
    }

    /// Subtracts a frame that leaves the pool from its sender's load.
    #[inline]
    pub(super) fn forget(&mut self, pending: &Pending) {
        self.loads.remove(pending.frame(), pending.from);
    }

    /// Returns the runs in `queue` that contain a wanted frame, and drops the others.
    pub(super) fn keep_wanted<T>(
        &mut self,
        mut queue: VecDeque<T>,
        pending: impl Fn(&T) -> &Pending,
    ) -> VecDeque<T> {
        if queue.iter().all(|it| self.is_wanted(pending(it))) {
            return queue;
        }
        let mut wanted = VecDeque::with_capacity(queue.len());
        while let Some(next) = queue.front() {
            let length = pending(next).frame().run().min(queue.len());
            let is_wanted = queue.iter().take(length).any(|it| self.is_wanted(pending(it)));
            for next in queue.drain(..length) {
                match is_wanted {
                    true => wanted.push_back(next),
                    false => self.forget(pending(&next)),
                }
            }
        }
        wanted
    }

    /// Returns whether a call still waits for the frame and the frame has not been delivered.
    #[inline]
    pub(super) fn is_wanted(&self, pending: &Pending) -> bool {
        let waiter = &pending.waiter;
        (!waiter.is_released || self.is_released(pending.frame().id))
            && self.calls.waits(waiter.call)
    }

    /// Returns whether any frame is released.
    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Returns whether a frame is released and has not been delivered.
    pub(super) fn is_released(&self, id: FrameId) -> bool {
        self.released.contains_key(&id)
    }

    /// Releases a frame, unless it was released before.
    pub(super) fn release(&mut self, pending: &mut Pending) {
        if !pending.waiter.is_released {
            pending.waiter.is_released = true;
            self.released
                .entry(pending.frame().id)
                .or_insert_with(room_for_one)
                .push(Released::new(pending, None));
        }
    }

    /// Releases a frame as part of forward `number`. Returns `false` if the frame has been answered
    /// and is sent only as part of its run.
    pub(super) fn forward(&mut self, pending: &mut Pending, number: u64) -> bool {
        let (id, Waiter { call, slot, is_released, .. }) = (pending.frame().id, pending.waiter);
        if is_released && !self.released.contains_key(&id) {
            return false;
        }
        let waiting = self.released.entry(id).or_insert_with(room_for_one);
        let known = waiting.iter_mut().find(|known| (known.call, known.slot) == (call, slot));
        match known {
            Some(known) => known.forwarded = Some(number),
            None => {
                waiting.push(Released::new(pending, Some(number)));
                pending.waiter.is_released = true;
            }
        }
        true
    }

    /// Returns the call that holds a frame, if the frame is already in the pool.
    ///
    /// Extends that call's deadline to `until`, because a frame must not expire before the frames
    /// that follow it.
    pub(super) fn prolong_existing(&mut self, hashed: &HashedFrame, until: Now) -> Option<CallId> {
        let waiting = self.released.get(&hashed.frame.id)?;
        let calls = &mut self.calls;
        let mut waiting = waiting.iter().filter(|known| known.waits_for(hashed.content()));
        waiting.find(|known| calls.prolong(known.call, until)).map(|known| known.call)
    }

    /// Records that a snapshot replaced batches that may have decided the released frames.
    pub(super) fn mark_skipped(&mut self) {
        self.released.values_mut().flatten().for_each(|released| released.is_skipped = true);
    }

    /// Answers and removes the waiters of a released frame: all of them, or only those of forward
    /// `only`. Passes the forward of each to `on_answered`. Returns whether the frame was released.
    pub(super) fn answer_released(
        &mut self,
        content: Content<'_>,
        only: Option<u64>,
        answer: &Result<Decision, ProposeError>,
        completed: &mut Vec<Completion>,
        mut on_answered: impl FnMut(u64),
    ) -> bool {
        let Entry::Occupied(mut entry) = self.released.entry(content.frame.id) else {
            return false;
        };
        let waiting = entry.get_mut();
        let ends =
            |it: &mut Released| it.waits_for(content) && (only.is_none() || it.forwarded == only);
        for released in waiting.extract_if(.., ends) {
            // An ended session no longer records whether a skipped batch decided the frame.
            let is_unknown =
                released.is_skipped && matches!(answer, Err(ProposeError::SessionEnded));
            if self.calls.is_remote(released.call) {
                self.calls.drop_remote(released.call);
            } else {
                let answer = if is_unknown { Ok(Decision::Timeout) } else { answer.clone() };
                self.calls.answer(released.call, released.slot, answer, completed);
            }
            if let Some(number) = released.forwarded {
                on_answered(number);
            }
        }
        if waiting.is_empty() {
            entry.remove();
        }
        true
    }

    /// Forgets the released frames whose calls have all ended.
    pub(super) fn drop_abandoned(&mut self) {
        self.released.retain(|_, waiting| {
            waiting.retain(|released| self.calls.waits(released.call));
            !waiting.is_empty()
        });
    }

    /// Fails all calls and forgets all frames.
    pub(super) fn end(&mut self, error: &ProposeError, completed: &mut Vec<Completion>) {
        self.calls.end(error, completed);
        self.released.clear();
        self.loads = Loads::default();
    }

    pub(super) fn shrink(&mut self) {
        self.released.shrink_to_fit();
    }
}
