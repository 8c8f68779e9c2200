//! A watcher that is cut off, restarts and moves between nodes. It must get every change of the
//! model once, in order.
//!
//! It only reads, between two events, and has its own random numbers. A run is therefore the same
//! with and without it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use quorate_replicator::{ReadError, ShardKey};
use quorate_services::watch::WatchCursor;
use quorate_shard::kv::{Changes, Local};

use super::machine::Machine;
use crate::checker::{Checker, ModelChange};
use crate::flag::Flag;
use crate::violation::{Checked, violation};

/// The watcher acts on its own after one in this many events.
const ACTS_IN: u32 = 200;

/// The longest absence. It spans several elections.
const AWAY_MS_MAX: u64 = 1500;

/// The replicated change list holds at least this many revisions, unless values are large.
const REVISIONS_KEPT_MIN: u64 = 256;

pub(super) struct Watcher {
    rng: fastrand::Rng,
    checker: Checker,
    shard: ShardKey,
    prefix: &'static [u8],
    has_large_values: bool,
    /// The only state that the watcher itself keeps over a restart.
    cursor: WatchCursor,
    /// The index of the next change to expect, among all changes of the model's namespace.
    expected: usize,
    delivered: u64,
    away_until: Duration,
    poll: Option<LongPoll>,
    /// Reported at the end of the run, because the other checkers name a cause more precisely.
    outcome: Checked,
}

/// A read that waits on one process.
struct LongPoll {
    machine_index: usize,
    incarnation: u32,
    kv: Local,
    read: Pin<Box<dyn Future<Output = Result<Changes, ReadError>>>>,
    woken: Arc<Flag>,
    timed_out: Arc<Flag>,
}

impl Watcher {
    pub(super) fn new(seed: u64, checker: Checker, has_large_values: bool) -> Self {
        let mut rng = fastrand::Rng::with_seed(!seed);
        let prefix = [&b""[..], b"key", b"key1"][rng.usize(..3)];
        Self {
            rng,
            checker,
            shard: ShardKey::new("sim", "ns0").expect("the shard key is valid"),
            prefix,
            has_large_values,
            cursor: WatchCursor::after(0),
            expected: 0,
            delivered: 0,
            away_until: Duration::ZERO,
            poll: None,
            outcome: Ok(()),
        }
    }

    /// Lets the watcher react to the last event.
    pub(super) fn step(&mut self, machines: &[Machine], now: Duration) {
        if self.outcome.is_ok() && self.away_until <= now {
            self.outcome = self.act(machines, now);
        }
    }

    /// Reads the remaining changes of all nodes. Returns the number of changes of the whole run.
    pub(super) fn finish(&mut self, machines: &[Machine]) -> Checked<u64> {
        std::mem::replace(&mut self.outcome, Ok(()))?;
        for kv in machines.iter().filter_map(reader) {
            let revision = kv.revision(&self.shard).expect("it is in memory");
            while self.cursor < WatchCursor::after(revision) {
                let page = kv.changes(&self.shard, self.cursor.next_revision(), self.prefix, 10);
                self.receive(&kv, page.expect("it is in memory"))?;
            }
        }
        Ok(self.delivered)
    }

    fn act(&mut self, machines: &[Machine], now: Duration) -> Checked {
        let mut poll = match self.poll.take() {
            Some(poll) if machines[poll.machine_index].incarnation == poll.incarnation => poll,
            _ => match self.start_poll(machines, None) {
                Some(poll) => poll,
                None => return Ok(()),
            },
        };
        match self.rng.u32(..3 * ACTS_IN) {
            0 => {
                self.away_until = now + Duration::from_millis(self.rng.u64(..AWAY_MS_MAX));
                return Ok(());
            }
            // Move to any node.
            1 => return Ok(()),
            2 => [&poll.timed_out, &poll.woken].into_iter().for_each(Wake::wake_by_ref),
            _ => {}
        }
        if !poll.woken.0.swap(false, Relaxed) {
            self.check_asleep(&poll.kv)?;
            self.poll = Some(poll);
            return Ok(());
        }
        let waker = Waker::from(Arc::clone(&poll.woken));
        self.poll = match poll.read.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => Some(poll),
            Poll::Ready(Err(ReadError::Closed)) => None,
            Poll::Ready(Err(error)) => return violation(format!("a watch failed: {error}")),
            Poll::Ready(Ok(page)) => {
                let has_restarted = self.receive(&poll.kv, page)?;
                self.start_poll(machines, (!has_restarted).then_some(poll.machine_index))
            }
        };
        Ok(())
    }

    /// Tries to start a long poll on a given machine, or on a random one.
    fn start_poll(&mut self, machines: &[Machine], given: Option<usize>) -> Option<LongPoll> {
        let machine_index = given.unwrap_or_else(|| self.rng.usize(..machines.len()));
        let machine = &machines[machine_index];
        let kv = reader(machine)?;
        let [woken, timed_out] = [true, false].map(|is_set| Arc::new(Flag(is_set.into())));
        let (source, shard, flag) = (kv.clone(), self.shard.clone(), Arc::clone(&timed_out));
        let (from, prefix) = (self.cursor.next_revision(), self.prefix);
        let timeout =
            poll_fn(move |_| if flag.0.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending });
        let read = async move { source.next_changes(&shard, from, prefix, timeout).await };
        let (incarnation, read) = (machine.incarnation, Box::pin(read));
        Some(LongPoll { machine_index, incarnation, kv, read, woken, timed_out })
    }

    /// Checks that the node has no change that should have woken the watcher.
    fn check_asleep(&mut self, kv: &Local) -> Checked {
        match self.next_change(kv.revision(&self.shard).expect("it is in memory")) {
            Some(change) => violation(format!("a watcher was not woken by {change:?}")),
            None => Ok(()),
        }
    }

    /// Handles a page. Returns `true` if the watcher restarted before its end.
    fn receive(&mut self, kv: &Local, page: Changes) -> Checked<bool> {
        let (changes, next) = match page {
            Changes::Changes { changes, next, .. } => (changes, next),
            Changes::Compacted { oldest } => return self.skip_to(kv, oldest).map(|()| false),
            _ => unreachable!("there is no other kind of page"),
        };
        for (change, cursor) in self.cursor.remaining(changes) {
            let value = change.entry.as_ref().map(|entry| &entry.value[..]);
            let got = ModelChange::new(change.revision, &change.key, value);
            let expected = self.next_change(u64::MAX);
            if expected.as_ref() != Some(&got) {
                return violation(format!("a watcher got {got:?}, expected {expected:?}"));
            }
            self.expected += 1;
            self.delivered += 1;
            self.cursor = cursor.to_string().parse().expect("a cursor parses its own text");
            if self.rng.u8(..4) == 0 {
                return Ok(true);
            }
        }
        self.cursor = self.cursor.max(WatchCursor::after(next - 1));
        match self.next_change(next - 1) {
            Some(change) => violation(format!("a watcher at {} missed {change:?}", self.cursor)),
            None => Ok(false),
        }
    }

    /// Continues after changes that the node has dropped, unless it must still have them.
    fn skip_to(&mut self, kv: &Local, oldest: u64) -> Checked {
        let (cursor, revision) = (self.cursor, kv.revision(&self.shard).expect("it is in memory"));
        let may_be_dropped =
            self.has_large_values || cursor.revision() + REVISIONS_KEPT_MIN < revision;
        if oldest <= cursor.next_revision() || !may_be_dropped {
            return violation(format!(
                "a watcher at {cursor} of {revision} was told that the history begins at {oldest}"
            ));
        }
        self.cursor = WatchCursor::after(oldest - 1);
        while self.next_change(oldest - 1).is_some() {
            self.expected += 1;
        }
        Ok(())
    }

    /// Returns the next change to expect under the prefix, if it has at most this revision.
    fn next_change(&mut self, revision_max: u64) -> Option<ModelChange> {
        loop {
            let change = self.checker.change(&self.shard, self.expected)?;
            if change.key.starts_with(self.prefix) {
                return (change.revision <= revision_max).then_some(change);
            }
            self.expected += 1;
        }
    }
}

/// Returns the state of a machine's node, if it is honest and up.
fn reader(machine: &Machine) -> Option<Local> {
    machine.node.as_ref().filter(|_| machine.lies.is_none()).map(|node| node.shards.kv())
}
