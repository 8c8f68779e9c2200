//! Packs waiting frames into batches for the engine, and wakes the engine when they stall.
//!
//! The number of batches in flight follows the load, up to the engine's demand. The first batch is
//! offered at once. A further one is offered when it is large enough, or when the previous one is
//! still undecided [`batch_delay_max`](quorate_driver_api::Engine::batch_delay_max) after its
//! flush. Under steady load, a small batch also [waits for the callers](gathering) of the previous.

mod gathering;

use std::time::Duration;

use quorate_driver_api::{BatchEncoder, BatchHead, Demand, HistoryHash, Input, Now};
use quorate_replicator::planted;
use quorate_storage::{Body, Seq};

use crate::config::CoreConfig;
use crate::engine_loop::EngineLoop;
use crate::frames::pool::{Pending, Pool, local_calls};
use crate::frames::preview::Preview;
use crate::frames::shared_links::Lane;
use crate::peers::upgrade::Upgrade;
use crate::state::GroupState;
use crate::state::history::RECENT_MAX;
use crate::time::deadline::sooner;
use crate::time::group_clock::GroupClock;
use gathering::Gathering;

/// How long frames may stay unplaced before the core notifies the engine.
const WAITING_AFTER: Duration = Duration::from_millis(100);

/// How long a copy of another node's frame may stay undecided before the core notifies the engine.
/// This gives the proposer time to get the frame decided.
const COPIES_WAIT_AFTER: Duration = Duration::from_secs(1);

/// A batch with this many frames, or this many bytes, does not wait for the previous one. Its
/// frames then cost about as much as the messages and flushes of the batch.
const LARGE_BATCH_FRAMES: usize = 64;
const LARGE_BATCH_BYTES: usize = 64 << 10;

/// How long a small batch waits for the flush of the previous one, during which the log could not
/// begin it anyway. The limit lets other nodes decide batches while this node's disk stalls.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(10);

/// A node proposes nothing while this many batches wait to be applied. A batch names the proposer's
/// last history hash, which other nodes can check only while they retain their own at that index.
const UNAPPLIED_MAX: usize = RECENT_MAX / 2;

/// The constraints on a proposer that result from comparing its state with the other members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// The history hash to put into new batches, if they must carry one that a majority has
    /// confirmed.
    pub(crate) confirmed: Option<HistoryHash>,
    /// How many batches may follow the applied one.
    pub(crate) batches: usize,
    /// Whether the log must advance even without frames.
    pub(crate) must_advance: bool,
}

#[derive(Debug)]
pub(crate) struct Batcher {
    pub(crate) allowance: Allowance,
    /// Chooses the protocol version of the batches.
    pub(crate) upgrade: Upgrade,
    encoder: BatchEncoder,
    /// Since when frames have been waiting unplaced.
    waiting_since: Option<Now>,
    /// Until when a small batch waits for the decision of the previous one.
    previous_until: Now,
    /// The write of the previous batch, until it is durable.
    previous_write: Option<Seq>,
    gathering: Gathering,
    /// Until when the last offer held frames back, if it did.
    held_until: Option<Now>,
}

impl Batcher {
    pub(crate) fn new(config: &CoreConfig) -> Self {
        Self {
            allowance: Allowance { confirmed: None, batches: usize::MAX, must_advance: false },
            upgrade: Upgrade::new(config.node, config.protocol_min..=config.protocol_max),
            encoder: BatchEncoder::default(),
            waiting_since: None,
            previous_until: Now::ZERO,
            previous_write: None,
            gathering: Gathering::new(),
            held_until: None,
        }
    }

    /// Offers as many batches as the engine demands. Returns whether it accepted any.
    pub(crate) fn offer(
        &mut self,
        now: Now,
        engine: &mut EngineLoop,
        pool: &mut Pool,
        state: &GroupState,
        clock: &GroupClock,
    ) -> bool {
        self.held_until = None;
        pool.end_sample(now);
        if self.gathering.is_in_round() && pool.placed() == 0 {
            self.gathering.end_round(now, pool.idle_calls());
        }
        // A deadline of the state machine needs a batch to advance log time, even an empty one.
        let mut needs_batch = pool.placed() == 0
            && (self.allowance.must_advance
                || self.upgrade.is_due(state.protocol(), engine.get())
                || clock.batch_due(state).is_some_and(|at| at <= clock.estimate(now)));
        if !needs_batch && !pool.has_idle() && pool.oldest_copy_at().is_none() {
            return false;
        }
        let Demand::Here { batches } = engine.get().demand() else { return false };
        pool.adopt_copies();
        let mut offered = false;
        let unapplied = pool.placed().max(engine.deliveries());
        for _ in 0..UNAPPLIED_MAX
            .min(self.allowance.batches)
            .saturating_sub(unapplied)
            .min(batches as usize)
        {
            if !needs_batch {
                self.held_until = self.hold(now, pool);
                if self.held_until.is_some() || pool.is_window_full() {
                    break;
                }
            }
            let frames = take_harmless(pool, state);
            if frames.is_empty() && !needs_batch {
                break;
            }
            // A Byzantine member may propose a false time, so the local clock can lag the last
            // batch.
            let log_time = clock.estimate(now).max(state.log_time());
            let protocol = self.upgrade.proposed(state.protocol(), engine.get());
            let witness = self.allowance.confirmed.unwrap_or_else(|| state.history_hash());
            let head = BatchHead { log_time, witness };
            let (date, encoder) = (clock.calendar.date(now), &mut self.encoder);
            let body = encoder.encode(protocol, &head, date, frames.iter().map(Pending::frame));
            let Some(placed) = engine.propose(now, Body::Frames(body)) else {
                pool.put_back(frames);
                break;
            };
            // The frames of one forward are adjacent.
            let runs = frames.chunk_by(|one, next| one.from == next.from);
            runs.filter_map(|run| run[0].from).for_each(|node| engine.forwarded_by(placed, node));
            let delay_max = engine.get().batch_delay_max();
            if !delay_max.is_zero() {
                self.previous_until = now + FLUSH_WAIT_MAX + delay_max;
                self.gathering.begin_round(now, local_calls(&frames));
            }
            pool.place(placed, log_time, frames);
            pool.begin_sample(now);
            self.waiting_since = None;
            (offered, needs_batch) = (true, false);
        }
        offered
    }

    /// Notes the last write that the engine has issued for the batches just offered.
    pub(crate) const fn written(&mut self, seq: Seq) {
        self.previous_write = Some(seq);
    }

    /// Notes that the log is durable up to `seq`.
    pub(crate) fn durable(&mut self, now: Now, seq: Seq, engine: &EngineLoop) {
        if self.previous_write.take_if(|write| *write <= seq).is_some() {
            self.previous_until = self.previous_until.min(now + engine.get().batch_delay_max());
        }
    }

    /// Returns until when the idle frames wait to share a batch with later ones, if they do.
    fn hold(&mut self, now: Now, pool: &Pool) -> Option<Now> {
        let is_below = |batches: usize| {
            pool.has_idle()
                && !pool
                    .has_idle_at_least(batches * LARGE_BATCH_FRAMES, batches * LARGE_BATCH_BYTES)
        };
        if pool.placed() > 0 {
            Some(self.previous_until).filter(|until| now < *until && is_below(1))
        } else if self.gathering.is_waiting() && is_below(2) {
            // The wait merges two small batches that would take turns.
            self.gathering.hold(now, pool.idle_calls())
        } else {
            None
        }
    }

    /// Notifies the engine when frames or a deadline have waited for a batch for a while.
    #[inline]
    pub(crate) fn notify_if_stalled(
        &mut self,
        now: Now,
        engine: &mut EngineLoop,
        pool: &mut Pool,
        state: &GroupState,
        clock: &GroupClock,
    ) {
        let has_frames =
            pool.has_idle() || pool.oldest_forward().is_some() || pool.oldest_copy_at().is_some();
        let is_late = clock.overdue_after(state, Duration::ZERO, now) == Some(Duration::ZERO);
        pool.patience.set_waiting(has_frames || is_late, now);
        let copies_wait = copies_due_at(pool).is_some_and(|at| now >= at);
        // Otherwise a proposer could censor callers with short timeouts forever.
        if pool.take_left_out() {
            engine.step(now, Input::Waiting);
        }
        let is_overdue =
            is_late && clock.overdue_after(state, pool.patience.get(), now) == Some(Duration::ZERO);
        if !pool.has_idle() && !copies_wait && !is_overdue {
            self.waiting_since = None;
            return;
        }
        let since = *self.waiting_since.get_or_insert(now);
        if now >= since + WAITING_AFTER {
            self.waiting_since = Some(now);
            if copies_wait || is_overdue || !pool.waits_for_links() {
                engine.step(now, Input::Waiting);
            }
        }
    }

    /// Returns when a batch or a notification is next due.
    pub(crate) fn wake_at(
        &self,
        now: Now,
        demand: &Demand,
        pool: &Pool,
        state: &GroupState,
        clock: &GroupClock,
    ) -> Option<Now> {
        if self.held_until.is_some() && matches!(demand, Demand::Here { .. }) {
            return self.held_until;
        }
        let deadline = clock.batch_due(state).filter(|_| self.allowance.batches > 0);
        // Waking for a deadline is useless while a batch is in flight or this node cannot propose.
        let due = deadline.filter(|_| pool.placed() == 0 && matches!(demand, Demand::Here { .. }));
        planted!(NeverDue, due = None);
        let due = due.map(|at| now + clock.until(at, now));
        if let Some(since) = self.waiting_since {
            return sooner(due, Some(since + WAITING_AFTER));
        }
        // The clock may have been set at the end of this turn. If that made a deadline overdue,
        // wake up after a short delay.
        let overdue = clock
            .overdue_after(state, pool.patience.get(), now)
            .map(|after| now + after.max(WAITING_AFTER));
        sooner(due, sooner(overdue, copies_due_at(pool)))
    }

    pub(crate) fn shrink(&mut self) {
        self.encoder = BatchEncoder::default();
    }
}

/// Returns when the oldest copy has waited so long that the core notifies the engine.
fn copies_due_at(pool: &Pool) -> Option<Now> {
    Some(pool.oldest_copy_at()? + COPIES_WAIT_AFTER.max(pool.patience.get()))
}

/// Takes the frames of the next batch, without repeats, and drops those that have become harmful.
///
/// Every frame was harmless on admission, but voters check against the current state. The result
/// may have changed for other nodes' frames, and for frames that were admitted as duplicates.
fn take_harmless(pool: &mut Pool, state: &GroupState) -> Vec<Pending> {
    let mut preview = Preview::new(state);
    loop {
        let mut frames = pool.take_batch(Lane::Batches, |frame, is_copy| {
            let is_opened = preview.pass(frame);
            (is_copy || is_opened) && preview.is_harmful(frame)
        });
        let taken = frames.len();
        pool.skip_repeats(&mut frames);
        if !frames.is_empty() || taken == 0 {
            return frames;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use quorate_driver_api::{Engine, EngineStatus, Output, Placed};
    use quorate_replicator::{Frame, NodeId, Role};

    use super::*;
    use crate::calls::completion::ResponderId;
    use crate::testing::{
        LATER, clock, config, frame, node, placed, pool_with, recorded, serials, state_at,
    };

    const DELAY: Duration = Duration::from_millis(2);

    /// An engine that accepts every batch, and reports the nodes that forwarded frames.
    #[derive(Debug)]
    struct Pipelined {
        last: u64,
        forwarders: Sender<(Placed, NodeId)>,
    }

    impl Engine for Pipelined {
        fn step(&mut self, _: Now, _: Input, _: &mut Output) {}

        fn propose(&mut self, _: Now, _: Body, _: &mut Output) -> Result<Placed, Body> {
            self.last += 1;
            Ok(placed(self.last, 0))
        }

        fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
            self.forwarders.send((batch, node)).unwrap();
        }

        fn settle(&mut self, _: Now, _: &mut Output) {}

        fn demand(&self) -> Demand {
            Demand::here(4)
        }

        fn batch_delay_max(&self) -> Duration {
            DELAY
        }

        fn status(&self) -> EngineStatus {
            EngineStatus::new(Role::Leader)
        }
    }

    struct Harness {
        batcher: Batcher,
        engine: EngineLoop,
        pool: Pool,
        forwarders: Receiver<(Placed, NodeId)>,
    }

    impl Harness {
        fn new() -> Self {
            let (sender, forwarders) = channel();
            let engine = Box::new(Pipelined { last: 0, forwarders: sender });
            let engine = EngineLoop::new(engine, Output::default());
            Self { batcher: Batcher::new(&config()), engine, pool: Pool::default(), forwarders }
        }

        /// Adds local frames, and returns whether a batch is then proposed.
        fn propose(&mut self, now: Now, serials: RangeInclusive<u32>) -> bool {
            serials.for_each(|serial| self.pool.add_one(frame(serial), ResponderId(serial), LATER));
            self.offer(now)
        }

        fn offer(&mut self, now: Now) -> bool {
            let Self { batcher, engine, pool, .. } = self;
            batcher.offer(now, engine, pool, &state_at(0), &clock())
        }

        fn wake_at(&self, now: Now) -> Option<Now> {
            self.batcher.wake_at(now, &Demand::here(4), &self.pool, &state_at(0), &clock())
        }
    }

    #[test]
    fn small_batch_waits_for_the_decision_of_the_previous_one() {
        let mut harness = Harness::new();
        assert!(harness.propose(Now::ZERO, 1..=1));
        assert!(!harness.propose(Now::ZERO, 2..=16));
        harness.pool.deliver(placed(1, 0));
        assert!(harness.offer(Now::ZERO));
        assert!(!harness.pool.has_idle());
    }

    #[test]
    fn small_batch_waits_no_longer_than_the_engine_allows() {
        let mut harness = Harness::new();
        assert!(harness.propose(Now::ZERO, 1..=1));
        assert_eq!(harness.wake_at(Now::ZERO), None);
        harness.batcher.written(7);
        let flushed = 3 * DELAY;
        for (durable, until) in [(6, FLUSH_WAIT_MAX + DELAY), (7, flushed + DELAY)] {
            harness.batcher.durable(flushed, durable, &harness.engine);
            assert!(!harness.propose(flushed, 2..=2));
            assert_eq!(harness.wake_at(flushed), Some(until));
        }
        assert!(harness.offer(flushed + DELAY));
        assert_eq!(harness.wake_at(flushed + DELAY), None);
    }

    #[test]
    fn callers_that_take_turns_come_to_share_one_batch() {
        let (mut harness, mut now) = (Harness::new(), Now::ZERO);
        assert!(harness.propose(now, 1..=1));
        // The caller of each batch returns during the round of the other caller.
        let last = (1..10).find(|&index| {
            assert!(!harness.propose(now, index + 1..=index + 1));
            now += DELAY / 2;
            harness.pool.deliver(placed(index.into(), 0));
            !harness.offer(now)
        });
        let last = last.expect("a batch waits for the answered caller");
        assert_eq!(harness.wake_at(now), Some(now + DELAY / 2));
        assert!(harness.propose(now, 100..=100));
        let (_, frames) = harness.pool.deliver(placed(u64::from(last) + 1, 0)).unwrap();
        assert_eq!(serials(&frames), [u64::from(last) + 1, 100]);
    }

    #[test]
    fn lone_caller_never_waits_whatever_the_size_of_its_calls() {
        let (mut harness, mut now) = (Harness::new(), Now::ZERO);
        for index in 1..50 {
            let frames = (0..50 - index).map(|slot| frame(100 * index + slot)).collect();
            harness.pool.add_many(frames, ResponderId(index), LATER);
            assert!(harness.offer(now), "call {index}");
            now += DELAY / 2;
            harness.pool.deliver(placed(index.into(), 0));
            assert!(!harness.offer(now));
        }
    }

    #[test]
    fn batch_with_many_frames_or_bytes_does_not_wait() {
        let mut harness = Harness::new();
        assert!(harness.propose(Now::ZERO, 1..=1));
        assert!(!harness.propose(Now::ZERO, 2..=64));
        assert!(harness.propose(Now::ZERO, 65..=65));
        let Frame { id, shard, .. } = frame(66).frame;
        let large = Frame::new(id, shard, vec![0; LARGE_BATCH_BYTES]);
        harness.pool.add_one(large.into(), ResponderId(66), LATER);
        assert!(harness.offer(Now::ZERO));
    }

    #[test]
    fn engine_learns_which_nodes_forwarded_the_frames_of_a_batch() {
        let mut harness = Harness::new();
        harness.pool.add_copies(vec![frame(1), frame(2)], (node(2), false), None, LATER, Now::ZERO);
        harness.pool.add_copies(vec![frame(3)], (node(3), false), None, LATER, Now::ZERO);
        assert!(harness.propose(Now::ZERO, 4..=4));
        let forwarders: Vec<_> = harness.forwarders.try_iter().collect();
        assert_eq!(forwarders, [(placed(1, 0), node(2)), (placed(1, 0), node(3))]);
    }

    #[test]
    fn refused_batch_returns_to_the_pool_and_its_stall_is_reported_periodically() {
        let (mut engine, inputs) = recorded(Output::default());
        let (mut batcher, mut pool) = (Batcher::new(&config()), pool_with(1..=2));
        let (state, clock) = (&state_at(0), &clock());
        assert!(!batcher.offer(Now::ZERO, &mut engine, &mut pool, state, clock));
        for (ms, notifications, wake_ms) in
            [(0, 0, 100), (99, 0, 100), (100, 1, 200), (150, 0, 200)]
        {
            let now = Duration::from_millis(ms);
            batcher.notify_if_stalled(now, &mut engine, &mut pool, state, clock);
            assert_eq!(inputs.try_iter().count(), notifications, "at {ms} ms");
            let wake_at = batcher.wake_at(now, &Demand::Nowhere, &pool, state, clock);
            assert_eq!(wake_at, Some(Duration::from_millis(wake_ms)));
        }
        assert_eq!(serials(&take_harmless(&mut pool, state)), [1, 2]);
    }
}
