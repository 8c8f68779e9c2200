//! The pool of frames (proposed writes) that await a decision. A *call* is one client request with
//! one or more frames.
//!
//! ```text
//!   propose -> idle -> placed (in a batch that the engine drives) ----> delivered
//!                ^ \                    |                                ^
//!                |  +-> forwarded ------|---- (another node's batch) ----+
//!                |          |           |
//!                +- taken back -- released   offered again; may be decided twice, applied once
//! ```
//!
//! 1. A frame is either idle, in one placed batch, forwarded to another node, or delivered (R8).
//!    A [repeat](repeats) waits beside the placed batches.
//! 2. A forwarded or released frame may be decided in its first batch while it waits for another.
//!    The pool recognizes the frame by its id, answers the caller, and does not offer it again.
//! 3. A frame is dropped if no caller waits for it and it was never handed out.
//! 4. The frames of a signed run stay adjacent and move together. All are offered as long as one of
//!    them is wanted. The others have been answered, and are not answered again.

mod calls;
mod copies;
mod forwards;
mod load;
pub(super) mod pace;
mod pending;
mod repeats;
mod share;
mod turns;
mod waiters;

use std::collections::{BTreeMap, VecDeque};

use quorate_driver_api::{Now, Placed};
use quorate_replicator::limits::{BATCH_BYTES_MAX, BATCH_FRAMES_MAX, BATCH_RUNS_MAX};
use quorate_replicator::{Decision, Frame, LogTime, NodeId, ProposeError, planted};
use quorate_storage::Index;
use tracing::{Level, enabled, trace};

use crate::calls::completion::{Completion, ResponderId};
use crate::frames::content::Content;
use crate::frames::hashed_frame::{HashedFrame, cost};
use crate::frames::resend_timeouts::ResendTimeouts;
use crate::frames::shared_links::{Lane, Usage};
use copies::Copies;
use forwards::Forwards;
use pace::{Pace, SMALL_BYTES, Sample};
use pending::Waiter;
use share::Share;
use waiters::Waiters;

pub(crate) use calls::CallId;
pub(crate) use load::Load;
pub(crate) use pending::{Pending, local_calls};

/// For how many batches after a timeout a proposer looks for repeats. The search is not free.
const BATCHES_WITH_RETRIES: u8 = 64;

/// Moves frames between the queues of the diagram above.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// The callers that wait for the decisions.
    waiters: Waiters,
    /// The frames that are neither in a batch nor forwarded.
    idle: VecDeque<Pending>,
    /// The undecided batches that this node has given to its consensus engine.
    placed: VecDeque<PlacedBatch>,
    /// Frames that equal one in a placed batch. They wait for its decision instead of being
    /// proposed.
    repeats: VecDeque<Pending>,
    /// Until this many further batches are placed, a caller that has timed out may try again.
    batches_with_retries: u8,
    /// Fits the size of batches and forwards to the speed of the links.
    pub(crate) pace: Pace,
    /// How long to wait for a decision before frames are forwarded again.
    pub(crate) patience: ResendTimeouts,
    /// This group's share of the links, which all groups of the node use.
    pub(crate) share: Share,
    /// The batch or forward that is being timed for `pace`.
    sample: Option<(Dispatch, Sample)>,
    /// The size of the last batch that was taken.
    taken_bytes: usize,
    /// Whether the next frame was too large to share the last batch with the small writes that
    /// overtook it. No write may overtake that frame again, or it could starve.
    is_large_next: bool,
    forwards: Forwards,
    /// Copies of other nodes' frames, held in case this node becomes the proposer.
    copies: Copies,
    /// The newest batch or forward, until it is collected for the latency metrics.
    dispatch: Option<Dispatch>,
    /// Calls that the state machine has not checked yet, because it was busy in a job. The value is
    /// whether disk space was short when the call arrived. The frames of these calls must not be
    /// proposed or forwarded before the check.
    unchecked: BTreeMap<CallId, bool>,
}

/// Frames that have left the idle queue together.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dispatch {
    /// The batch at this index.
    Placed(Index),
    /// The forward with this number.
    Forwarded(u64),
}

/// A batch that the engine drives.
#[derive(Debug)]
struct PlacedBatch {
    placed: Placed,
    stamped: LogTime,
    bytes: usize,
    frames: Vec<Pending>,
}

impl Pool {
    /// Returns the number of frames that await a decision.
    pub(crate) const fn frames(&self) -> usize {
        self.waiters.loads.frames()
    }

    /// Returns the load from node `from`, or from local callers if `None`.
    #[inline]
    pub(crate) fn load(&self, from: Option<NodeId>) -> Load {
        self.waiters.loads.of(from)
    }

    fn undecided_bytes(&self, lane: Lane) -> usize {
        match lane {
            Lane::Batches => self.placed.iter().map(|it| it.bytes).sum(),
            Lane::Forwards => self.forwarded_bytes(),
        }
    }

    /// Returns what has become of the large writes since the last call.
    pub(crate) fn take_usage(&mut self) -> [Usage; 2] {
        let has_more = self.share.has_waited && self.has_idle_at_least(usize::MAX, SMALL_BYTES);
        self.share.has_waited = has_more;
        self.share.lacked_room = self.share.usage.iter().any(|it| it.lacks_room);
        [Lane::Batches, Lane::Forwards].map(|lane| {
            let bytes = self.undecided_bytes(lane);
            let undecided_bytes = if bytes < SMALL_BYTES { 0 } else { bytes };
            Usage {
                undecided_bytes,
                has_more,
                ..std::mem::take(&mut self.share.usage[lane as usize])
            }
        })
    }

    /// Returns whether the large writes of other groups explain why frames are idle.
    pub(crate) fn waits_for_links(&self) -> bool {
        self.share.rivals.groups > 0
            && (self.share.lacked_room || self.forwarded_bytes() >= self.pace.window_bytes())
    }

    /// Returns whether there are frames to offer.
    pub(crate) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Returns whether the frames to offer reach either of these amounts.
    pub(crate) fn has_idle_at_least(&self, frames: usize, bytes: usize) -> bool {
        self.idle.len() >= frames
            || self.idle.iter().map(|pending| cost(pending.frame())).sum::<usize>() >= bytes
    }

    /// Returns the number of this node's calls with frames to offer.
    pub(crate) fn idle_calls(&self) -> usize {
        local_calls(&self.idle)
    }

    /// Adds a call with one frame.
    #[inline]
    pub(crate) fn add_one(&mut self, frame: HashedFrame, responder: ResponderId, deadline: Now) {
        let call = self.waiters.calls.one(responder, deadline);
        self.idle.push_back(self.waiters.track(frame, None, call, 0));
    }

    /// Adds a call with several frames.
    pub(crate) fn add_many(
        &mut self,
        frames: Vec<HashedFrame>,
        responder: ResponderId,
        deadline: Now,
    ) {
        let call = self.waiters.calls.many(responder, frames.len(), deadline);
        self.idle.reserve(frames.len());
        for (slot, frame) in (0..).zip(frames) {
            self.idle.push_back(self.waiters.track(frame, None, call, slot));
        }
    }

    /// Notes that the state machine has not seen the frames of the call that was just added.
    pub(crate) fn defer_check(&mut self, is_short_of_space: bool) {
        self.unchecked.extend(self.idle.back().map(|it| (it.waiter.call, is_short_of_space)));
    }

    /// Passes the frames of each such call to `check`, and fails the calls that it refuses.
    pub(crate) fn check_deferred(
        &mut self,
        check: impl Fn(&[Pending], bool) -> Result<(), ProposeError>,
        completed: &mut Vec<Completion>,
    ) {
        if self.unchecked.is_empty() {
            return;
        }
        let is_same_call = |one: &Pending, next: &Pending| one.waiter.call == next.waiter.call;
        for frames in self.idle.make_contiguous().chunk_by(is_same_call) {
            let call = frames[0].waiter.call;
            if let Some(was_short) = self.unchecked.get(&call)
                && let Err(error) = check(frames, *was_short)
            {
                self.waiters.calls.refuse(call, &error, completed);
            }
        }
        self.unchecked.clear();
        self.drop_unwanted();
    }

    /// Holds copies of frames forwarded by `from` until `until`. They join the call `previous` if
    /// it is still pending. Returns the call that now holds the last frame.
    ///
    /// `from` holds the sender, and whether the forward has only [whole
    /// calls](Self::are_whole_calls).
    pub(crate) fn add_copies(
        &mut self,
        frames: Vec<HashedFrame>,
        from: (NodeId, bool),
        previous: Option<CallId>,
        until: Now,
        now: Now,
    ) -> CallId {
        let calls = &mut self.waiters.calls;
        let call = match previous.filter(|call| calls.extend(*call, frames.len(), until)) {
            Some(call) => call,
            None => calls.remote(frames.len(), until),
        };
        self.copies.add(frames, from, call, now, &mut self.waiters)
    }

    /// Moves the copies to the idle queue when this node becomes the proposer.
    pub(crate) fn adopt_copies(&mut self) {
        if !self.copies.is_empty() {
            self.idle.extend(self.copies.drain());
        }
    }

    /// Sets other nodes' idle frames aside as copies until this node proposes again.
    ///
    /// A node forwards only its own frames. Otherwise the number of copies would double with every
    /// change of proposer.
    pub(crate) fn set_copies_aside(&mut self, now: Now) {
        let calls = &self.waiters.calls;
        let is_copy = |pending: &Pending| calls.is_remote(pending.waiter.call);
        if !self.idle.iter().any(is_copy) {
            return;
        }
        let idle = std::mem::take(&mut self.idle);
        let (copies, local): (VecDeque<_>, _) = idle.into_iter().partition(is_copy);
        self.idle = local;
        self.copies.prepend(copies, now);
    }

    /// Returns whether a copy has expired undecided since the last call.
    pub(crate) fn take_left_out(&mut self) -> bool {
        self.copies.take_left_out()
    }

    /// Returns when the oldest copy arrived, or `None` if there are no copies.
    pub(crate) fn oldest_copy_at(&self) -> Option<Now> {
        self.copies.oldest_at()
    }

    /// Takes the next batch from the `idle` frames, which are those not sent yet. They are in
    /// proposal order, except that small writes may [overtake](turns) large ones.
    ///
    /// The batch is empty if no caller waits for any frame. It is also empty if all frames are
    /// [held back](share) because other groups are filling the network links.
    ///
    /// `lane` says whether this node proposes the batch or forwards it. `is_harmful` receives each
    /// frame and whether another node forwarded it. A harmful frame is dropped along with its
    /// *run*, the frames that must be decided together with it.
    pub(crate) fn take_batch(
        &mut self,
        lane: Lane,
        is_harmful: impl FnMut(&Frame, bool) -> bool,
    ) -> Vec<Pending> {
        // Count the idle frames that may leave now. There is no limit unless other groups have
        // large writes on the links.
        let admitted = match self.share.rivals.bytes[lane as usize] {
            0 => usize::MAX,
            _ => self.share.admit((lane, self.undecided_bytes(lane)), &mut self.idle, &self.pace),
        };
        let admits_all = admitted == usize::MAX;
        // With a backlog on a slow link, small writes may take up to half of the batch.
        if admits_all && self.pace.is_limited() && self.has_backlog() && !self.is_large_next {
            turns::promote_small(&mut self.idle, self.pace.bytes() / 2);
        }
        self.take_front(lane, admitted, is_harmful)
    }

    /// Takes small writes from the queue, to forward them to the proposer in a message of their
    /// own. On a slow link they then overtake the large writes.
    ///
    /// This applies only if large writes are queued, or if the limit on forwarded but undecided
    /// bytes is reached (`is_full`). The small writes could otherwise wait until the proposer has
    /// decided the whole backlog.
    pub(crate) fn take_passing(&mut self, is_full: bool) -> Vec<Pending> {
        // A call with several frames counts as large too. `slot` numbers the frames of a call.
        let is_large = |it: &Pending| cost(it.frame()) >= SMALL_BYTES || it.waiter.slot > 0;
        // Take nothing if the link is fast, if there is nothing to overtake, or if the undecided
        // small forwards together are already large.
        if !self.pace.is_limited()
            || !is_full && !self.idle.iter().any(is_large)
            || self.forwards.bytes_below(SMALL_BYTES) >= SMALL_BYTES
        {
            return Vec::new();
        }
        let admitted = turns::promote_small(&mut self.idle, SMALL_BYTES / 2);
        self.take_front(Lane::Forwards, admitted, |_, _| false)
    }

    /// Takes a batch from the front of `idle`, the queue of frames not sent yet. It stops after
    /// `admitted` frames, or at the size limits of a batch.
    ///
    /// It takes whole *runs*, which are frames that must be decided together. It drops a run if no
    /// caller waits for it, or if `is_harmful` holds for one of its frames.
    fn take_front(
        &mut self,
        lane: Lane,
        mut admitted: usize,
        mut is_harmful: impl FnMut(&Frame, bool) -> bool,
    ) -> Vec<Pending> {
        let target_bytes = self.pace.bytes();
        self.is_large_next = false;
        let mut batch = Vec::new();
        // The first `chosen` idle frames belong to the batch. `Pending` is a large struct, so they
        // are only counted here, and moved together at the end.
        let (mut chosen, mut bytes, mut runs) = (0, 0, 0);
        while let Some(next) = self.idle.get(chosen).filter(|_| admitted > 0) {
            let length = next.frame().run().min(self.idle.len() - chosen);
            admitted = admitted.saturating_sub(length);
            let signed = usize::from(next.frame().signed.is_some());
            let rest = || (chosen + 1..chosen + length).map(|position| &self.idle[position]);
            let cost = cost(next.frame()) + rest().map(|it| cost(it.frame())).sum::<usize>();
            let frames = batch.len() + chosen;
            if bytes >= target_bytes
                || frames + length > BATCH_FRAMES_MAX
                || runs + signed > BATCH_RUNS_MAX
                || (frames > 0 && bytes + cost > BATCH_BYTES_MAX)
            {
                // If the batch ends at most half full, the next run is a large one. Put it first in
                // the next batch: if small writes kept overtaking it, it could starve.
                self.is_large_next = bytes <= target_bytes / 2;
                break;
            }
            let is_wanted = |it: &Pending| self.waiters.is_wanted(it);
            let mut is_refused = |it: &Pending| is_harmful(it.frame(), it.from.is_some());
            if (is_wanted(next) || rest().any(is_wanted))
                && !(is_refused(next) || rest().any(is_refused))
            {
                (chosen, bytes, runs) = (chosen + length, bytes + cost, runs + signed);
            } else {
                // Move the chosen frames out, which brings this run to the front, and drop it.
                batch.extend(self.idle.drain(..std::mem::take(&mut chosen)));
                self.idle.drain(..length).for_each(|pending| self.waiters.forget(&pending));
            }
        }
        self.taken_bytes = bytes;
        self.share.usage[lane as usize].has_sent |= bytes >= SMALL_BYTES;
        if chosen > 0 && chosen == self.idle.len() && batch.is_empty() {
            // The queue's buffer becomes the batch. The next batch is likely to be as large.
            return std::mem::replace(&mut self.idle, VecDeque::with_capacity(chosen)).into();
        }
        if chosen > 0 {
            batch.extend(self.idle.drain(..chosen));
        }
        batch
    }

    fn has_backlog(&self) -> bool {
        self.idle.len() > 1 && self.has_idle_at_least(usize::MAX, self.pace.bytes())
    }

    /// Returns whether the pool may hold a frame twice. Copies among themselves never do.
    fn may_have_repeats(&self) -> bool {
        self.batches_with_retries > 0 || self.has_released() && self.load(None).frames > 0
    }

    /// Takes the repeats out of a batch that this node is about to propose.
    pub(crate) fn skip_repeats(&mut self, batch: &mut Vec<Pending>) {
        if self.may_have_repeats() {
            let placed = self.placed.iter().flat_map(|it| &it.frames);
            self.repeats.extend(repeats::extract(batch, placed, &mut self.waiters));
        }
    }

    /// Offers the repeats again, once no batch is left that could answer them.
    fn return_repeats(&mut self) {
        if self.placed.is_empty() && !self.repeats.is_empty() {
            self.idle.append(&mut self.repeats);
            self.waiters.sort_by_arrival(self.idle.make_contiguous());
        }
    }

    /// Returns whether a further batch would only lengthen the queue of a slow link.
    pub(crate) fn is_window_full(&self) -> bool {
        self.pace.is_limited() && self.undecided_bytes(Lane::Batches) >= self.pace.window_bytes()
    }

    /// Times the batch or forward that has just left, unless another is being timed.
    pub(crate) fn begin_sample(&mut self, now: Now) {
        let bytes = self.taken_bytes;
        let is_alone = match self.dispatch {
            Some(Dispatch::Forwarded(number)) => self.oldest_forward() == Some(number),
            _ => self.placed.len() == 1,
        };
        let is_alone = is_alone && self.share.rivals.groups == 0;
        let has_waited = bytes >= SMALL_BYTES && std::mem::take(&mut self.share.has_waited);
        // A large one says more about the link.
        if self.sample.is_none_or(|(_, timed)| bytes > 16 * timed.bytes) {
            self.sample =
                self.dispatch.map(|it| (it, Sample { since: now, bytes, is_alone, has_waited }));
        }
    }

    /// Adjusts the pace if the timed batch or forward has ended.
    #[inline]
    pub(crate) fn end_sample(&mut self, now: Now) {
        if let Some((dispatch, sample)) = self.sample
            && !self.awaits(dispatch)
        {
            self.sample = None;
            self.pace.decided(sample, now);
        }
    }

    /// Records that the engine accepted a batch.
    pub(crate) fn place(&mut self, placed: Placed, stamped: LogTime, frames: Vec<Pending>) {
        if enabled!(target: "quorate::frame", Level::TRACE) {
            for pending in &frames {
                let (frame, index) = (pending.frame().id, placed.index);
                trace!(target: "quorate::frame", %frame, index, "batched");
            }
        }
        self.dispatch = Some(Dispatch::Placed(placed.index));
        self.placed.push_back(PlacedBatch { placed, stamped, bytes: self.taken_bytes, frames });
        self.batches_with_retries = self.batches_with_retries.saturating_sub(1);
    }

    /// Requeues the frames of a batch that the engine refused.
    pub(crate) fn put_back(&mut self, frames: Vec<Pending>) {
        for pending in frames.into_iter().rev() {
            self.idle.push_front(pending);
        }
        self.return_repeats();
    }

    /// Returns the number of batches that the engine drives for this node.
    pub(crate) fn placed(&self) -> usize {
        self.placed.len()
    }

    /// Handles a delivered batch. Returns its log time and frames if this node placed it.
    ///
    /// Any other batch placed at that index has lost, so its frames are offered again.
    pub(crate) fn deliver(&mut self, delivered: Placed) -> Option<(LogTime, Vec<Pending>)> {
        let mut found = None;
        let mut position = 0;
        while position < self.placed.len() {
            let batch = &self.placed[position].placed;
            if batch.index != delivered.index {
                position += 1;
                continue;
            }
            let batch = self.placed.remove(position).expect("the index is in range");
            let is_own = batch.placed == delivered;
            planted!(OtherBatch, is_own = true);
            if is_own {
                if self.has_idle() && self.may_have_repeats() {
                    repeats::release(&mut self.idle, &batch.frames, &mut self.waiters);
                }
                self.return_repeats();
                batch.frames.iter().for_each(|pending| self.waiters.forget(pending));
                found = Some((batch.stamped, batch.frames));
            } else {
                self.offer_again(batch);
            }
        }
        found
    }

    /// Requeues a batch that the engine no longer drives. The batch may still be decided.
    pub(crate) fn release(&mut self, released: Placed) {
        if let Some(position) = self.placed.iter().position(|batch| batch.placed == released) {
            let batch = self.placed.remove(position).expect("the batch was just found");
            self.offer_again(batch);
        }
    }

    /// Handles a snapshot that replaces all entries up to `index`.
    pub(crate) fn skip_to(&mut self, index: Index) {
        // Iterate backwards, because each batch is pushed to the front of the queue.
        while let Some(position) = self.placed.iter().rposition(|batch| batch.placed.index <= index)
        {
            let batch = self.placed.remove(position).expect("the batch was just found");
            self.offer_again(batch);
        }
        self.waiters.mark_skipped();
    }

    fn offer_again(&mut self, batch: PlacedBatch) {
        let wanted = self.waiters.keep_wanted(batch.frames.into(), |pending| pending);
        for mut pending in wanted.into_iter().rev() {
            self.waiters.release(&mut pending);
            self.idle.push_front(pending);
        }
        self.return_repeats();
    }

    /// Records that `frames` are forwarded to the proposer, and returns the forward's number.
    pub(crate) fn forward(&mut self, frames: Vec<Pending>) -> u64 {
        if enabled!(target: "quorate::frame", Level::TRACE) {
            for pending in &frames {
                trace!(target: "quorate::frame", frame = %pending.frame().id, "forwarded");
            }
        }
        let number = self.forwards.push(frames, &mut self.waiters);
        self.dispatch = Some(Dispatch::Forwarded(number));
        number
    }

    /// Returns the newest batch or forward since the last call.
    pub(crate) const fn take_dispatch(&mut self) -> Option<Dispatch> {
        self.dispatch.take()
    }

    /// Returns whether a batch or forward, or one before it, is still undecided.
    pub(crate) fn awaits(&self, dispatch: Dispatch) -> bool {
        match dispatch {
            Dispatch::Placed(index) => {
                self.placed.front().is_some_and(|oldest| oldest.placed.index <= index)
            }
            Dispatch::Forwarded(number) => self.oldest_forward().is_some_and(|it| it <= number),
        }
    }

    /// Returns the size of the frames that are forwarded but not decided.
    pub(crate) fn forwarded_bytes(&self) -> usize {
        self.forwards.bytes()
    }

    /// Returns the number of the oldest undecided forward.
    pub(crate) fn oldest_forward(&self) -> Option<u64> {
        self.forwards.oldest()
    }

    /// Returns the undecided, still wanted frames of each forward, in order.
    pub(crate) fn open_forwards(&self) -> impl Iterator<Item = Vec<&Pending>> {
        self.forwards.wanted(&self.waiters)
    }

    /// Returns whether the oldest forward has been decided since the last call.
    pub(crate) fn take_moved(&mut self) -> bool {
        self.forwards.take_moved()
    }

    /// Lets a batch of any node answer the idle frames.
    pub(crate) fn release_idle(&mut self) {
        let new = self.idle.iter_mut().rev().take_while(|it| !it.waiter.is_released);
        new.for_each(|pending| self.waiters.release(pending));
    }

    /// Requeues all forwarded frames in their original order.
    pub(crate) fn take_back(&mut self) {
        while let Some(frames) = self.forwards.pop_newest() {
            let wanted = self.waiters.keep_wanted(frames.into(), |pending| pending);
            wanted.into_iter().rev().for_each(|pending| self.idle.push_front(pending));
        }
    }

    /// Returns whether every frame is the only one of its call and was never forwarded or released.
    pub(crate) fn is_fresh_and_single(&self, pending: &[Pending]) -> bool {
        pending.iter().all(|it| {
            !it.waiter.is_released && self.waiters.calls.frames(it.waiter.call) == Some(1)
        })
    }

    /// Returns whether no call is split: `pending` has every frame of each call that it touches.
    pub(crate) fn are_whole_calls(&self, pending: &[Pending]) -> bool {
        let mut calls = pending.chunk_by(|one, next| one.waiter.call == next.waiter.call);
        calls.all(|frames| self.waiters.calls.frames(frames[0].waiter.call) == Some(frames.len()))
    }

    /// Fails the waiters of the refused forward `number`.
    pub(crate) fn refuse(
        &mut self,
        number: u64,
        error: &ProposeError,
        completed: &mut Vec<Completion>,
    ) {
        self.forwards.refuse(number, error, &mut self.waiters, completed);
    }

    /// Fails the calls whose frames are all idle and were never forwarded or released.
    pub(crate) fn refuse_idle(&mut self, error: &ProposeError, completed: &mut Vec<Completion>) {
        let mut fresh: BTreeMap<CallId, usize> = BTreeMap::new();
        for pending in self.idle.iter().filter(|pending| !pending.waiter.is_released) {
            *fresh.entry(pending.waiter.call).or_default() += 1;
        }
        for (call, count) in fresh {
            if self.waiters.calls.frames(call) == Some(count) {
                self.waiters.calls.refuse(call, error, completed);
            }
        }
        self.drop_unwanted();
    }

    /// Returns the latest deadline of the calls that wait for `frames`.
    pub(crate) fn deadline<'a>(
        &self,
        frames: impl IntoIterator<Item = &'a Pending>,
    ) -> Option<Now> {
        frames
            .into_iter()
            .filter_map(|pending| self.waiters.calls.deadline(pending.waiter.call))
            .max()
    }

    /// Returns whether batches placed by other nodes must be searched for released frames.
    pub(crate) fn has_released(&self) -> bool {
        self.waiters.has_released()
    }

    /// Answers a frame that was delivered in its placed batch.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        waiter: Waiter,
        content: Content<'_>,
        answer: Result<Decision, ProposeError>,
        completed: &mut Vec<Completion>,
    ) {
        if self.has_released() {
            self.answer_released(content, &answer, completed);
        }
        if !waiter.is_released {
            self.waiters.calls.answer(waiter.call, waiter.slot, answer, completed);
        }
    }

    /// Answers the waiters of a released frame that was delivered in any batch.
    ///
    /// An `Overloaded` result is reported as an unknown outcome, because another copy of the frame
    /// may still be accepted.
    pub(crate) fn answer_released(
        &mut self,
        content: Content<'_>,
        answer: &Result<Decision, ProposeError>,
        completed: &mut Vec<Completion>,
    ) {
        let answer = match answer {
            Err(ProposeError::Overloaded { .. }) => &Ok(Decision::Timeout),
            answer => answer,
        };
        self.forwards.decided(content, answer, &mut self.waiters, completed);
    }

    /// Times out the calls whose deadline has passed, and drops their frames. Returns the number of
    /// local calls among them.
    #[inline]
    pub(crate) fn expire(&mut self, now: Now, completed: &mut Vec<Completion>) -> usize {
        if self.waiters.calls.may_expire(now) { self.time_out(now, completed) } else { 0 }
    }

    #[cold]
    fn time_out(&mut self, now: Now, completed: &mut Vec<Completion>) -> usize {
        let before = completed.len();
        if self.waiters.calls.expire(now, completed) > 0 {
            self.batches_with_retries = BATCHES_WITH_RETRIES;
            self.unchecked.retain(|call, _| self.waiters.calls.waits(*call));
            self.copies.note_expired(&self.waiters);
            self.waiters.drop_abandoned();
            self.forwards.recount(&mut self.waiters);
            self.drop_unwanted();
        }
        completed.len() - before
    }

    /// Returns when to call [`expire`](Self::expire) next.
    pub(crate) const fn wake_at(&self) -> Option<Now> {
        self.waiters.calls.earliest()
    }

    /// Drops idle frames and copies that have no waiter or were decided in another batch.
    pub(crate) fn drop_unwanted(&mut self) {
        let idle = std::mem::take(&mut self.idle);
        self.idle = self.waiters.keep_wanted(idle, |pending| pending);
        self.repeats = self.waiters.keep_wanted(std::mem::take(&mut self.repeats), |it| it);
        self.copies.drop_unwanted(&mut self.waiters);
    }

    /// Releases the spare capacity of the queues.
    pub(crate) fn shrink(&mut self) {
        self.idle.shrink_to_fit();
        self.placed.shrink_to_fit();
        self.repeats.shrink_to_fit();
        self.copies.shrink();
        self.forwards.shrink();
        self.waiters.shrink();
    }

    /// Fails all calls. The argument of `error` is whether the frame was ever handed to the engine.
    pub(crate) fn end(
        &mut self,
        error: impl Fn(bool) -> ProposeError,
        completed: &mut Vec<Completion>,
    ) {
        for Pending { waiter, .. } in std::mem::take(&mut self.idle) {
            if !waiter.is_released {
                self.waiters.calls.answer(waiter.call, waiter.slot, Err(error(false)), completed);
            }
        }
        self.waiters.end(&error(true), completed);
        self.placed.clear();
        self.repeats.clear();
        self.unchecked.clear();
        (self.copies, self.forwards) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{LATER, frame, large_frame, node, placed, pool_with, serials};

    #[test]
    fn batch_that_loses_its_index_is_offered_again_before_newer_frames() {
        let mut pool = pool_with(1..=2);
        let frames = pool.take_batch(Lane::Batches, |_, _| false);
        pool.place(placed(1, 1), LogTime::ZERO, frames);
        pool.add_one(frame(3), ResponderId(3), LATER);
        assert!(pool.deliver(placed(1, 2)).is_none());
        assert_eq!(serials(&pool.take_batch(Lane::Batches, |_, _| false)), [1, 2, 3]);
    }

    #[test]
    fn small_write_passes_a_backlog_unless_it_belongs_to_the_same_call() {
        let mut pool = Pool::default();
        pool.pace.set_peers(true);
        pool.add_one(large_frame(10), ResponderId(10), LATER);
        pool.add_one(frame(1), ResponderId(1), LATER);
        pool.add_many(vec![large_frame(11), frame(2)], ResponderId(11), LATER);
        pool.add_one(frame(3), ResponderId(3), LATER);
        let batches = [(); 3].map(|()| serials(&pool.take_batch(Lane::Batches, |_, _| false)));
        assert_eq!(batches, [vec![1, 10], vec![11], vec![2, 3]]);
    }

    #[test]
    fn retry_is_answered_by_the_placed_frame_or_takes_its_place() {
        for is_decided in [true, false] {
            let (mut pool, mut completed) = (pool_with(1..=1), Vec::new());
            let first = pool.take_batch(Lane::Batches, |_, _| false);
            pool.place(placed(1, 1), LogTime::ZERO, first);
            pool.expire(LATER, &mut Vec::new());
            pool.add_one(frame(1), ResponderId(7), 2 * LATER);
            let mut retry = pool.take_batch(Lane::Batches, |_, _| false);
            pool.skip_repeats(&mut retry);
            assert!(retry.is_empty());
            if let Some((_, frames)) = pool.deliver(placed(1, if is_decided { 1 } else { 2 })) {
                pool.answer(
                    frames[0].waiter,
                    frame(1).content(),
                    Ok(Decision::Undecided),
                    &mut completed,
                );
            }
            let offered = pool.take_batch(Lane::Batches, |_, _| false).len();
            assert_eq!((completed.len(), offered), if is_decided { (1, 0) } else { (0, 1) });
        }
    }

    /// Calls propose the undecided frames of one session, while batches are lost or put back.
    #[test]
    fn retries_never_reorder_the_frames_of_a_session() {
        const LAST: u32 = 4;
        for seed in 0..2000 {
            let (mut random, mut pool) = (fastrand::Rng::with_seed(seed), Pool::default());
            let (mut in_log, mut now) = (VecDeque::new(), Now::ZERO);
            for step in 1..=30 {
                match random.u8(..5) {
                    0 => {
                        let frames = (1..=random.u32(1..=LAST)).map(frame).collect();
                        pool.add_many(frames, ResponderId(step), now + LATER * random.u32(1..4));
                    }
                    1 => {
                        now += LATER;
                        pool.expire(now, &mut Vec::new());
                    }
                    2 => in_log.pop_back().into_iter().for_each(|it| pool.release(it)),
                    action => {
                        let mut batch = pool.take_batch(Lane::Batches, |_, _| false);
                        pool.skip_repeats(&mut batch);
                        if action == 3 || batch.is_empty() {
                            pool.put_back(batch);
                        } else {
                            in_log.push_back(placed(step.into(), 1));
                            pool.place(placed(step.into(), 1), LogTime::ZERO, batch);
                        }
                    }
                }
                let mut slots = BTreeMap::new();
                for Waiter { call, slot, .. } in pool.idle.iter().map(|it| it.waiter) {
                    assert!(slots.insert(call, slot) < Some(slot), "seed {seed}, step {step}");
                }
            }
        }
    }

    #[test]
    fn batch_keeps_its_order_around_dropped_frames() {
        let mut pool = pool_with(1..=6);
        let batch = pool.take_batch(Lane::Batches, |frame, _| [1, 4].contains(&frame.id.serial));
        assert_eq!((serials(&batch), pool.frames(), pool.has_idle()), (vec![2, 3, 5, 6], 4, false));
    }

    #[test]
    fn dropped_frames_leave_room_in_a_full_batch() {
        let last = BATCH_FRAMES_MAX as u32 + 2;
        let mut pool = pool_with(1..=last);
        let batch = pool.take_batch(Lane::Batches, |frame, _| frame.id.serial == 2);
        assert_eq!(batch.len(), BATCH_FRAMES_MAX);
        assert_eq!(serials(&pool.take_batch(Lane::Batches, |_, _| false)), [u64::from(last)]);
    }

    #[test]
    fn forward_ends_when_all_its_frames_are_answered() {
        let (mut pool, mut completed) = (pool_with(1..=2), Vec::new());
        let frames = pool.take_batch(Lane::Batches, |_, _| false);
        let number = pool.forward(frames);
        for (serial, oldest) in [(2, Some(number)), (1, None)] {
            pool.answer_released(frame(serial).content(), &Ok(Decision::Undecided), &mut completed);
            assert_eq!((pool.oldest_forward(), pool.take_moved()), (oldest, oldest.is_none()));
        }
        let responders: Vec<_> = completed.iter().map(Completion::responder).collect();
        assert_eq!((responders, pool.frames()), (vec![ResponderId(2), ResponderId(1)], 0));
    }

    #[test]
    fn copies_are_held_once_and_count_against_their_sender_until_they_expire() {
        let mut pool = Pool::default();
        for from in [node(2), node(3)] {
            pool.add_copies(vec![frame(1)], (from, false), None, LATER, Now::ZERO);
        }
        assert_eq!([None, Some(node(2)), Some(node(3))].map(|it| pool.load(it).frames), [0, 1, 0]);
        assert_eq!(pool.expire(LATER, &mut Vec::new()), 0, "no local call timed out");
        assert_eq!((pool.frames(), pool.take_left_out()), (0, true));
    }
}
