//! Frames that this node has forwarded and that are not yet decided.

use std::collections::VecDeque;

use quorate_replicator::{Decision, ProposeError};

use super::pending::Pending;
use super::waiters::Waiters;
use crate::calls::completion::Completion;
use crate::frames::content::Content;
use crate::frames::hashed_frame::cost;

/// Frames that were forwarded to another node together.
#[derive(Debug)]
struct Forwarded {
    /// Increases by one with each forward.
    number: u64,
    frames: Vec<Pending>,
    bytes: usize,
    /// The number of frames that are still wanted.
    left: usize,
}

#[derive(Debug, Default)]
pub(super) struct Forwards {
    /// Forwards in send order. They are removed from the front once no longer wanted.
    queue: VecDeque<Forwarded>,
    next_number: u64,
    /// Whether the oldest forward has been decided since the last check.
    has_moved: bool,
}

impl Forwards {
    /// Adds a forward and returns its number.
    pub(super) fn push(&mut self, mut frames: Vec<Pending>, waiters: &mut Waiters) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let mut left = 0;
        for pending in &mut frames {
            left += usize::from(waiters.forward(pending, number));
        }
        let bytes = frames.iter().map(|pending| cost(pending.frame())).sum();
        self.queue.push_back(Forwarded { number, frames, bytes, left });
        number
    }

    /// Takes the frames of the newest forward.
    pub(super) fn pop_newest(&mut self) -> Option<Vec<Pending>> {
        self.queue.pop_back().map(|forwarded| forwarded.frames)
    }

    pub(super) fn bytes(&self) -> usize {
        self.queue.iter().map(|forwarded| forwarded.bytes).sum()
    }

    /// Returns the total size of the undecided forwards that are each smaller than `bytes`.
    ///
    /// A forward is one packet of frames. It is undecided while any of its frames is `left`.
    pub(super) fn bytes_below(&self, bytes: usize) -> usize {
        self.queue.iter().filter(|it| it.left > 0 && it.bytes < bytes).map(|it| it.bytes).sum()
    }

    /// Returns the number of the oldest forward.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.queue.front().map(|oldest| oldest.number)
    }

    /// Returns whether the oldest forward has been decided since the last call.
    pub(super) fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.has_moved)
    }

    /// Returns the undecided, still wanted frames of each forward, in order.
    ///
    /// Abandoned frames are left out even if they share a forward with wanted ones. Otherwise the
    /// second part of a call could be decided without the first.
    pub(super) fn wanted(&self, waiters: &Waiters) -> impl Iterator<Item = Vec<&Pending>> {
        self.queue.iter().map(|forwarded| {
            let (mut rest, mut wanted) = (&forwarded.frames[..], Vec::new());
            while let Some(next) = rest.first() {
                let run;
                (run, rest) = rest.split_at(next.frame().run().min(rest.len()));
                if run.iter().any(|pending| waiters.is_wanted(pending)) {
                    wanted.extend(run);
                }
            }
            wanted
        })
    }

    /// Answers all waiters of a released frame that was delivered.
    pub(super) fn decided(
        &mut self,
        frame: Content<'_>,
        answer: &Result<Decision, ProposeError>,
        waiters: &mut Waiters,
        completed: &mut Vec<Completion>,
    ) {
        let oldest = self.oldest();
        if waiters.answer_released(frame, None, answer, completed, |it| self.count_down(it)) {
            self.drop_decided(waiters);
        }
        self.has_moved |= self.oldest() != oldest;
    }

    /// Fails the waiters of a refused forward. Waiters for other copies of its frames keep waiting.
    pub(super) fn refuse(
        &mut self,
        number: u64,
        error: &ProposeError,
        waiters: &mut Waiters,
        completed: &mut Vec<Completion>,
    ) {
        let Some(refused) = self.queue.iter().find(|it| it.number == number) else { return };
        let released = refused.frames.iter().filter(|it| it.waiter.is_released);
        let frames: Vec<_> = released.map(|it| it.hashed.clone()).collect();
        let (only, answer) = (Some(number), Err(error.clone()));
        for hashed in frames {
            let frame = hashed.content();
            if waiters.answer_released(frame, only, &answer, completed, |it| self.count_down(it)) {
                self.drop_decided(waiters);
            }
        }
    }

    /// Recounts the wanted frames after calls have timed out.
    pub(super) fn recount(&mut self, waiters: &mut Waiters) {
        for forwarded in &mut self.queue {
            forwarded.left = forwarded.frames.iter().filter(|it| waiters.is_wanted(it)).count();
        }
        self.drop_decided(waiters);
    }

    /// Records that a frame of forward `number` is answered, unless the forward was taken back.
    fn count_down(&mut self, number: u64) {
        if let Some(position) = self.oldest().and_then(|first| number.checked_sub(first))
            && let Some(forwarded) = self.queue.get_mut(position as usize)
        {
            forwarded.left -= 1;
        }
    }

    /// Drops forwards from the front of the queue while they have no wanted frames.
    fn drop_decided(&mut self, waiters: &mut Waiters) {
        while let Some(oldest) = self.queue.pop_front_if(|oldest| oldest.left == 0) {
            oldest.frames.iter().for_each(|pending| waiters.forget(pending));
        }
    }

    pub(super) fn shrink(&mut self) {
        self.queue.shrink_to_fit();
    }
}
