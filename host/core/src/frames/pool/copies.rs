//! Copies of frames that other nodes forwarded, kept in case this node becomes the proposer.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_driver_api::Now;
use quorate_replicator::NodeId;

use super::calls::CallId;
use super::pending::Pending;
use super::waiters::Waiters;
use crate::frames::hashed_frame::HashedFrame;

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Each copy with the time since which it has been held.
    queue: VecDeque<(Now, Pending)>,
    /// Whether a copy has expired undecided since the last check.
    was_left_out: bool,
}

impl Copies {
    /// Adds frames forwarded by `from` under `call`, skipping those already in the pool. Returns
    /// the call that now holds the last frame.
    pub(super) fn add(
        &mut self,
        frames: Vec<HashedFrame>,
        (from, may_pass): (NodeId, bool),
        call: CallId,
        now: Now,
        waiters: &mut Waiters,
    ) -> CallId {
        let until = waiters.calls.deadline(call).unwrap_or(now);
        let mut frames = frames.into_iter();
        let mut holder = call;
        while let Some(next) = frames.as_slice().first() {
            let length = next.frame.run().min(frames.len());
            let held = frames.as_slice()[..length]
                .iter()
                .try_fold(holder, |_, hashed| waiters.prolong_existing(hashed, until));
            let run = frames.by_ref().take(length);
            if let Some(held) = held {
                run.for_each(|_| waiters.calls.drop_remote(call));
                holder = held;
                continue;
            }
            holder = call;
            for hashed in run {
                let mut pending = waiters.track(detached(hashed), Some(from), call, 0);
                pending.waiter.may_pass = may_pass;
                waiters.release(&mut pending);
                self.queue.push_back((now, pending));
            }
        }
        holder
    }

    /// Puts frames in front of the other copies, as if they had arrived at `now`.
    pub(super) fn prepend(&mut self, frames: VecDeque<Pending>, now: Now) {
        frames.into_iter().rev().for_each(|pending| self.queue.push_front((now, pending)));
    }

    /// Takes all copies, oldest first.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = Pending> {
        self.queue.drain(..).map(|(_, pending)| pending)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns when the oldest copy arrived.
    pub(super) fn oldest_at(&self) -> Option<Now> {
        self.queue.front().map(|(since, _)| *since)
    }

    /// Notes whether the call of an undecided copy has ended.
    pub(super) fn note_expired(&mut self, waiters: &Waiters) {
        self.was_left_out |= self.queue.iter().any(|(_, pending)| {
            !waiters.calls.waits(pending.waiter.call) && waiters.is_released(pending.frame().id)
        });
    }

    /// Returns whether a copy has expired undecided since the last call.
    pub(super) fn take_left_out(&mut self) -> bool {
        std::mem::take(&mut self.was_left_out)
    }

    pub(super) fn drop_unwanted(&mut self, waiters: &mut Waiters) {
        self.queue = waiters.keep_wanted(std::mem::take(&mut self.queue), |(_, pending)| pending);
    }

    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }
}

/// Copies a frame's bytes, so that the frame does not keep its whole message in memory.
fn detached(mut hashed: HashedFrame) -> HashedFrame {
    let frame = &mut hashed.frame;
    frame.payload = Bytes::copy_from_slice(&frame.payload);
    if let Some(signed) = &mut frame.signed {
        signed.key = Bytes::copy_from_slice(&signed.key);
        signed.signature = Bytes::copy_from_slice(&signed.signature);
    }
    hashed
}
