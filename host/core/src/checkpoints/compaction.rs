//! Schedules checkpoints, and decides how much of the log each one frees.
//!
//! ```text
//!   decided  |----------|----------|----------|----------|----------|----> weight, and log time
//!   n1                  C          C          C          C          C
//!   n2, slow            C                     C                     C
//! ```
//!
//! 1. A node takes a checkpoint when the weight or log time of the decided batches crosses a
//!    multiple of a power of two. Nodes therefore choose the same indexes without coordination,
//!    even across restarts. A slow node takes fewer checkpoints but still shares many with the
//!    others, so several nodes can attest to a snapshot.
//! 2. A larger state has a larger power of two, so that checkpoints write a bounded share of what
//!    the log writes. The size of the state is replicated, too. A node that is short of disk space
//!    takes a smaller power, whose multiples include those of the larger ones.
//! 3. An idle group has a checkpoint at its last index. That one, and those by log time, wait
//!    longer unless they are [worth](Worth) their cost.
//! 4. A requested checkpoint is at an index of its own. It moves none of the boundaries.
//! 5. An *eager* schedule takes a checkpoint soon after the group falls idle, so that a new build
//!    has no old command to replay.
//! 6. A group that keeps frames for subscribers buffers them in memory until the next checkpoint.
//!    If too many pile up during a checkpoint, the group applies batches slowly until that
//!    checkpoint is stored. It never stops, because the checkpoint may need the disk space that a
//!    later release of frames frees.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Now, StateHash};
use quorate_replicator::LogTime;
use quorate_replicator::planted;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use super::space::{SpaceDemand, Urgency};
use super::worth::Worth;
use crate::config::{CheckpointPolicy, Retain};

/// The log is tracked in pieces of at least this weight, and trimmed in whole pieces.
const PIECE_BYTES: u64 = 256 << 10;

/// Approximate maximum number of pieces. Every checkpoint stores the list, so pieces grow when more
/// log is retained.
const PIECES: u64 = 512;

/// The weight of an entry's head and proof. Without it, a log of entries without frames would never
/// be trimmed.
const ENTRY_BYTES: u64 = 256;

/// The log between two checkpoints is at least this many times as large as the state.
const LOG_PER_STATE: u64 = 8;

/// A timed checkpoint that is not worth its cost waits for this many intervals. That bounds the age
/// of the writes that only the log has. This must be a power of two.
const DEFERRED_INTERVALS: u32 = 128;

/// A checkpoint that writes at most this much is *cheap*: an idle group does not defer it, and a
/// closing node takes it.
const CHEAP_BYTES: u64 = 32 << 20;

/// From this interval on, the configuration wants checkpoints to be rare. A closing node takes
/// none.
const RARE_INTERVAL: Duration = Duration::from_secs(3600);

/// An idle group waits one more interval for each [`CHEAP_BYTES`], up to this many intervals.
const IDLE_INTERVALS_MAX: u64 = 16;

/// An eager checkpoint begins when the group has been idle for this long, and for this part of the
/// interval.
const EAGER_AFTER: Duration = Duration::from_millis(250);
const EAGER_DIVISOR: u32 = 120;

/// It also waits for this many times the duration of the last checkpoint, which bounds its cost.
const EAGER_PAUSE_FACTOR: u32 = 50;

/// How many bytes a group applies at full speed while a checkpoint is being stored, unless
/// `CheckpointPolicy::log_bytes` is more.
///
/// This limits only a group that keeps its frames (writes) for subscribers. They stay in memory
/// until a checkpoint stores them, so the group must not outrun the disk.
const UNSTORED_BYTES_MIN: u64 = 32 << 20;
/// The rate, about 8 MB/s, to which a group slows down once it has applied too much during one
/// checkpoint (see `UNSTORED_BYTES_MIN`). Even a slow disk can store that much.
const THROTTLED_BYTES_PER_MS: u64 = 8 << 10;

#[derive(Debug)]
pub(crate) struct Compaction {
    policy: CheckpointPolicy,
    /// How much log weight the group may apply during a checkpoint before it is throttled.
    throttled_after: u64,
    /// The largest step that the size of the state can cause.
    log_bytes_max: u64,
    /// A shorter distance to the next checkpoint, because the disk has no space for more log.
    hurried_step: u64,
    worth: Worth,
    retain: Retain,
    /// The newest stored checkpoint.
    stored: Index,
    /// The size of its state, and the weight applied since.
    stored_state_bytes: u64,
    uncovered_weight: u64,
    /// The first index that the newest checkpoint has left in the log.
    released_below: Index,
    /// The checkpoint that is being stored.
    running: Option<Running>,
    begun_at: Now,
    /// The duration of the last checkpoint.
    took: Duration,
    pub(crate) is_eager: bool,
    applied_at: Now,
    /// When the group takes a checkpoint if no further batch comes. Each turn asks for this.
    idle_at: Now,
    /// The weight applied since the last checkpoint began, and whether it included frames.
    weight_since: u64,
    frames_since: bool,
    /// A checkpoint is due when the total weight of all batches crosses a multiple of this, or of
    /// the step for the size of the state if that is larger.
    step: u64,
    /// A checkpoint is also due when the log time in milliseconds crosses a multiple of this.
    time_step: u64,
    /// Whether the last applied batch crossed a checkpoint boundary.
    is_at_step: bool,
    /// The index of the checkpoint whose seal the engine requested.
    wanted: Option<Index>,
    /// Whether a checkpoint was abandoned since the last batch.
    is_wanted_in_vain: bool,
    /// A caller waits for a checkpoint that covers this index.
    requested: Index,
    /// The log below this index must go as soon as a checkpoint covers it, to free disk space.
    reclaim_below: Option<Index>,
    /// While set, checkpoints do not trim the log beyond this index.
    held_from: Option<Index>,
    pieces: VecDeque<Piece>,
    pieces_bytes: u64,
    /// Whether the next batch starts a new piece. Each restart starts one, so that the log of an
    /// earlier run can be trimmed separately, however small it is.
    begins_piece: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Running {
    pub(crate) index: Index,
    pub(crate) mark: Bytes,
    pub(crate) state: StateHash,
}

/// How much a group has decided. All nodes have the same extent at a given index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// Total size of all batches.
    pub(crate) bytes: u64,
    pub(crate) log_time: LogTime,
    /// The size of the state that the batches have produced.
    pub(crate) state_bytes: u64,
}

impl Extent {
    /// Returns the weight of all entries up to `index`, whose extent this is.
    const fn weight(self, index: Index) -> u64 {
        self.bytes + index * ENTRY_BYTES
    }
}

/// The batches after which a checkpoint may be due. A job must stop at them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundaries {
    step: u64,
    time_step: u64,
}

impl Boundaries {
    /// Returns whether the batch at `index`, which advanced the extent, is such a batch.
    pub(crate) const fn is_crossed(self, index: Index, from: Extent, to: Extent) -> bool {
        passes(from.weight(index - 1), to.weight(index), self.step)
            || passes(from.log_time.as_ms(), to.log_time.as_ms(), self.time_step)
    }
}

const fn passes(from: u64, to: u64, step: u64) -> bool {
    from / step != to / step
}

/// A range of log entries.
///
/// Checkpoints store all pieces. Otherwise the log written before a restart would stay until a
/// single run had written the retained amount, which may never happen.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Piece {
    first: Index,
    /// The total weight of the entries.
    bytes: u64,
    /// The log time of its last batch.
    pub(crate) last_at: LogTime,
}

impl Piece {
    /// Returns a piece of unknown size that starts at `first`. It is trimmed once later pieces
    /// satisfy the retention policy.
    pub(crate) const fn unknown(first: Index, last_at: LogTime) -> Self {
        Self { first, bytes: PIECE_BYTES, last_at }
    }
}

impl Compaction {
    /// Resumes after the checkpoint at `stored`. `pieces` describes the log up to that index.
    pub(crate) fn new(
        policy: CheckpointPolicy,
        retain: Retain,
        stored: Index,
        pieces: Vec<Piece>,
        now: Now,
    ) -> Self {
        Self {
            policy,
            throttled_after: u64::MAX,
            log_bytes_max: 0,
            hurried_step: u64::MAX,
            worth: Worth::new(u64::MAX, 0),
            retain,
            stored,
            stored_state_bytes: 0,
            uncovered_weight: 0,
            released_below: 0,
            running: None,
            begun_at: now,
            took: Duration::ZERO,
            is_eager: false,
            applied_at: now,
            idle_at: now,
            weight_since: 0,
            frames_since: false,
            step: power_of_two(policy.log_bytes),
            time_step: power_of_two(u64::try_from(policy.interval.as_millis()).unwrap_or(u64::MAX)),
            is_at_step: false,
            wanted: None,
            is_wanted_in_vain: false,
            requested: 0,
            reclaim_below: None,
            held_from: None,
            pieces_bytes: pieces.iter().map(|piece| piece.bytes).sum(),
            // After many short runs, share a piece to keep the list bounded.
            begins_piece: (pieces.len() as u64) < 2 * PIECES,
            pieces: pieces.into(),
        }
    }

    /// Lets a large state raise the log between two checkpoints up to `log_bytes_max`.
    pub(crate) fn growing_to(self, log_bytes_max: u64) -> Self {
        Self { log_bytes_max, ..self }
    }

    /// Defers the timed checkpoints of a state above `small_bytes`, which now has `state_bytes`.
    pub(crate) fn deferring_above(self, small_bytes: u64, state_bytes: u64) -> Self {
        Self {
            worth: Worth::new(small_bytes, state_bytes),
            stored_state_bytes: state_bytes,
            ..self
        }
    }

    /// Adapts the schedule to a group that keeps its frames (writes) in checkpoints, for
    /// subscribers.
    ///
    /// Other groups take checkpoints more rarely as their state grows, to save disk writes. This
    /// group must not, because its new frames stay in memory until the next checkpoint. It would
    /// also save nothing, because a checkpoint does not rewrite the full pages of earlier frames.
    pub(crate) fn keep_frames(&mut self) {
        self.throttled_after = self.policy.log_bytes.max(UNSTORED_BYTES_MIN);
        // Treat a state of any size as small enough that each checkpoint is worth its cost.
        self.worth = Worth::new(u64::MAX, self.state_bytes());
        // `log_bytes_max` caps how far the distance between checkpoints grows; 0 allows no growth.
        (self.worth.ignores_cost, self.log_bytes_max) = (true, 0);
    }

    /// Returns when the next batch may be applied, or `None` if the group is not throttled.
    ///
    /// A group that keeps frames for subscribers has them in memory until a checkpoint stores them.
    /// Throttling slows the growth of that memory when writes arrive faster than the disk stores
    /// them.
    ///
    /// `weight_since` is the bytes of log applied since the running checkpoint began. The first
    /// `throttled_after` bytes cause no delay, and the rest is limited to `THROTTLED_BYTES_PER_MS`.
    #[inline]
    pub(crate) fn throttled_until(&self, now: Now) -> Option<Now> {
        let excess = self.weight_since.checked_sub(self.throttled_after)?;
        let delay = Duration::from_millis(excess / THROTTLED_BYTES_PER_MS);
        Some(self.begun_at.saturating_add(delay)).filter(|at| *at > now && self.running.is_some())
    }

    pub(crate) const fn state_bytes(&self) -> u64 {
        self.worth.state_bytes()
    }

    /// Returns what the group needs of the disk. The size of the state omits the values of types,
    /// which may have grown if the log `has_commands`.
    pub(crate) fn demand(&mut self, applied: Index, has_commands: bool, now: Now) -> SpaceDemand {
        let state_bytes = self.state_bytes();
        // Few machines store all that they are sent.
        let is_size_unknown = self.is_used() && (state_bytes == 0 || has_commands);
        let guess = if is_size_unknown { self.uncovered_weight / 2 } else { 0 };
        // The newest piece always stays, but the policy may not ask for it.
        let retains_any =
            self.retain.bytes > 0 || now.saturating_sub(self.applied_at) < self.retain.age;
        SpaceDemand {
            covered: self.stored,
            applied,
            is_unchanged: !self.is_used(),
            retained_from: if retains_any { self.trim_below(now) } else { Index::MAX },
            peers_below: self.released_below,
            growth_bytes: state_bytes.saturating_sub(self.stored_state_bytes).max(guess),
            has_shrunk: state_bytes < self.stored_state_bytes,
            is_checkpoint_outdated: self.is_running_outdated(),
        }
    }

    /// Makes a checkpoint due if deletes have freed an eighth of the state since the stored one.
    ///
    /// The new checkpoint is smaller, so it may fit on a peer that had no space for the stored one.
    pub(crate) fn renew_if_shrunk(&mut self, applied: Index) {
        if self.state_bytes() < self.stored_state_bytes / 8 * 7 {
            self.hurry(Urgency::Now, applied);
        }
    }

    /// Brings the next checkpoint forward. Returns whether that has made it due.
    pub(crate) fn hurry(&mut self, urgency: Urgency, applied: Index) -> bool {
        if self.running.is_some() || applied <= self.stored {
            return false;
        }
        match urgency {
            Urgency::Usual => {}
            Urgency::Soon => {
                self.hurried_step = self.hurried_step.min(power_of_two(self.weight_since));
            }
            // The last checkpoint had a value that cannot be stored, and so would the next.
            Urgency::Now if self.is_wanted_in_vain => {}
            Urgency::Now => {
                self.request(applied);
                return true;
            }
        }
        false
    }

    /// Makes a checkpoint due if frames were applied since the last one, it is cheap, and the
    /// configuration does not want checkpoints to be [rare](RARE_INTERVAL). Returns whether it did.
    pub(crate) fn request_if_cheap(&mut self, applied: Index) -> bool {
        let is_wanted = self.frames_since && self.policy.interval < RARE_INTERVAL;
        let is_cheap = is_wanted && self.running.is_none() && self.cost() <= CHEAP_BYTES;
        if is_cheap {
            self.request(applied);
        }
        is_cheap
    }

    /// The checkpoint file of an unused group would take more space than its log.
    const fn is_used(&self) -> bool {
        self.running.is_some() || self.frames_since || self.weight_since >= PIECE_BYTES
    }

    /// Returns about how much the next checkpoint writes.
    #[inline]
    fn cost(&self) -> u64 {
        self.worth.cost(self.weight_since)
    }

    /// Returns how many intervals a timed checkpoint waits.
    #[inline]
    const fn intervals(&self) -> u32 {
        if self.worth.holds() { 1 } else { DEFERRED_INTERVALS }
    }

    #[inline]
    fn update_idle_at(&mut self) {
        let by_cost = self.cost().div_ceil(CHEAP_BYTES).clamp(1, IDLE_INTERVALS_MAX);
        let wait = self.policy.interval.saturating_mul(self.intervals().min(by_cost as u32));
        self.idle_at = self.applied_at.saturating_add(wait);
    }

    /// Returns the index of the newest stored checkpoint, or 0 if there is none.
    pub(crate) const fn stored(&self) -> Index {
        self.stored
    }

    /// Returns whether checkpoints are stored at all.
    pub(crate) const fn stores(&self) -> bool {
        self.policy.stored
    }

    /// Records an applied batch, which advanced the group's extent from `from` to `to`.
    pub(crate) fn applied(&mut self, index: Index, from: Extent, to: Extent, now: Now) {
        let (from_weight, to_weight) = (from.weight(index - 1), to.weight(index));
        self.worth.applied([from_weight, to_weight], to.state_bytes);
        let bytes = to_weight - from_weight;
        self.weight_since += bytes;
        self.uncovered_weight += bytes;
        let time_step = self.time_step.saturating_mul(self.intervals().into());
        // Skip a time-based checkpoint shortly after a size-based one.
        let is_time = passes(from.log_time.as_ms(), to.log_time.as_ms(), time_step)
            && now.saturating_sub(self.begun_at) >= self.policy.interval / 2;
        let for_state = to.state_bytes.saturating_mul(LOG_PER_STATE).min(self.log_bytes_max);
        let step = self.step.max(power_of_two(for_state)).min(self.hurried_step);
        self.is_at_step = is_time || passes(from_weight, to_weight, step);
        (self.applied_at, self.is_wanted_in_vain) = (now, false);
        self.update_idle_at();
        self.frames_since |= to.bytes > from.bytes;
        self.pieces_bytes += bytes;
        let last_at = to.log_time;
        match self.pieces.back_mut() {
            Some(piece)
                if !self.begins_piece
                    && piece.bytes < PIECE_BYTES.max(self.pieces_bytes / PIECES) =>
            {
                piece.bytes += bytes;
                piece.last_at = last_at;
            }
            _ => self.pieces.push_back(Piece { first: index, bytes, last_at }),
        }
        self.begins_piece = false;
    }

    /// Returns the boundaries of the smallest step, which include those of every later one.
    pub(crate) fn boundaries(&self) -> Boundaries {
        let step = power_of_two(self.policy.log_bytes).min(self.hurried_step);
        Boundaries { step, time_step: self.time_step }
    }

    pub(crate) const fn running(&self) -> Option<&Running> {
        self.running.as_ref()
    }

    /// Returns whether the engine waits for the seal at `index`.
    pub(crate) fn is_wanted(&self, index: Index) -> bool {
        self.wanted == Some(index)
    }

    /// Returns the index ranges that track log retention, up to the last applied batch.
    pub(crate) fn pieces(&self) -> Vec<Piece> {
        self.pieces.iter().copied().collect()
    }

    /// Records a request for the seal at `index`. Triggers a checkpoint if that is the last applied
    /// index.
    pub(crate) const fn want(&mut self, index: Index) {
        self.wanted = Some(index);
    }

    /// Makes a checkpoint due until a stored one covers `index`.
    pub(crate) const fn request(&mut self, index: Index) {
        self.requested = index;
    }

    /// Takes the latest seal request, unless a checkpoint is being stored. Returns its index, and
    /// whether a checkpoint exists there.
    #[inline]
    pub(crate) fn take_wanted(&mut self) -> Option<(Index, bool)> {
        let index = self.wanted.take_if(|_| self.running.is_none())?;
        // A peer needs a snapshot. It may need a newer one, or one that other nodes have, too.
        self.worth.earn();
        self.update_idle_at();
        Some((index, self.stores() && index > 0 && index == self.stored))
    }

    /// Returns whether a checkpoint is due. Call this after each batch.
    #[inline]
    pub(crate) fn is_due(&self, applied: Index, now: Now) -> bool {
        let may_begin = self.running.is_none() && applied > self.stored;
        let is_wanted =
            self.wanted == Some(applied) && !self.is_wanted_in_vain || self.requested > self.stored;
        may_begin && (self.is_at_step || is_wanted || self.reclaim_needs_checkpoint())
            || self.wake_at(applied).is_some_and(|at| at <= now)
    }

    /// Returns when an idle group takes a checkpoint. Entries without frames do not trigger one, so
    /// an unused group has no checkpoint file.
    #[inline]
    pub(crate) fn wake_at(&self, applied: Index) -> Option<Now> {
        (self.running.is_none() && applied > self.stored && self.frames_since).then(|| {
            if !self.is_eager {
                return self.idle_at;
            }
            let paid_at =
                self.begun_at.saturating_add(self.took.saturating_mul(EAGER_PAUSE_FACTOR));
            let idle = EAGER_AFTER.max(self.policy.interval / EAGER_DIVISOR);
            self.idle_at.min(paid_at.max(self.applied_at.saturating_add(idle)))
        })
    }

    /// Records the start of a checkpoint.
    pub(crate) fn begin(&mut self, running: Running, now: Now) {
        assert!(self.running.is_none(), "one checkpoint at a time");
        self.running = Some(running);
        self.worth.on_checkpoint();
        (self.begun_at, self.hurried_step) = (now, u64::MAX);
        (self.weight_since, self.frames_since) = (0, false);
    }

    /// Records that the running checkpoint is stored. Returns it, and the first log index that is
    /// still needed.
    pub(crate) fn finish(&mut self, index: Index, now: Now) -> (Running, Index) {
        let running = self.running.take().expect("a checkpoint is running");
        assert_eq!(running.index, index, "finished a checkpoint that was not in progress");
        (self.stored, self.took) = (index, now.saturating_sub(self.begun_at));
        self.stored_state_bytes = self.worth.checkpoint_state_bytes();
        self.uncovered_weight = self.weight_since;
        // A node that cannot keep up takes every second or fourth checkpoint, as do all equally
        // slow nodes.
        self.step = power_of_two(self.weight_since.max(self.policy.log_bytes));
        let below = self.held_from.unwrap_or_else(|| self.trim_below(now)).min(index + 1);
        planted!(TrimmedTooFar, below = index + 3);
        self.released_below = below;
        (running, below)
    }

    /// Records that the running checkpoint will not be stored. It is not retried until something
    /// else makes a checkpoint due.
    pub(crate) fn abandon(&mut self) {
        (self.running, self.is_at_step, self.requested) = (None, false, 0);
        self.took = self.policy.interval;
        // Until the next batch, the engine's request for a seal starts no new checkpoint.
        self.is_wanted_in_vain = true;
    }

    /// Returns whether deletes have freed an eighth of the state since the running checkpoint
    /// began.
    pub(crate) const fn is_running_outdated(&self) -> bool {
        self.running.is_some() && self.state_bytes() < self.worth.checkpoint_state_bytes() / 8 * 7
    }

    /// Records that the running checkpoint will not be stored, and makes a newer one due.
    pub(crate) fn supersede(&mut self, applied: Index) {
        (self.running, self.frames_since, self.requested) = (None, true, applied);
    }

    /// Stops retaining the log up to `index`, and makes a checkpoint due that covers it.
    pub(crate) fn reclaim_through(&mut self, index: Index) {
        self.reclaim_below = self.reclaim_below.max(Some(index + 1));
    }

    /// Keeps the log from an index on, or ends that.
    pub(crate) const fn hold(&mut self, from: Option<Index>) {
        self.held_from = from;
    }

    /// Records that a snapshot replaced all entries up to `index`.
    pub(crate) fn installed(&mut self, index: Index, state_bytes: u64, now: Now) {
        self.worth.applied([0, 0], state_bytes);
        self.worth.on_checkpoint();
        (self.stored, self.hurried_step) = (index, u64::MAX);
        (self.stored_state_bytes, self.uncovered_weight) = (state_bytes, 0);
        // Abandon any checkpoint that was waiting for disk space.
        self.running = None;
        self.begun_at = now;
        (self.weight_since, self.frames_since) = (0, false);
        self.pieces.clear();
        self.pieces_bytes = 0;
    }

    /// Stops retaining the older half of the log, unless an earlier request is still pending.
    pub(crate) fn reclaim(&mut self, applied: Index) {
        if self.reclaim_below.is_some() {
            return;
        }
        let half = self.pieces_bytes / 2;
        while let Some(oldest) = self.pieces.pop_front_if(|_| self.pieces_bytes > half) {
            self.pieces_bytes -= oldest.bytes;
        }
        self.reclaim_below = Some(self.pieces.front().map_or(applied + 1, |piece| piece.first));
    }

    /// Returns how far the stored checkpoint lets a pending reclaim trim the log, and completes the
    /// reclaim unless it waits for a newer checkpoint.
    #[inline]
    pub(crate) fn advance_reclaim(&mut self) -> Option<Index> {
        let below = self.reclaim_below?.min(self.stored + 1);
        if !self.reclaim_needs_checkpoint() {
            self.reclaim_below = None;
        }
        Some(below)
    }

    fn reclaim_needs_checkpoint(&self) -> bool {
        self.is_used() && self.reclaim_below.is_some_and(|below| below > self.stored + 1)
    }

    /// Drops the pieces beyond the retention policy, and returns the first retained index.
    fn trim_below(&mut self, now: Now) -> Index {
        let since_applied = now.saturating_sub(self.applied_at);
        while let (Some(oldest), Some(newest)) = (self.pieces.front(), self.pieces.back())
            && self.pieces.len() > 1
            && self.pieces_bytes - oldest.bytes >= self.retain.bytes
            && since(oldest.last_at, newest.last_at) + since_applied >= self.retain.age
        {
            self.pieces_bytes -= oldest.bytes;
            self.pieces.pop_front();
        }
        self.pieces.front().map_or(self.stored + 1, |piece| piece.first)
    }
}

fn since(earlier: LogTime, later: LogTime) -> Duration {
    Duration::from_millis(later.as_ms().saturating_sub(earlier.as_ms()))
}

/// Rounds up to a power of two, saturating at `u64::MAX`.
fn power_of_two(number: u64) -> u64 {
    number.max(1).checked_next_power_of_two().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const EMPTY: Extent = Extent { bytes: 0, log_time: LogTime::ZERO, state_bytes: 0 };

    fn checkpoints(log_bytes: u64, takes: u64, restarts: bool) -> Vec<Index> {
        checkpoints_of(100..1000, log_bytes, takes, restarts, 0)
    }

    /// Returns the indexes at which a node takes checkpoints, if storing one lasts `takes` batches.
    /// The node misses the first `away` batches, and optionally restarts after some checkpoints.
    fn checkpoints_of(
        sizes: Range<u64>,
        log_bytes: u64,
        takes: u64,
        restarts: bool,
        away: Index,
    ) -> Vec<Index> {
        let (interval, now) = (Duration::from_secs(1000), Duration::ZERO);
        let policy = CheckpointPolicy { log_bytes, interval, stored: true };
        let new = |stored| Compaction::new(policy, Retain::default(), stored, Vec::new(), now);
        let (mut compaction, mut random) = (new(away), fastrand::Rng::with_seed(1));
        let mut extent = EMPTY;
        let mut made = Vec::new();
        for index in 1..=20_000_000 / sizes.end {
            let from = extent;
            extent.bytes += random.u64(sizes.clone());
            if index <= away {
                continue;
            }
            compaction.applied(index, from, extent, now);
            if let Some(running) = compaction.running.as_ref().map(|running| running.index)
                && index >= running + takes
            {
                compaction.finish(running, now);
                if restarts && running % 3 == 0 {
                    compaction = new(running);
                }
            }
            if compaction.is_due(index, now) {
                compaction.begin(Running { index, mark: Bytes::new(), state: [0; 32] }, now);
                made.push(index);
            }
        }
        made
    }

    #[test]
    fn nodes_make_checkpoints_at_the_same_indexes() {
        let fast = checkpoints(64 << 10, 1, false);
        assert!((200..300).contains(&fast.len()), "{} of 11 MB", fast.len());
        assert_eq!(checkpoints(60_000, 50, true), fast);
        let slow = [checkpoints(64 << 10, 300, false), checkpoints(64 << 10, 700, true)];
        for slow in &slow {
            assert!(slow.len() >= 10 && slow.iter().all(|index| fast.contains(index)));
        }
        let both = slow[0].iter().filter(|index| slow[1].contains(index)).count();
        assert!(2 * both >= slow[1].len(), "{slow:?}");
    }

    /// Returns the checkpoints of 40 batches of 1 MiB, each of which ends an interval. The state
    /// begins with 15 MiB, and the engine asks for a seal after the batch `sealed`.
    fn timed(state_mib: impl Fn(Index) -> u64, sealed: Index) -> Vec<Index> {
        let (policy, retain) = Default::default();
        let mut compaction = Compaction::new(policy, retain, 0, Vec::new(), Now::ZERO)
            .deferring_above(1 << 20, 15 << 20);
        let at = |index: Index| Extent {
            bytes: ((1 << 20) - ENTRY_BYTES) * index,
            log_time: LogTime::from_ms(index << 15),
            state_bytes: state_mib(index) << 20,
        };
        let is_due = |&index: &Index| {
            let now = Duration::from_millis(index << 15);
            compaction.applied(index, at(index - 1), at(index), now);
            let is_due = compaction.is_due(index, now);
            if is_due {
                compaction.begin(Running { index, mark: Bytes::new(), state: [0; 32] }, now);
                compaction.finish(index, now);
            }
            if index == sealed {
                compaction.want(compaction.stored());
                compaction.take_wanted();
            }
            is_due
        };
        (1..=40).filter(is_due).collect()
    }

    #[test]
    fn timed_checkpoint_waits_for_as_much_log_as_state_unless_that_shrinks_or_a_peer_needs_it() {
        assert_eq!(timed(|_| 15, 0), [16, 32]);
        assert_eq!(timed(|_| 15, 16), [16, 17, 32]);
        assert_eq!(timed(|index| if index < 35 { 15 } else { 7 }, 0), [16, 32, 35, 40]);
        assert_eq!(timed(|_| 1, 0).len(), 40);
    }

    #[test]
    fn larger_state_has_fewer_checkpoints_at_the_same_boundaries() {
        let due = |state_bytes| {
            let policy = CheckpointPolicy { log_bytes: 1 << 20, ..CheckpointPolicy::default() };
            let now = Duration::ZERO;
            let mut compaction =
                Compaction::new(policy, Retain::default(), 0, Vec::new(), now).growing_to(8 << 20);
            // Each batch weighs 1 MiB.
            let at =
                |index| Extent { bytes: ((1 << 20) - ENTRY_BYTES) * index, state_bytes, ..EMPTY };
            let is_due = |index: &Index| {
                compaction.applied(*index, at(index - 1), at(*index), now);
                compaction.is_due(*index, now)
            };
            (1..=8).filter(is_due).collect::<Vec<_>>()
        };
        assert_eq!(due(128 << 10), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(due(300 << 10), [4, 8]);
        assert_eq!(due(u64::MAX), [8]);
    }

    /// Returns a schedule that has applied one batch of this weight to a state of this size.
    fn after_one_batch(weight: u64, state_bytes: u64) -> Compaction {
        let policy = CheckpointPolicy { log_bytes: 1 << 40, ..CheckpointPolicy::default() };
        let mut compaction = Compaction::new(policy, Retain::default(), 0, Vec::new(), Now::ZERO)
            .deferring_above(1 << 20, state_bytes);
        let to = Extent { bytes: weight - ENTRY_BYTES, state_bytes, ..EMPTY };
        compaction.applied(1, EMPTY, to, Now::ZERO);
        compaction
    }

    #[test]
    fn checkpoint_at_rest_waits_by_its_cost_and_only_a_cheap_one_precedes_a_close() {
        for (weight, state_mib, intervals) in
            [(8 << 10, 4000, 1), (3 << 20, 4, 1), (3 << 20, 4000, 3), (300 << 20, 4000, 16)]
        {
            let mut compaction = after_one_batch(weight, state_mib << 20);
            assert_eq!(compaction.wake_at(1), Some(Duration::from_secs(30 * intervals)));
            compaction.request_if_cheap(1);
            assert_eq!(compaction.is_due(1, Now::ZERO), intervals == 1);
        }
    }

    #[test]
    fn hurried_nodes_meet_at_the_multiples_of_the_larger_step() {
        let made = |hurried_after: u64| {
            let mut compaction = after_one_batch(1024, 0);
            let at = |index| Extent { bytes: (1024 - ENTRY_BYTES) * index, ..EMPTY };
            let is_due = |&index: &Index| {
                compaction.applied(index, at(index - 1), at(index), Now::ZERO);
                let is_due = compaction.is_due(index, Now::ZERO);
                let boundaries = compaction.boundaries();
                assert!(!is_due || boundaries.is_crossed(index, at(index - 1), at(index)));
                if is_due {
                    let running = Running { index, mark: Bytes::new(), state: [0; 32] };
                    compaction.begin(running, Now::ZERO);
                    compaction.finish(index, Now::ZERO);
                } else if index - compaction.stored() >= hurried_after {
                    compaction.hurry(Urgency::Soon, index);
                }
                is_due
            };
            (2..=32).filter(is_due).collect::<Vec<_>>()
        };
        assert_eq!((made(5), made(11)), (vec![8, 16, 24, 32], vec![16, 32]));
    }

    /// The per-entry overhead dominates the weight of small batches.
    #[test]
    fn slow_nodes_share_checkpoints_with_small_batches() {
        let slow = |away| checkpoints_of(60..140, 64 << 10, 1700, false, away);
        let (one, other) = (slow(0), slow(3000));
        let both = one.iter().filter(|index| other.contains(index)).count();
        assert!(one.len() >= 20 && 4 * both >= 3 * one.len(), "{both} of {one:?} and {other:?}");
    }

    #[test]
    fn idle_group_checkpoints_its_last_index() {
        let policy = CheckpointPolicy::default();
        let new = Compaction::new;
        let mut compaction = new(policy, Retain::default(), 0, Vec::new(), Duration::ZERO);
        let nothing = EMPTY;
        compaction.applied(1, nothing, nothing, Duration::from_secs(1));
        assert_eq!(compaction.wake_at(1), None, "no frames were applied");
        let some = Extent { bytes: 10, ..nothing };
        compaction.applied(2, nothing, some, Duration::from_secs(2));
        let at = compaction.wake_at(2).unwrap();
        assert_eq!(at, Duration::from_secs(2) + policy.interval);
        assert!(!compaction.is_due(2, at - Duration::from_millis(1)) && compaction.is_due(2, at));
    }

    /// A validator can get any number of such entries decided.
    #[test]
    fn a_log_of_entries_without_frames_is_trimmed() {
        let (policy, retain) = (CheckpointPolicy::default(), Retain::default());
        let mut compaction = Compaction::new(policy, retain, 0, Vec::new(), Duration::ZERO);
        let nothing = EMPTY;
        let mut trimmed = 0;
        for index in 1..1_000_000 {
            compaction.applied(index, nothing, nothing, Duration::ZERO);
            if compaction.is_due(index, Duration::ZERO) {
                let running = Running { index, mark: Bytes::new(), state: [0; 32] };
                compaction.begin(running, Duration::ZERO);
                trimmed = compaction.finish(index, Duration::ZERO).1;
            }
        }
        assert!(trimmed > 500_000, "{trimmed}");
    }

    /// Simulates runs that each decide 5 MB in 100 s. Returns the bytes and seconds of log retained
    /// after each run.
    fn retained_after_runs(retain: Retain, runs: u64) -> Vec<(u64, u64)> {
        let policy = CheckpointPolicy::default();
        let (mut pieces, mut kept) = (vec![Piece::unknown(1, LogTime::ZERO)], Vec::new());
        for run in 0..runs {
            let second = |index: Index| Duration::from_secs(index - 100 * run);
            let mut compaction = Compaction::new(policy, retain, 100 * run, pieces, Duration::ZERO);
            let extent = |index| Extent {
                bytes: 50_000 * index,
                log_time: LogTime::from_ms(1000 * index),
                ..EMPTY
            };
            let last = 100 * (run + 1);
            for index in 100 * run + 1..=last {
                compaction.applied(index, extent(index - 1), extent(index), second(index));
            }
            pieces = compaction.pieces();
            let running = Running { index: last, mark: Bytes::new(), state: [0; 32] };
            compaction.begin(running, second(last));
            let below = compaction.finish(last, second(last)).1;
            kept.push((50_000 * (last + 1 - below), last + 1 - below));
        }
        kept
    }

    #[test]
    fn log_of_many_short_runs_is_trimmed() {
        let most = |kept: &[(u64, u64)]| kept.iter().copied().max().unwrap();
        let retain = Retain { bytes: 12_000_000, age: Duration::ZERO };
        let kept = retained_after_runs(retain, 20);
        assert!(most(&kept).0 < 13_000_000, "{kept:?}");
        assert!(kept[3..].iter().all(|(bytes, _)| *bytes >= 11_900_000), "{kept:?}");
        let retain = Retain { bytes: 0, age: Duration::from_secs(250) };
        let kept = retained_after_runs(retain, 20);
        assert!(most(&kept).1 < 260, "{kept:?}");
        assert!(kept[3..].iter().all(|(_, seconds)| *seconds >= 250), "{kept:?}");
    }

    #[test]
    fn request_during_an_older_checkpoint_gets_one_more() {
        let (policy, now) = (CheckpointPolicy::default(), Duration::ZERO);
        let mut compaction = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
        let running = |index| Running { index, mark: Bytes::new(), state: [0; 32] };
        compaction.begin(running(5), now);
        compaction.request(7);
        assert!(!compaction.is_due(7, now), "one checkpoint at a time");
        compaction.finish(5, now);
        assert!(compaction.is_due(8, now));
        compaction.begin(running(8), now);
        compaction.finish(8, now);
        assert!(!compaction.is_due(9, now));
    }

    #[test]
    fn seal_request_waits_for_its_checkpoint() {
        let policy = CheckpointPolicy::default();
        let now = Duration::ZERO;
        let mut compaction = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
        compaction.want(7);
        assert!(compaction.is_due(7, now) && !compaction.is_due(8, now));
        compaction.begin(Running { index: 7, mark: Bytes::new(), state: [0; 32] }, now);
        assert_eq!(compaction.take_wanted(), None, "it is being stored");
        compaction.finish(7, now);
        assert_eq!(compaction.take_wanted(), Some((7, true)));
        assert_eq!(compaction.take_wanted(), None);
        compaction.want(6);
        assert_eq!(compaction.take_wanted(), Some((6, false)), "there is a newer one");
    }
}
