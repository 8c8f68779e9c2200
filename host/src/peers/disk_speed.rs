//! Measures how long this node waits for its log, and compares that with its peers.
//!
//! A node gives up its leadership and its readiness only if another node can do better. It is not
//! enough that its own disk is slow: shared storage slows all nodes at once.
//!
//! A node reports its flush time with each heartbeat, unless that time is short. A peer that
//! reports nothing thus counts as fast, and so does every node of a release before 0.1.5.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::engine::LogWrite;
use quorate_replicator::NodeId;
use quorate_storage::Seq;

/// Begins a report. Older programs drop it as a packet of an unknown version.
const REPORT: &[u8] = b"flushes";

/// A report counts for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// A node reports flushes that take at least this part of the stall timeout.
const REPORTED_PARTS: u32 = 8;

/// How often a node judges its disk while it waits for it, or while the disk is slow.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A longer time between two rounds means that the process did not run.
const PAUSED_AFTER: Duration = CHECK_INTERVAL.saturating_mul(2);

/// For how many stall timeouts an idle disk stays slow. It would otherwise look healthy between
/// any two flushes, and attract clients again.
const IDLE_TIMEOUTS: u32 = 5;

/// After this many stall timeouts without a flush, a disk hangs.
const HANGING_TIMEOUTS: u32 = 30;

/// A write can take this many flushes: it may follow maintenance, and begin a segment.
const FLUSHES_PER_WRITE_MAX: u32 = 6;

/// Flush times vary. A node reports the longest of this many flushes, unless they are older than
/// [`REPORTED_FOR`]. It compares the shortest of its last [`COMPARED_FLUSHES`] with such a report.
const REPORTED_FLUSHES: usize = 8;
const REPORTED_FOR: Duration = Duration::from_secs(30);
const COMPARED_FLUSHES: usize = 3;

#[derive(Debug)]
pub(crate) struct DiskSpeed {
    /// The configured `stall_timeout`.
    timeout: Duration,
    /// The time of the last round, and how long the process has run until then. The other times
    /// are on this second clock, which omits pauses.
    round_at: Duration,
    now: Duration,
    checked_at: Duration,
    /// The last write of each group that requests a flush, until it is durable.
    awaited: Vec<Option<Seq>>,
    awaiting_groups: usize,
    wait: Option<Wait>,
    /// The last flushes, the latest first.
    flushes: [Flush; REPORTED_FLUSHES],
    /// The flush time that each peer has reported, and when it did.
    peers: BTreeMap<NodeId, (Duration, Duration)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Flush {
    time: Duration,
    ended_at: Duration,
}

/// The wait for the next flush.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Duration,
    /// The write that has ended an idle period. A flush without it has begun earlier, so its time
    /// is unknown.
    first: Option<(usize, Seq)>,
}

/// The state of a disk that is slower than the stall timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlowDisk {
    pub(crate) timeout: Duration,
    pub(crate) hangs: bool,
    /// The peers that flush at least twice as fast, the fastest first.
    pub(crate) faster: Vec<NodeId>,
}

impl DiskSpeed {
    pub(crate) fn new(timeout: Duration, groups: usize, now: Duration) -> Self {
        Self {
            timeout,
            round_at: now,
            now: Duration::ZERO,
            checked_at: Duration::ZERO,
            awaited: vec![None; groups],
            awaiting_groups: 0,
            wait: None,
            flushes: Default::default(),
            peers: BTreeMap::new(),
        }
    }

    /// Sets the time for the other calls of a round.
    #[inline]
    pub(crate) fn begin_round(&mut self, now: Duration) {
        let passed = now.saturating_sub(std::mem::replace(&mut self.round_at, now));
        if passed <= PAUSED_AFTER {
            self.now += passed;
        }
    }

    /// Records writes that go to the log.
    #[inline]
    pub(crate) fn issued(&mut self, group: usize, writes: &[LogWrite]) {
        let Some(&LogWrite { seq, .. }) = writes.iter().rfind(|write| write.flush) else { return };
        self.awaiting_groups += usize::from(self.awaited[group].replace(seq).is_none());
        self.wait.get_or_insert(Wait { since: self.now, first: Some((group, seq)) });
    }

    /// Records that the writes of a group are durable up to `seq`.
    pub(crate) fn durable(&mut self, group: usize, seq: Seq) {
        self.awaiting_groups -= usize::from(self.awaited[group].take_if(|it| *it <= seq).is_some());
        let Some(Wait { since, first }) = self.wait else { return };
        if first.is_some_and(|(of, first)| of != group || seq < first) {
            return;
        }
        // One flush ends the writes of many groups, in the same round.
        if first.is_some() || since < self.now {
            self.flushes.rotate_right(1);
            self.flushes[0] = Flush { time: self.now - since, ended_at: self.now };
        }
        self.wait = (self.awaiting_groups > 0).then_some(Wait { since: self.now, first: None });
    }

    /// Stops waiting for all writes, because the log has failed.
    pub(crate) fn forget_writes(&mut self) {
        self.awaited.fill(None);
        (self.awaiting_groups, self.wait) = (0, None);
    }

    /// Forgets the wait so far, because the log lacks space and not speed.
    pub(crate) fn excuse(&mut self) {
        self.wait.iter_mut().for_each(|wait| wait.since = self.now);
    }

    fn waited(&self) -> Duration {
        self.wait.map_or(Duration::ZERO, |wait| self.now - wait.since)
    }

    fn flush_time(&self) -> Duration {
        self.waited().max(self.flushes[0].time)
    }

    fn is_slow(&self) -> bool {
        self.waited() > self.timeout
            || self.flushes[0].time > self.timeout
                && self.now - self.flushes[0].ended_at < self.timeout.saturating_mul(IDLE_TIMEOUTS)
    }

    /// Returns the report for the peers, if there is one.
    pub(crate) fn report(&self) -> Option<Bytes> {
        let recent = self.flushes.iter().filter(|it| self.now < it.ended_at + REPORTED_FOR);
        let time = recent.map(|it| it.time).fold(self.flush_time(), Duration::max);
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        (time >= self.timeout / REPORTED_PARTS).then(|| [REPORT, &ms.to_le_bytes()].concat().into())
    }

    /// Returns the flush time in a message, if that is a report.
    pub(crate) fn decode(message: &[u8]) -> Option<Duration> {
        let ms = message.strip_prefix(REPORT)?.first_chunk()?;
        Some(Duration::from_millis(u64::from_le_bytes(*ms)))
    }

    pub(crate) fn reported(&mut self, peer: NodeId, flush_time: Duration) {
        self.peers.insert(peer, (flush_time, self.now));
    }

    /// Returns whether to call [`judge`](Self::judge) in this round.
    pub(crate) fn is_due(&self) -> bool {
        self.now >= self.checked_at + CHECK_INTERVAL
    }

    /// Returns when a round must run, so that a slow disk shows and a pause does not. `was_slow`
    /// is the result of the last judgement.
    pub(crate) fn wake_at(&self, was_slow: bool) -> Option<Duration> {
        let left = || (self.checked_at + CHECK_INTERVAL).saturating_sub(self.now);
        (was_slow || self.wait.is_some() || self.is_slow()).then(|| self.round_at + left())
    }

    /// Returns `None` unless the disk is slow. `peers` returns those that can take writes.
    pub(crate) fn judge(&mut self, peers: impl FnOnce() -> Vec<NodeId>) -> Option<SlowDisk> {
        self.checked_at = self.now;
        self.peers.retain(|_, (_, at)| self.now < *at + REPORT_LIFETIME);
        if !self.is_slow() {
            return None;
        }
        let time_of = |peer: &NodeId| self.peers.get(peer).map_or(Duration::ZERO, |it| it.0);
        let compared = self.flushes[..COMPARED_FLUSHES].iter().map(|it| it.time);
        let usual = compared.min().unwrap_or_default();
        let fast_below = (usual / 2).max(self.flush_time() / FLUSHES_PER_WRITE_MAX);
        let mut faster = peers();
        faster.retain(|peer| time_of(peer) < fast_below);
        faster.sort_by_key(|peer| (time_of(peer), *peer));
        let hangs = self.waited() > self.timeout.saturating_mul(HANGING_TIMEOUTS);
        Some(SlowDisk { timeout: self.timeout, hangs, faster })
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::Record;

    use super::*;

    const PEER: NodeId = NodeId::new(2);

    /// A node with two groups, whose rounds run every 100 ms.
    struct Node(DiskSpeed, Seq);

    impl Node {
        fn new() -> Self {
            Self(DiskSpeed::new(Duration::from_secs(1), 2, Duration::ZERO), 0)
        }

        fn run(&mut self, ms: u64) {
            (0..ms / 100).for_each(|_| self.pause(100));
        }

        fn pause(&mut self, ms: u64) {
            self.0.begin_round(self.0.round_at + Duration::from_millis(ms));
        }

        fn write(&mut self) {
            self.1 += 1;
            let write = [LogWrite { seq: self.1, flush: true, record: Record::Cut { from: 1 } }];
            (0..2).for_each(|group| self.0.issued(group, &write));
        }

        fn flush(&mut self, ms: u64) {
            self.write();
            self.run(ms);
            (0..2).for_each(|group| self.0.durable(group, self.1));
        }

        /// Returns whether the peer is faster, or `None` unless the disk is slow.
        fn yields_to(&mut self, peer_ms: u64) -> Option<bool> {
            let mut peer = Self::new();
            peer.flush(peer_ms);
            let report = peer.0.report().and_then(|it| DiskSpeed::decode(&it));
            self.0.peers.clear();
            report.into_iter().for_each(|time| self.0.reported(PEER, time));
            self.0.judge(|| vec![PEER]).map(|slow| slow.faster == [PEER])
        }
    }

    #[test]
    fn node_yields_only_to_a_peer_that_is_clearly_faster() {
        for (own, peer, expected) in [
            ([900; 3], 0, None),
            ([0, 0, 1100], 0, Some(true)),
            ([1700; 3], 1700, Some(false)),
            ([1700; 3], 900, Some(false)),
            ([1700; 3], 800, Some(true)),
            // The last write has begun a segment.
            ([800, 800, 4000], 800, Some(false)),
            ([4000, 4000, 0], 0, None),
        ] {
            let mut node = Node::new();
            own.into_iter().for_each(|ms| node.flush(ms));
            assert_eq!(node.yields_to(peer), expected, "{own:?} beside {peer}");
        }
    }

    #[test]
    fn equal_disks_whose_flush_times_vary_yield_to_each_other_at_most_once() {
        for seed in 0..20 {
            let (mut random, mut nodes) =
                (fastrand::Rng::with_seed(seed), [Node::new(), Node::new()]);
            let yields = |_: &u32| {
                nodes.iter_mut().for_each(|node| node.flush(random.u64(200..3000)));
                let report = nodes[1].0.report().and_then(|it| DiskSpeed::decode(&it));
                nodes[0].0.reported(PEER, report.unwrap());
                nodes[0].0.judge(|| vec![PEER]).is_some_and(|slow| !slow.faster.is_empty())
            };
            assert!((0..100).filter(yields).count() <= 1, "seed {seed}");
        }
    }

    #[test]
    fn hanging_disk_yields_even_to_a_slow_peer() {
        let mut node = Node::new();
        node.write();
        node.run(31_000);
        assert_eq!(node.yields_to(5000), Some(true));
        assert!(node.0.judge(Vec::new).unwrap().hangs);
    }

    #[test]
    fn pause_counts_neither_against_the_disk_nor_against_a_report() {
        let mut node = Node::new();
        node.write();
        node.pause(60_000);
        assert_eq!(node.yields_to(0), None);
        node.run(1500);
        node.0.reported(PEER, Duration::from_millis(1500));
        node.pause(60_000);
        assert_eq!(node.0.judge(|| vec![PEER]).unwrap().faster, []);
    }

    #[test]
    fn idle_disk_is_slow_for_a_while_but_reported_until_its_next_flush() {
        let mut node = Node::new();
        node.flush(3000);
        node.run(4900);
        assert!(node.yields_to(0).is_some());
        node.run(60_000);
        assert!(node.yields_to(0).is_none() && node.0.report().is_some());
        node.flush(0);
        assert_eq!((node.0.report(), node.0.wake_at(false)), (None, None));
    }
}
