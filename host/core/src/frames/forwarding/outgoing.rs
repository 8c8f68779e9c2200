//! This node's stream of forwards: its positions, timeouts and pauses.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;
use quorate_replicator::planted;

use crate::frames::pool::pace::SMALL_BYTES;
use crate::peers::request_tag::RequestTag;
use crate::time::deadline::sooner;

/// How often a stalled stream is probed. Small frames are first sent again after this time, too.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two retransmissions doubles at most this often.
const RESENDS_DOUBLED_MAX: u32 = 3;

/// Frames do not count as stalled while links of this rate may still be carrying them.
const BYTES_PER_MS_MIN: usize = 128;

/// Pause after a refusal, cut short if the proposer changes. Doubles with each further refusal for
/// lack of capacity.
const REFUSED_PAUSE: Duration = Duration::from_millis(20);

/// Maximum number of times the pause doubles, which caps it at 640 ms.
const DOUBLED_MAX: u32 = 5;

/// This node's outgoing stream of forwards.
#[derive(Debug)]
pub(super) struct Outgoing {
    /// The recipients. The first is the expected proposer.
    to: Vec<NodeId>,
    stream: u64,
    /// The tag for the id of the next stream.
    pub(super) tag: RequestTag,
    /// Stream position of the first element of `sent`.
    first: u64,
    /// Outstanding forwards: the pool's number for each, and whether a refusal may be reported to
    /// its callers.
    sent: VecDeque<(u64, bool)>,
    /// When the stream last made progress, if forwards are outstanding. Caller timeouts do not
    /// reset this, because the proposer may be down.
    stuck_since: Option<Now>,
    probed_at: Now,
    /// Retransmissions since the last progress.
    resends: u32,
    /// How long the outstanding frames may need on the links.
    transfer_time: Duration,
    /// How long the decision of a frame may take on slow disks.
    pub(super) patience: Duration,
    /// When half the time of the most urgent outstanding forward has passed.
    half_time: Now,
    /// Whether the current wait was reported to the engine.
    is_reported: bool,
    /// How long to wait for a decision before sending copies to other potential proposers, if any.
    witness_after: Option<Duration>,
    /// Start of the current wait for a decision. Refusals do not reset this. Otherwise a proposer
    /// that refuses everything could keep the frames from the other nodes.
    held_since: Now,
    /// When copies were last sent during the current wait.
    copies_sent_at: Option<Now>,
    /// Number of consecutive refusals by the current recipient.
    refusals: u32,
    /// Nothing is forwarded before this.
    pause_until: Now,
}

impl Outgoing {
    /// Creates the state with no open stream. `seed` keeps stream ids distinct from those used
    /// before a restart.
    pub(super) fn new(seed: u64) -> Self {
        let (to, stream) = (Vec::new(), seed);
        let (sent, pause_until) = (VecDeque::new(), Duration::ZERO);
        let (witness_after, held_since, copies_sent_at) = (None, Duration::ZERO, None);
        Self {
            to,
            stream,
            tag: RequestTag::default(),
            first: 0,
            sent,
            stuck_since: None,
            probed_at: Now::ZERO,
            resends: 0,
            transfer_time: Duration::ZERO,
            patience: Duration::ZERO,
            half_time: Now::MAX,
            is_reported: false,
            witness_after,
            held_since,
            copies_sent_at,
            refusals: 0,
            pause_until,
        }
    }

    /// Starts a new stream. If `witness_after` is set, other nodes get copies of the outstanding
    /// frames after that long without a decision.
    pub(super) fn restart(&mut self, to: Vec<NodeId>, witness_after: Option<Duration>, now: Now) {
        if to != self.to {
            (self.refusals, self.pause_until) = (0, now);
            self.resends = 0;
        }
        (self.witness_after, self.held_since, self.copies_sent_at) = (witness_after, now, None);
        (self.half_time, self.is_reported) = (Now::MAX, false);
        self.to = to;
        self.stream = self.stream.wrapping_add(1);
        self.first = 0;
        self.sent.clear();
        self.stuck_since = None;
    }

    /// Returns whether slow links can explain the current wait.
    pub(super) fn is_in_time(&self, now: Now) -> bool {
        now < self.half_time.min(self.held_since + self.transfer_time)
    }

    /// Returns the recipients.
    pub(super) fn to(&self) -> &[NodeId] {
        &self.to
    }

    /// Records the forward with pool number `number`, and returns its stream id and position.
    ///
    /// If `fresh`, a refusal may be reported to the callers, unless there are other potential
    /// proposers. Those receive copies, and the refusing node may have proposed the frames anyway.
    pub(super) fn next(&mut self, number: u64, fresh: bool) -> (u64, u64) {
        self.sent.push_back((number, fresh && self.witness_after.is_none()));
        let position = self.first + self.sent.len() as u64 - 1;
        if position == 0 {
            self.stream = self.tag.mark(self.stream);
        }
        (self.stream, position)
    }

    /// Returns whether `stream` is the open stream.
    pub(super) fn is_open(&self, stream: u64) -> bool {
        self.stream == stream && !self.to.is_empty()
    }

    /// Returns the pool's number for the forward at stream position `position`, if a refusal may be
    /// reported to its callers.
    pub(super) fn fresh(&self, position: u64) -> Option<u64> {
        let position = usize::try_from(position.checked_sub(self.first)?).ok()?;
        planted!(RefusedUnknown, return self.sent.get(position).map(|(number, _)| *number));
        self.sent.get(position).filter(|(_, fresh)| *fresh).map(|(number, _)| *number)
    }

    /// Returns whether a forward may be sent now.
    ///
    /// After a refusal, only one forward may be outstanding until one is decided, because the
    /// receiver discards all forwards that follow a refused one.
    pub(super) fn may_send(&self, now: Now) -> bool {
        now >= self.pause_until && (self.refusals == 0 || self.sent.is_empty())
    }

    /// Handles a refusal by starting a new stream after a pause. The pause grows exponentially if
    /// `is_overloaded`.
    pub(super) fn refused(&mut self, is_overloaded: bool, now: Now) {
        let doubled = if is_overloaded { self.refusals.min(DOUBLED_MAX) } else { 0 };
        self.refusals = self.refusals.saturating_add(1);
        let held = (self.held_since, self.copies_sent_at, self.half_time);
        self.restart(self.to.clone(), self.witness_after, now);
        (self.held_since, self.copies_sent_at, self.half_time) = held;
        self.pause_until = now + REFUSED_PAUSE * (1 << doubled);
    }

    /// Records the oldest outstanding forward, and whether its predecessor was decided. Returns
    /// `true` if the stream has stalled long enough to retransmit.
    ///
    /// Decisions on later forwards do not count as progress, because the proposer may be
    /// withholding the oldest one.
    pub(super) fn is_stuck(&mut self, oldest: Option<u64>, has_moved: bool, now: Now) -> bool {
        while self.sent.front().is_some_and(|(number, _)| oldest.is_none_or(|it| *number < it)) {
            self.sent.pop_front();
            self.first += 1;
        }
        if has_moved {
            (self.refusals, self.stuck_since) = (0, None);
            (self.resends, self.half_time) = (0, Now::MAX);
        }
        if self.stuck_since.is_none() && oldest.is_some() {
            (self.stuck_since, self.probed_at) = (Some(now), now);
            if self.refusals == 0 {
                (self.held_since, self.copies_sent_at, self.is_reported) = (now, None, false);
            }
        }
        let is_stuck = self.resend_at().is_some_and(|at| at <= now);
        self.resends += u32::from(is_stuck && self.resends < RESENDS_DOUBLED_MAX);
        is_stuck
    }

    /// A probe reveals a loss on the way. This covers a receiver that has dropped the frames.
    fn resend_at(&self) -> Option<Now> {
        Some(self.stuck_since? + self.resend_pause())
    }

    fn resend_pause(&self) -> Duration {
        self.patience.max(PROBE_INTERVAL * (1 << self.resends) + 2 * self.transfer_time)
    }

    /// Records the size of the outstanding frames, and how many other groups share the links.
    pub(super) const fn set_bytes(&mut self, bytes: usize, rivals: usize) {
        let ms = bytes.saturating_sub(SMALL_BYTES).saturating_mul(rivals + 1) / BYTES_PER_MS_MIN;
        self.transfer_time = Duration::from_millis(ms as u64);
    }

    /// Records that the callers of a forward wait for `within`. Copies must leave in time for them.
    pub(super) fn set_timeout(&mut self, within: Duration, now: Now) {
        self.half_time = self.half_time.min(now + within / 2);
    }

    /// Returns the stream id and position for an empty forward, if the stream has stalled. The
    /// receiver refuses it if an earlier forward is missing.
    pub(super) fn probe(&mut self, now: Now) -> Option<(u64, u64)> {
        let &(newest, _) = self.sent.back().filter(|_| now >= self.probed_at + PROBE_INTERVAL)?;
        self.probed_at = now;
        Some(self.next(newest, false))
    }

    /// Returns `true` once in each wait that is long enough to wake the other potential proposers.
    pub(super) fn take_report(&mut self, now: Now) -> bool {
        let is_due = !self.sent.is_empty() && self.report_at().is_some_and(|at| at <= now);
        self.is_reported |= is_due;
        is_due
    }

    fn report_at(&self) -> Option<Now> {
        Some(self.held_since + self.witness_after.filter(|_| !self.is_reported)?)
    }

    /// Returns the next wake-up time while there is a recipient. `has_idle` means that frames are
    /// waiting to be sent, and `is_open` that forwards are outstanding.
    pub(super) fn wake_at(&self, has_idle: bool, is_open: bool, now: Now) -> Option<Now> {
        if has_idle && now < self.pause_until {
            return Some(self.pause_until);
        }
        let probe_at = self.stuck_since.map(|_| self.probed_at + PROBE_INTERVAL);
        let for_others = sooner(self.report_at(), self.copies_due_at());
        sooner(sooner(probe_at, self.resend_at()), for_others).filter(|_| is_open)
    }

    /// Returns when copies are next due for the other potential proposers, if any.
    fn copies_due_at(&self) -> Option<Now> {
        let first = self.held_since + self.witness_after?;
        Some(match self.copies_sent_at {
            None => (first + self.transfer_time).min(self.half_time).max(first),
            Some(at) => at + self.resend_pause(),
        })
    }

    /// Returns the stream id for copies to the other potential proposers, if copies are due. They
    /// are due after a period without decisions, and then periodically.
    pub(super) fn copy_stream(&mut self, now: Now) -> Option<u64> {
        if self.sent.is_empty() || self.copies_due_at().is_none_or(|at| now < at) {
            return None;
        }
        self.copies_sent_at = Some(now);
        // Regular stream ids count up from a seed, so they never collide with this one.
        Some(self.tag.mark(self.stream ^ 1 << 31))
    }
}
