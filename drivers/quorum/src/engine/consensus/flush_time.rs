//! How long the validators take to persist a vote, which bounds the timeouts from below.
//!
//! Every proposal and vote waits for a flush of its sender. A validator allows for its own flush
//! time, and for that of the fastest quorum, so a proposer loses its turn only to a faster quorum.
//! Validators report their slow flushes. The honest validators form a quorum, so a Byzantine one
//! cannot raise the timeouts above the time of an honest validator.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::{Now, Output, Seq};
use quorate_replicator::NodeId;

use crate::engine::send;
use crate::engine::view::View;
use crate::message;

/// How long a measure counts.
const MEMORY: Duration = Duration::from_secs(60);

/// The usual timeouts cover a shorter flush, so a validator does not report it.
const REPORTED_FROM: Duration = Duration::from_millis(25);

/// After a slow flush, a validator also reports this many fast ones, because a report can be lost.
const FAST_REPORTS: u8 = 3;

/// A flush counts as at most this many times the one before it. A single long one may have been a
/// pause of the process, and must not delay a failover.
const RISE_MAX: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct FlushTime {
    /// The last write that was seen.
    issued: Seq,
    /// The write that is being timed, and when it was issued.
    timed: Option<(Seq, Now)>,
    /// How long the last flush has taken.
    last: Duration,
    own: Measure,
    /// How many more flushes to report.
    reports_left: u8,
    peers: BTreeMap<NodeId, Measure>,
    of_quorum: Measure,
}

#[derive(Clone, Copy, Debug, Default)]
struct Measure {
    time: Duration,
    at: Now,
}

impl Measure {
    fn get(self, now: Now) -> Duration {
        if now < self.at + MEMORY { self.time } else { Duration::ZERO }
    }
}

impl FlushTime {
    /// Records the last write that requests a flush.
    pub(crate) fn on_issued(&mut self, seq: Seq, now: Now) {
        if seq > std::mem::replace(&mut self.issued, seq) {
            self.timed.get_or_insert((seq, now));
        }
    }

    /// Ends a measure, and reports it if it is slow, or among the first fast ones.
    pub(crate) fn on_durable(&mut self, seq: Seq, view: &View, out: &mut Output) {
        let Some((_, since)) = self.timed.take_if(|(timed, _)| *timed <= seq) else { return };
        let took = view.now.saturating_sub(since);
        let time = took.min(std::mem::replace(&mut self.last, took).saturating_mul(RISE_MAX));
        self.own = Measure { time, at: view.now };
        if time >= REPORTED_FROM {
            self.reports_left = 1 + FAST_REPORTS;
        }
        if self.reports_left > 0 {
            self.reports_left -= 1;
            send::urgent(view.others(), message::flushed(&view.chain, time), out);
        }
    }

    /// Handles the report of a validator. A quorum consists of validators that are alive.
    pub(crate) fn on_report(
        &mut self,
        from: NodeId,
        time: Duration,
        view: &View,
        is_alive: impl Fn(NodeId) -> bool,
    ) {
        self.peers.insert(from, Measure { time, at: view.now });
        self.peers.retain(|node, _| view.knows(*node));
        let validators = view.validators();
        let mut times = Vec::from_iter(validators.validators().iter().filter_map(|known| {
            let node = NodeId::new(known.node);
            let time = self.peers.get(&node).map_or(Duration::ZERO, |it| it.get(view.now));
            (node == view.node || is_alive(node)).then_some((time, known.power))
        }));
        times.sort_unstable();
        let mut power = 0;
        let completing = times.into_iter().find(|(_, more)| {
            power += more;
            validators.is_quorum(power, view.fault_model)
        });
        let time = completing.map_or(Duration::ZERO, |(time, _)| time);
        self.of_quorum = Measure { time, at: view.now };
    }

    /// Returns the time of this node's last flush, or of the running one if that is longer.
    pub(super) fn own(&self, now: Now) -> Duration {
        let running = self.timed.map_or(Duration::ZERO, |(_, at)| now.saturating_sub(at));
        running.max(self.own.get(now))
    }

    /// Returns the flush time to allow for.
    pub(super) fn get(&self, now: Now) -> Duration {
        self.own(now).max(self.of_quorum.get(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::first_of_four;

    #[test]
    fn repeated_slow_flush_counts_until_the_next_one_ends_or_a_minute_passes() {
        let (mut time, at) = (FlushTime::default(), Duration::from_secs);
        let (mut view, mut out) = (first_of_four(), Output::default());
        time.on_issued(1, at(0));
        time.on_issued(2, at(1));
        assert_eq!(time.get(at(2)), at(2));
        let mut flush = |seq, seconds| {
            time.on_issued(seq, view.now);
            view.now += at(seconds);
            time.on_durable(seq, &view, &mut out);
            [59, 60].map(|later| time.get(view.now + at(later)).as_secs())
        };
        assert_eq!([flush(2, 3), flush(3, 3), flush(4, 20)], [[0, 0], [3, 0], [12, 0]]);
        assert!((5..15).all(|seq| flush(seq, 0) == [0, 0]));
        assert_eq!(out.sends.len(), 2 + usize::from(FAST_REPORTS));
    }

    #[test]
    fn one_validator_raises_the_time_only_if_the_quorum_needs_it() {
        let (mut time, view, at) = (FlushTime::default(), first_of_four(), Duration::from_secs);
        let mut report = |from, seconds, dead| {
            time.on_report(NodeId::new(from), at(seconds), &view, |it| it.number() != dead);
            time.get(view.now).as_secs()
        };
        assert_eq!(
            [report(2, 1000, 0), report(3, 2, 0), report(3, 0, 0), report(2, 3, 4)],
            [0, 2, 0, 3]
        );
    }
}
