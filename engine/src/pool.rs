//! The pool of frames that await a decision.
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
//! 2. A forwarded or released frame may be decided in its first batch while it waits for another.
//!    The pool recognizes the frame by its id, answers the caller, and does not offer it again.
//! 3. A frame is dropped if no caller waits for it and it was never handed out.
//! 4. The frames of a signed run stay adjacent and move together. All are offered as long as one of
//!    them is wanted. The others have been answered, and are not answered again.
//! 5. Frames count against the node that sent them, so a node that sends too many takes no capacity
//!    from other nodes or from local callers.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;
use quorate_driver_api::{Now, Placed};
use quorate_replicator::limits::{BATCH_BYTES_MAX, BATCH_FRAMES_MAX, BATCH_RUNS_MAX};
use quorate_replicator::planted;
use quorate_replicator::{Decision, Frame, FrameId, LogTime, NodeId, ProposeError};
use quorate_storage::Index;

use crate::hashed_frame::{HashedFrame, cost};
use crate::history::PayloadHash;
use crate::responders::{Answer, CallId, Calls, Responders};

/// A frame in the pool, with its waiter.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) hashed: HashedFrame,
    pub(crate) waiter: Waiter,
    /// The node that forwarded the frame, or `None` for a local caller.
    from: Option<NodeId>,
}

/// The number and size of pending frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) frames: usize,
    pub(crate) bytes: usize,
}

/// The call that waits for a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    call: CallId,
    slot: u32,
    /// The frame's key in `Pool::released`, if it was forwarded or its batch was released.
    released: Option<(FrameId, PayloadHash)>,
}

/// A batch that the engine drives.
#[derive(Debug)]
struct PlacedBatch {
    placed: Placed,
    stamped: LogTime,
    frames: Vec<Pending>,
}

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

/// A waiter for a frame that another node may get decided.
#[derive(Debug)]
struct Released {
    hash: PayloadHash,
    call: CallId,
    slot: u32,
    /// The [`Forwarded::number`] of the frame's latest forward.
    forwarded: Option<u64>,
    /// Whether a snapshot was installed after the frame was released. The skipped batches may have
    /// decided the frame.
    is_skipped: bool,
}

#[derive(Debug)]
pub(crate) struct Pool<C: Responders> {
    pub(crate) calls: Calls<C>,
    idle: VecDeque<Pending>,
    placed: VecDeque<PlacedBatch>,
    /// Copies of frames that other nodes forwarded to the proposer, kept in case this node becomes
    /// the proposer.
    copies: VecDeque<(Now, Pending)>,
    /// Whether a copy has expired undecided since the last check.
    was_left_out: bool,
    /// Forwards in send order. They are removed from the front once no longer wanted.
    forwarded: VecDeque<Forwarded>,
    next_forward: u64,
    /// Whether the oldest forward has been decided since the last check.
    has_moved: bool,
    /// Undelivered frames that were forwarded or released, with all their waiters.
    released: HashMap<FrameId, Vec<Released>>,
    /// Load from local callers.
    local: Load,
    /// Load from each other node that has frames in the pool.
    others: BTreeMap<NodeId, Load>,
}

impl<C: Responders> Pool<C> {
    pub(crate) fn new() -> Self {
        Self {
            calls: Calls::new(),
            idle: VecDeque::new(),
            placed: VecDeque::new(),
            copies: VecDeque::new(),
            was_left_out: false,
            forwarded: VecDeque::new(),
            next_forward: 0,
            has_moved: false,
            released: HashMap::new(),
            local: Load::default(),
            others: BTreeMap::new(),
        }
    }

    /// Returns the number of frames that await a decision.
    pub(crate) fn frames(&self) -> usize {
        self.local.frames + self.others.values().map(|load| load.frames).sum::<usize>()
    }

    /// Returns the load from node `from`, or from local callers if `None`.
    pub(crate) fn load(&self, from: Option<NodeId>) -> Load {
        match from {
            None => self.local,
            Some(node) => self.others.get(&node).copied().unwrap_or_default(),
        }
    }

    fn count(&mut self, frame: &Frame, from: Option<NodeId>) {
        let load = match from {
            None => &mut self.local,
            Some(node) => self.others.entry(node).or_default(),
        };
        load.frames += 1;
        load.bytes += cost(frame);
    }

    /// Returns whether there are frames to offer.
    pub(crate) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Adds a frame, to be answered as `slot` of `call`.
    pub(crate) fn add(&mut self, hashed: HashedFrame, call: CallId, slot: u32) {
        self.count(&hashed.frame, None);
        let waiter = Waiter { call, slot, released: None };
        self.idle.push_back(Pending { hashed, waiter, from: None });
    }

    /// Adds copies of frames forwarded by `from` under `call`, skipping those already in the pool.
    /// Returns the call that now holds the last frame.
    pub(crate) fn add_copies(
        &mut self,
        frames: Vec<HashedFrame>,
        from: NodeId,
        call: CallId,
        now: Now,
    ) -> CallId {
        let until = self.calls.deadline(call).unwrap_or(now);
        let mut frames = VecDeque::from(frames);
        let mut holder = call;
        while let Some(next) = frames.front() {
            let length = next.frame.run().min(frames.len());
            let run: Vec<_> = frames.drain(..length).collect();
            let held: Option<Vec<_>> =
                run.iter().map(|hashed| self.prolong_existing(hashed, until)).collect();
            if let Some(held) = held {
                run.iter().for_each(|_| self.calls.drop_remote(call));
                holder = held.last().copied().unwrap_or(holder);
                continue;
            }
            holder = call;
            for hashed in run {
                let (id, hash) = (hashed.frame.id, hashed.hash);
                let waiting = self.released.entry(id).or_default();
                waiting.push(Released { hash, call, slot: 0, forwarded: None, is_skipped: false });
                self.count(&hashed.frame, Some(from));
                let waiter = Waiter { call, slot: 0, released: Some((id, hash)) };
                let (hashed, from) = (detached(hashed), Some(from));
                self.copies.push_back((now, Pending { hashed, waiter, from }));
            }
        }
        holder
    }

    /// Returns the call that holds a frame, if the frame is already in the pool.
    ///
    /// Extends that call's deadline to `until`, because a frame must not expire before the frames
    /// that follow it.
    fn prolong_existing(&mut self, hashed: &HashedFrame, until: Now) -> Option<CallId> {
        let waiting = self.released.get(&hashed.frame.id)?;
        let calls = &mut self.calls;
        let mut waiting = waiting.iter().filter(|known| known.hash == hashed.hash);
        waiting.find(|known| calls.prolong(known.call, until)).map(|known| known.call)
    }

    /// Returns whether the pool holds copies of other nodes' frames.
    pub(crate) fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    /// Moves the copies to the idle queue when this node becomes the proposer.
    pub(crate) fn adopt_copies(&mut self) {
        self.idle.extend(self.copies.drain(..).map(|(_, pending)| pending));
    }

    /// Sets other nodes' idle frames aside as copies until this node proposes again.
    ///
    /// A node forwards only its own frames. Otherwise the number of copies would double with every
    /// change of proposer.
    pub(crate) fn set_copies_aside(&mut self, now: Now) {
        let calls = &self.calls;
        let is_copy = |pending: &Pending| calls.is_remote(pending.waiter.call);
        if !self.idle.iter().any(is_copy) {
            return;
        }
        let idle = std::mem::take(&mut self.idle);
        let (copies, local): (VecDeque<_>, _) = idle.into_iter().partition(is_copy);
        self.idle = local;
        copies.into_iter().rev().for_each(|copy| self.copies.push_front((now, copy)));
    }

    /// Returns whether a copy has expired undecided since the last call.
    pub(crate) fn take_left_out(&mut self) -> bool {
        std::mem::take(&mut self.was_left_out)
    }

    /// Returns when the oldest copy arrived.
    pub(crate) fn oldest_copy_at(&self) -> Option<Now> {
        self.copies.front().map(|(since, _)| *since)
    }

    /// Returns the undecided, still wanted frames of each forward, in order.
    ///
    /// Abandoned frames are left out even if they share a forward with wanted ones. Otherwise the
    /// second part of a call could be decided without the first.
    pub(crate) fn open_forwards(&self) -> impl Iterator<Item = Vec<&Pending>> {
        self.forwarded.iter().map(|forwarded| {
            let (mut rest, mut wanted) = (&forwarded.frames[..], Vec::new());
            while let Some(next) = rest.first() {
                let run;
                (run, rest) = rest.split_at(next.hashed.frame.run().min(rest.len()));
                if run.iter().any(|pending| self.is_wanted(pending)) {
                    wanted.extend(run);
                }
            }
            wanted
        })
    }

    /// Takes the frames of the next batch, in proposal order. The batch is empty if no frame is
    /// wanted.
    ///
    /// `is_harmful` receives each frame and whether another node forwarded it. A harmful frame is
    /// dropped along with its run.
    pub(crate) fn take_batch(
        &mut self,
        mut is_harmful: impl FnMut(&Frame, bool) -> bool,
    ) -> Vec<Pending> {
        let mut batch = Vec::with_capacity(self.idle.len().min(BATCH_FRAMES_MAX));
        let (mut bytes, mut runs) = (0, 0);
        while let Some(next) = self.idle.front() {
            let length = next.hashed.frame.run().min(self.idle.len());
            let signed = usize::from(next.hashed.frame.signed.is_some());
            let run = || self.idle.iter().take(length);
            let cost: usize = run().map(|pending| cost(&pending.hashed.frame)).sum();
            if batch.len() + length > BATCH_FRAMES_MAX
                || runs + signed > BATCH_RUNS_MAX
                || (!batch.is_empty() && bytes + cost > BATCH_BYTES_MAX)
            {
                break;
            }
            let mut is_refused = |it: &Pending| is_harmful(&it.hashed.frame, it.from.is_some());
            let is_wanted =
                run().any(|pending| self.is_wanted(pending)) && !run().any(&mut is_refused);
            if is_wanted {
                bytes += cost;
                runs += signed;
            }
            for _ in 0..length {
                let next = self.idle.pop_front().expect("the whole run is queued");
                match is_wanted {
                    true => batch.push(next),
                    false => self.forget(&next),
                }
            }
        }
        batch
    }

    /// Returns the runs in `queue` that contain a wanted frame, and drops the others.
    fn keep_wanted<T>(
        &mut self,
        mut queue: VecDeque<T>,
        pending: impl Fn(&T) -> &Pending,
    ) -> VecDeque<T> {
        let mut wanted = VecDeque::with_capacity(queue.len());
        while let Some(next) = queue.front() {
            let length = pending(next).hashed.frame.run().min(queue.len());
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
    fn is_wanted(&self, pending: &Pending) -> bool {
        let waiter = &pending.waiter;
        waiter.released.is_none_or(|(id, _)| self.released.contains_key(&id))
            && self.calls.waits(waiter.call)
    }

    /// Subtracts a frame from its sender's load.
    fn forget(&mut self, pending: &Pending) {
        let bytes = cost(&pending.hashed.frame);
        let Some(node) = pending.from else {
            self.local.frames -= 1;
            self.local.bytes -= bytes;
            return;
        };
        let load = self.others.get_mut(&node).expect("pending frames are counted");
        load.frames -= 1;
        load.bytes -= bytes;
        if load.frames == 0 {
            self.others.remove(&node);
        }
    }

    /// Records that the engine accepted a batch.
    pub(crate) fn place(&mut self, placed: Placed, stamped: LogTime, frames: Vec<Pending>) {
        self.placed.push_back(PlacedBatch { placed, stamped, frames });
    }

    /// Requeues the frames of a batch that the engine refused.
    pub(crate) fn put_back(&mut self, frames: Vec<Pending>) {
        for pending in frames.into_iter().rev() {
            self.idle.push_front(pending);
        }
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
                batch.frames.iter().for_each(|pending| self.forget(pending));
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
        self.released.values_mut().flatten().for_each(|released| released.is_skipped = true);
    }

    fn offer_again(&mut self, batch: PlacedBatch) {
        let wanted = self.keep_wanted(batch.frames.into(), |pending| pending);
        for mut pending in wanted.into_iter().rev() {
            if pending.waiter.released.is_none() {
                let (id, hash) = (pending.hashed.frame.id, pending.hashed.hash);
                let Waiter { call, slot, .. } = pending.waiter;
                pending.waiter.released = Some((id, hash));
                let released = Released { hash, call, slot, forwarded: None, is_skipped: false };
                self.released.entry(id).or_default().push(released);
            }
            self.idle.push_front(pending);
        }
    }

    /// Records that `frames` are forwarded to the proposer, and returns the forward's number.
    pub(crate) fn forward(&mut self, mut frames: Vec<Pending>) -> u64 {
        let number = self.next_forward;
        self.next_forward += 1;
        let mut left = frames.len();
        for Pending { hashed, waiter, .. } in &mut frames {
            let (id, hash, Waiter { call, slot, .. }) = (hashed.frame.id, hashed.hash, *waiter);
            if waiter.released.is_some() && !self.released.contains_key(&id) {
                // The frame has been answered and is sent only as part of its run.
                left -= 1;
                continue;
            }
            let waiting = self.released.entry(id).or_default();
            let known = waiting.iter_mut().find(|known| (known.call, known.slot) == (call, slot));
            match known {
                Some(known) => known.forwarded = Some(number),
                None => {
                    let forwarded = Some(number);
                    waiting.push(Released { hash, call, slot, forwarded, is_skipped: false });
                    waiter.released = Some((id, hash));
                }
            }
        }
        let bytes = frames.iter().map(|it| cost(&it.hashed.frame)).sum();
        self.forwarded.push_back(Forwarded { number, frames, bytes, left });
        number
    }

    /// Returns the size of the frames that are forwarded but not decided.
    pub(crate) fn forwarded_bytes(&self) -> usize {
        self.forwarded.iter().map(|forwarded| forwarded.bytes).sum()
    }

    /// Returns the number of the oldest undecided forward.
    pub(crate) fn oldest_forward(&self) -> Option<u64> {
        self.forwarded.front().map(|oldest| oldest.number)
    }

    /// Returns whether the oldest forward has been decided since the last call.
    pub(crate) fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.has_moved)
    }

    /// Requeues all forwarded frames in their original order.
    pub(crate) fn take_back(&mut self) {
        while let Some(Forwarded { frames, .. }) = self.forwarded.pop_back() {
            let wanted = self.keep_wanted(frames.into(), |pending| pending);
            wanted.into_iter().rev().for_each(|pending| self.idle.push_front(pending));
        }
    }

    /// Returns whether every frame is the only one of its call and was never forwarded or released.
    pub(crate) fn is_fresh_and_single(&self, pending: &[Pending]) -> bool {
        pending
            .iter()
            .all(|it| it.waiter.released.is_none() && self.calls.frames(it.waiter.call) == Some(1))
    }

    /// Fails the waiters of a refused forward. Waiters for other copies of its frames keep waiting.
    pub(crate) fn refuse(
        &mut self,
        number: u64,
        error: &ProposeError,
        answers: &mut Vec<Answer<C>>,
    ) {
        let Some(position) = self.forwarded.iter().position(|it| it.number == number) else {
            return;
        };
        let refused: Vec<_> =
            self.forwarded[position].frames.iter().filter_map(|it| it.waiter.released).collect();
        for (id, hash) in refused {
            let is_of_it = |released: &Released| released.forwarded == Some(number);
            self.end_released(id, hash, is_of_it, &Err(error.clone()), answers);
        }
    }

    /// Fails the calls whose frames are all idle and were never forwarded or released.
    pub(crate) fn refuse_idle(&mut self, error: &ProposeError, answers: &mut Vec<Answer<C>>) {
        let mut fresh: BTreeMap<CallId, usize> = BTreeMap::new();
        for pending in self.idle.iter().filter(|pending| pending.waiter.released.is_none()) {
            *fresh.entry(pending.waiter.call).or_default() += 1;
        }
        for (call, count) in fresh {
            if self.calls.frames(call) == Some(count) {
                self.calls.refuse(call, error, answers);
            }
        }
        self.drop_unwanted();
    }

    /// Returns the latest deadline of the calls that wait for `frames`.
    pub(crate) fn deadline<'a>(
        &self,
        frames: impl IntoIterator<Item = &'a Pending>,
    ) -> Option<Now> {
        frames.into_iter().filter_map(|pending| self.calls.deadline(pending.waiter.call)).max()
    }

    /// Drops forwarded batches from the front of the queue while they have no pending frames.
    fn drop_decided(&mut self) {
        while self.forwarded.front().is_some_and(|oldest| oldest.left == 0) {
            let oldest = self.forwarded.pop_front().expect("the queue is not empty");
            oldest.frames.iter().for_each(|pending| self.forget(pending));
        }
    }

    /// Returns whether batches placed by other nodes must be searched for released frames.
    pub(crate) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Answers a frame that was delivered in its placed batch.
    pub(crate) fn answer(
        &mut self,
        waiter: Waiter,
        answer: Result<Decision, ProposeError>,
        answers: &mut Vec<Answer<C>>,
    ) {
        match waiter.released {
            Some((id, hash)) => self.answer_released(id, hash, &answer, answers),
            None => self.calls.answer(waiter.call, waiter.slot, answer, answers),
        }
    }

    /// Answers the waiters of a released frame that was delivered in any batch.
    ///
    /// An `Overloaded` result is reported as an unknown outcome, because another copy of the frame
    /// may still be accepted.
    pub(crate) fn answer_released(
        &mut self,
        id: FrameId,
        hash: PayloadHash,
        answer: &Result<Decision, ProposeError>,
        answers: &mut Vec<Answer<C>>,
    ) {
        let answer = match answer {
            Err(ProposeError::Overloaded { .. }) => &Ok(Decision::Timeout),
            answer => answer,
        };
        let oldest = self.oldest_forward();
        self.end_released(id, hash, |_| true, answer, answers);
        self.has_moved |= self.oldest_forward() != oldest;
    }

    /// Answers and removes the waiters of a released frame that match `ends`.
    fn end_released(
        &mut self,
        id: FrameId,
        hash: PayloadHash,
        ends: impl Fn(&Released) -> bool,
        answer: &Result<Decision, ProposeError>,
        answers: &mut Vec<Answer<C>>,
    ) {
        let Some(waiting) = self.released.get_mut(&id) else { return };
        let first = self.forwarded.front().map_or(u64::MAX, |oldest| oldest.number);
        for released in waiting.extract_if(.., |released| released.hash == hash && ends(released)) {
            // An ended session no longer records whether a skipped batch decided the frame.
            let is_unknown =
                released.is_skipped && matches!(answer, Err(ProposeError::SessionEnded));
            let answer = if is_unknown { Ok(Decision::Timeout) } else { answer.clone() };
            self.calls.answer(released.call, released.slot, answer, answers);
            if let Some(number) = released.forwarded
                && number >= first
                && let Some(forwarded) = self.forwarded.get_mut((number - first) as usize)
            {
                forwarded.left -= 1;
            }
        }
        if waiting.is_empty() {
            self.released.remove(&id);
        }
        self.drop_decided();
    }

    /// Times out the calls whose deadline has passed, and drops their frames.
    pub(crate) fn expire(&mut self, now: Now, answers: &mut Vec<Answer<C>>) {
        if self.calls.expire(now, answers) == 0 {
            return;
        }
        let calls = &self.calls;
        self.was_left_out |= self.copies.iter().any(|(_, Pending { hashed, waiter, .. })| {
            !calls.waits(waiter.call) && self.released.contains_key(&hashed.frame.id)
        });
        self.released.retain(|_, waiting| {
            waiting.retain(|released| calls.waits(released.call));
            !waiting.is_empty()
        });
        for position in 0..self.forwarded.len() {
            let frames = &self.forwarded[position].frames;
            let left = frames.iter().filter(|pending| self.is_wanted(pending)).count();
            self.forwarded[position].left = left;
        }
        self.drop_decided();
        self.drop_unwanted();
    }

    /// Drops idle frames and copies that have no waiter or were decided in another batch.
    pub(crate) fn drop_unwanted(&mut self) {
        let idle = std::mem::take(&mut self.idle);
        self.idle = self.keep_wanted(idle, |pending| pending);
        let copies = std::mem::take(&mut self.copies);
        self.copies = self.keep_wanted(copies, |(_, pending)| pending);
    }

    /// Releases the spare capacity of the queues.
    pub(crate) fn shrink(&mut self) {
        self.idle.shrink_to_fit();
        self.placed.shrink_to_fit();
        self.copies.shrink_to_fit();
        self.forwarded.shrink_to_fit();
        self.released.shrink_to_fit();
    }

    /// Fails all calls. The argument of `error` is whether the frame was ever handed to the engine.
    pub(crate) fn end(
        &mut self,
        error: impl Fn(bool) -> ProposeError,
        answers: &mut Vec<Answer<C>>,
    ) {
        for Pending { waiter, .. } in std::mem::take(&mut self.idle) {
            if waiter.released.is_none() {
                self.calls.answer(waiter.call, waiter.slot, Err(error(false)), answers);
            }
        }
        self.calls.end(&error(true), answers);
        self.placed.clear();
        self.copies.clear();
        self.forwarded.clear();
        self.released.clear();
        self.local = Load::default();
        self.others.clear();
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
