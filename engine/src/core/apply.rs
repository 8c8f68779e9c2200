//! Applies decided, durable batches, and answers the callers that wait for them.

use quorate_driver_api::{DecodedBatch, Deliver, Input, Now, Placed, Verdict};
use quorate_replicator::planted;
use quorate_replicator::{Accepted, Decision, Frame, GroupId, LogTime, ReadError};
use quorate_storage::{Body, Entry};

use super::{HostCore, before};
use crate::effects::{Effects, Fetch, FetchFor};
use crate::hashed_frame::HashedFrame;
use crate::preview::Preview;
use crate::reads::ReadKind;
use crate::responders::{Answer, Responders};
use crate::sessions::Lookup;
use crate::subscriptions::{FETCH_BYTES, Next};

impl<C: Responders> HostCore<C> {
    /// Applies decided, durable batches until `frames_left` is used up. Returns whether any batch
    /// was applied.
    pub(super) fn deliver(
        &mut self,
        now: Now,
        frames_left: &mut usize,
        effects: &mut Effects<C>,
    ) -> bool {
        let mut applied = false;
        while *frames_left > 0 && self.stopped.is_none() && self.installing.is_none() {
            let durable = self.durable;
            planted!(DeliveredEarly, durable = self.out.last_seq());
            if self.deliveries.front().is_none_or(|next| next.after > durable) {
                break;
            }
            let next = self.deliveries.pop_front().expect("the queue is not empty");
            match next.what {
                Deliver::Batch { entry, mark, proof } => {
                    let frames = self.apply(now, &entry, effects);
                    if self.stopped.is_some() {
                        // The batch was not applied, so its mark must not end up in a checkpoint.
                        break;
                    }
                    self.mark = mark;
                    self.checkpoint(now, effects);
                    self.proved.delivered(entry, proof);
                    *frames_left = frames_left.saturating_sub(frames);
                    applied = true;
                }
                Deliver::Install { index, mark } => {
                    self.installing = Some((index, mark));
                    effects.install = Some(index);
                }
            }
        }
        if self.reads.count() > 0 {
            self.serve_reads(effects);
        }
        applied
    }

    /// Applies one decided batch, and returns its number of frames.
    pub(super) fn apply(&mut self, now: Now, entry: &Entry, effects: &mut Effects<C>) -> usize {
        let placed = Placed { index: entry.index, tag: entry.tag };
        let before = self.state.extent();
        let placed_here = self.pool.deliver(placed);
        let is_remote = placed_here.is_none() && matches!(entry.body, Body::Frames(_));
        let (applied, waiters, count) = match (placed_here, &entry.body) {
            // This node placed the batch, so it already has the frames and their waiters.
            (Some((stamped, frames)), Body::Frames(bytes)) => {
                let waiters: Vec<_> = frames.iter().map(|pending| pending.waiter).collect();
                let frames = frames.into_iter().map(|pending| pending.hashed);
                (self.state.apply(entry.index, stamped, frames), waiters, bytes.len())
            }
            (_, Body::Frames(bytes)) => match DecodedBatch::decode(bytes) {
                Ok(batch) if !self.state.agrees(&batch.head.witness) => {
                    // The simulator matches "differs", so that text must not change.
                    self.fault(
                        format!(
                            "this node's history at index {} differs from that of the proposer of \
                             index {}: the state machine is not deterministic, or the data was \
                             modified; compare the nodes' versions, then restore this node from \
                             another one or a backup",
                            batch.head.witness.index, entry.index
                        ),
                        effects,
                    );
                    return 0;
                }
                Ok(batch) => {
                    let mut preview = Preview::new(&self.state);
                    if let Some(reason) = batch.frames.iter().find_map(|it| preview.unknown(it)) {
                        self.fault(
                            format!(
                                "index {} contains a frame that this version does not support: \
                                 {reason}; upgrade this node to continue",
                                entry.index
                            ),
                            effects,
                        );
                        return 0;
                    }
                    let frames = batch.frames.into_iter().map(HashedFrame::from);
                    (
                        self.state.apply(entry.index, batch.head.log_time, frames),
                        Vec::new(),
                        bytes.len(),
                    )
                }
                Err(error) => {
                    self.fault(
                        format!(
                            "entry {} of the log cannot be read: {error}; it may have been written \
                             by a newer version",
                            entry.index
                        ),
                        effects,
                    );
                    return 0;
                }
            },
            (_, Body::Empty | Body::Members(_)) => {
                (self.state.apply(entry.index, LogTime::ZERO, std::iter::empty()), Vec::new(), 0)
            }
        };
        let frames = applied.decisions.len();
        let had_released = self.pool.has_released();
        self.counters.accepted += applied.accepted.len() as u64;
        self.counters.rejected += applied.rejected;
        if !waiters.is_empty() {
            for (waiter, decision) in waiters.into_iter().zip(applied.decisions) {
                self.pool.answer(waiter, decision, &mut effects.answers);
            }
        } else if had_released {
            for ((id, hash), decision) in self.state.last_batch_frames().zip(&applied.decisions) {
                self.pool.answer_released(id, hash, decision, &mut effects.answers);
            }
        }
        if had_released {
            self.pool.drop_unwanted();
        }
        if !self.subscriptions.is_empty() {
            let accepted = applied.accepted.into_iter().map(|frame| Accepted {
                position: self.state.position_of(entry.index, frame.slot),
                frame: frame.frame,
            });
            self.subscriptions.applied(entry.index, accepted.collect());
        }
        self.observe_log_time(now, is_remote);
        self.state.grow(count);
        self.compaction.applied(entry.index, before, self.state.extent(), now);
        self.reads.applied(placed);
        self.step(
            now,
            Input::Applied { index: entry.index, state: self.state.history_hash().history },
        );
        frames
    }

    pub(super) fn serve_reads(&mut self, effects: &mut Effects<C>) {
        for waiting in self.reads.served(self.state.applied()) {
            effects.answers.push(match waiting.what {
                ReadKind::Barrier(responder) => Answer::Read(responder, Ok(self.state.position())),
                ReadKind::Decision(id, responder) => Answer::Decision(
                    responder,
                    match self.state.lookup(id) {
                        Lookup::Decided(decision) => Ok(decision),
                        Lookup::Undecided => Ok(Decision::Undecided),
                        Lookup::Ended => Err(ReadError::Forgotten),
                    },
                ),
            });
        }
    }

    /// Checks the candidates whose predecessors are all applied (R10). Returns whether there were
    /// any.
    pub(super) fn check_candidates(&mut self, now: Now) -> bool {
        let applied = self.state.applied();
        let ready = self.checks.extract_if(.., |(_, entry)| entry.index <= applied + 1);
        let ready: Vec<_> = ready.collect();
        for (ticket, entry) in &ready {
            let verdict = match entry.index == applied + 1 {
                true => self.verdict(now, entry),
                false => Verdict::Invalid,
            };
            self.step(now, Input::Checked { ticket: *ticket, verdict });
        }
        !ready.is_empty()
    }

    /// Returns whether a candidate is valid as the next batch.
    fn verdict(&self, now: Now, entry: &Entry) -> Verdict {
        let Body::Frames(bytes) = &entry.body else { return Verdict::Valid };
        let Ok(batch) = DecodedBatch::decode(bytes) else { return Verdict::Invalid };
        let stamp = batch.head.log_time;
        let (largest, mut preview) = (self.config.frame_bytes_max, Preview::new(&self.state));
        let is_next = stamp >= self.state.log_time()
            // The proposer of a candidate has applied all decided batches. Not every node can check
            // an older hash, and a node that found a mismatch would stop at this batch.
            && batch.head.witness == self.state.history_hash()
            && batch.frames.iter().all(|frame| {
                frame.payload.len() <= largest
                    && self.serves(frame)
                    && !preview.is_harmful(frame)
            });
        let drift = self.config.log_time_drift_max;
        let early = self.clock.until(before(stamp, drift), now);
        let is_behind = before(self.clock.estimate(now), 2 * drift) > stamp;
        match is_next {
            false => Verdict::Invalid,
            true if !early.is_zero() => Verdict::Ahead(early),
            true if is_behind => Verdict::Behind,
            true => Verdict::Valid,
        }
    }

    /// Returns whether a frame belongs to this group. Reads would never see a frame that the wrong
    /// group decided.
    pub(super) fn serves(&self, frame: &Frame) -> bool {
        GroupId::of(&frame.shard, self.config.groups) == self.config.group
    }

    /// Advances the local clock to match the last applied batch.
    ///
    /// Another node's batch also sets the clock back, unless the engine manages the clock.
    /// Otherwise a fast clock would make log time jump when this node becomes the proposer.
    pub(super) fn observe_log_time(&mut self, now: Now, is_remote: bool) {
        planted!(LogTimeBack, return);
        if is_remote && !self.reports_clock {
            self.clock.set(self.state.log_time(), now);
            return;
        }
        let is_late =
            self.clock.observe(before(self.state.log_time(), self.clock_uncertainty), now);
        if is_late && self.reports_clock {
            self.inputs.push_back(Input::Clock(self.clock.estimate(now)));
        }
    }

    pub(super) fn serve_subscribers(&mut self, effects: &mut Effects<C>) {
        if self.subscriptions.is_empty() || self.durable < self.restored {
            return;
        }
        loop {
            let next = self.subscriptions.next(self.epoch(), self.state.applied());
            if next.is_empty() {
                return;
            }
            for next in next {
                match next {
                    Next::Chunk(chunk) => effects.chunks.push(chunk),
                    Next::Fetch(id, from, until) => effects.fetches.push(Fetch {
                        reader: FetchFor::Subscription(id),
                        range: from..until,
                        bytes_max: FETCH_BYTES,
                    }),
                }
            }
        }
    }
}
