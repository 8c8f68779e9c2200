//! Measures how long this node waits for its log.
//!
//! A *flush* is an fsync of the log, which all groups share. The *stall timeout* is the configured
//! time after which a flush counts as slow. A `Seq` numbers the log writes of one group.

use std::time::Duration;

use quorate_driver_api::LogWrite;
use quorate_storage::Seq;

use super::policy::SlowLog;

/// A node reports its flush time to its peers once it reaches 1/`REPORTED_PARTS` of the stall
/// timeout. Shorter times are healthy, and are not sent.
const REPORTED_PARTS: u32 = 8;

/// After a slow flush, an idle disk counts as slow for this many stall timeouts. It would otherwise
/// look healthy between any two flushes, and attract clients again.
const IDLE_TIMEOUTS: u32 = 5;

/// The most flushes that one write can wait for, if it follows log maintenance and begins a new
/// segment. A wait divided by this is a lower bound for the time of one flush.
const FLUSHES_PER_WRITE_MAX: u32 = 6;

/// A node reports the longest of this many recent flushes, because flush times vary.
const REPORTED_FLUSHES: usize = 8;
/// Flushes that ended longer ago than this are left out of the report, except for the latest one.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// A node compares the shortest of this many of its own flushes with a peer's report. One outlier
/// therefore does not make the peer look faster.
const COMPARED_FLUSHES: usize = 3;

/// Times the running flush, and remembers the last few.
#[derive(Debug)]
pub(crate) struct Flushes {
    /// The configured `stall_timeout`.
    timeout: Duration,
    /// The last write of each group that requests a flush, until it is durable.
    awaited: Vec<Option<Seq>>,
    /// How many entries of `awaited` are `Some`.
    awaiting_groups: usize,
    /// `None` while no write waits for a flush.
    wait: Option<Wait>,
    /// The last flushes, the latest first.
    last: [Flush; REPORTED_FLUSHES],
}

/// A finished flush: how long it took, and when it ended.
#[derive(Clone, Copy, Debug, Default)]
struct Flush {
    time: Duration,
    ended_at: Duration,
}

/// The wait for the next flush.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Duration,
    /// The group and sequence number of the write that began this wait, if the log was idle before.
    /// A flush that does not cover this write began earlier, so it cannot be timed.
    first: Option<(usize, Seq)>,
}

impl Flushes {
    pub(super) fn new(timeout: Duration, groups: usize) -> Self {
        let awaited = vec![None; groups];
        Self { timeout, awaited, awaiting_groups: 0, wait: None, last: Default::default() }
    }

    /// Records that `group` has passed `writes` to the log. If one of them requests a flush, this
    /// starts the timer, unless it is already running.
    #[inline]
    pub(crate) fn issued(&mut self, now: Duration, group: usize, writes: &[LogWrite]) {
        let Some(&LogWrite { seq, .. }) = writes.iter().rfind(|write| write.flush) else { return };
        self.awaiting_groups += usize::from(self.awaited[group].replace(seq).is_none());
        self.wait.get_or_insert(Wait { since: now, first: Some((group, seq)) });
    }

    /// Records that the writes of a group are durable up to `seq`, and times the flush that did it.
    pub(crate) fn durable(&mut self, now: Duration, group: usize, seq: Seq) {
        self.awaiting_groups -= usize::from(self.awaited[group].take_if(|it| *it <= seq).is_some());
        let Some(Wait { since, first }) = self.wait else { return };
        // Keep the timer running until the write that started it is durable.
        if first.is_some_and(|(of, first)| of != group || seq < first) {
            return;
        }
        // One flush completes the writes of many groups, which are reported with the same `now`.
        // The first report restarts the timer, so `since == now` marks the others. Count the flush
        // once.
        if first.is_some() || since < now {
            self.last.rotate_right(1);
            self.last[0] = Flush { time: now - since, ended_at: now };
        }
        self.wait = (self.awaiting_groups > 0).then_some(Wait { since: now, first: None });
    }

    /// Stops waiting for all writes, because the log has failed.
    pub(crate) fn forget_writes(&mut self) {
        self.awaited.fill(None);
        (self.awaiting_groups, self.wait) = (0, None);
    }

    /// Restarts the timer, because the writes have waited for disk space and not for a flush.
    pub(crate) fn restart_wait(&mut self, now: Duration) {
        self.wait.iter_mut().for_each(|wait| wait.since = now);
    }

    /// Returns how long the running flush has taken, or zero if there is none.
    fn waited(&self, now: Duration) -> Duration {
        self.wait.map_or(Duration::ZERO, |wait| now - wait.since)
    }

    /// Returns the flush time to report to the peers: the longest of the running flush and the
    /// recent ones. Returns `None` if that is short enough to be healthy.
    pub(super) fn report(&self, now: Duration) -> Option<Duration> {
        let recent = self.last.iter().filter(|it| now < it.ended_at + REPORTED_FOR);
        let latest = self.waited(now).max(self.last[0].time);
        let time = recent.map(|it| it.time).fold(latest, Duration::max);
        (time >= self.timeout / REPORTED_PARTS).then_some(time)
    }

    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.waited(now) > self.timeout
    }

    /// Returns whether a write of this group is not durable yet.
    pub(crate) fn awaits(&self, group: usize) -> bool {
        self.awaited[group].is_some()
    }

    /// Returns whether the node must keep checking its disk: a flush is running, or one was slow.
    pub(super) fn needs_watching(&self, now: Duration) -> bool {
        self.wait.is_some() || self.slow_log(now).is_some()
    }

    /// Returns `Some` if the running flush, or a recent last one, has exceeded the stall timeout.
    pub(super) fn slow_log(&self, now: Duration) -> Option<SlowLog> {
        let (waited, Flush { time, ended_at }) = (self.waited(now), self.last[0]);
        let is_recent = || now - ended_at < self.timeout.saturating_mul(IDLE_TIMEOUTS);
        (self.is_stalled(now) || time > self.timeout && is_recent()).then(|| {
            // A peer counts as clearly faster if its flush time is below `beaten_below`, the larger
            // of two limits. The first is half of this node's shortest recent flush. The second is
            // the least that one flush of the slow write can have taken: a write waits for up to
            // `FLUSHES_PER_WRITE_MAX` flushes, so divide its wait by that.
            let usual = self.last[..COMPARED_FLUSHES].iter().map(|it| it.time).min();
            let for_one_write = waited.max(time) / FLUSHES_PER_WRITE_MAX;
            SlowLog { waited, beaten_below: (usual.unwrap_or_default() / 2).max(for_one_write) }
        })
    }
}
