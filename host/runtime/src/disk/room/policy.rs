//! Divides the disk between checkpoints and the log, without I/O. *Spares* are empty log segments.
//!
//! ```text
//!   |<--------------------------------- capacity --------------------------------->|
//!   | checkpoint files | reserve | covered log | uncovered log | spares |  slack   |
//!                                |<------------------ log room ------------------->|
//! ```
//!
//! Only a checkpoint lets a node trim its log, so the *reserve* for the next checkpoints comes
//! first, and the log gets the rest (`log_room`). As the slack shrinks, the node cuts these in
//! order:
//!
//! 1. Surplus spares, rewrites of checkpoint files, and all other files.
//! 2. The distance between two checkpoints.
//! 3. Pins on older checkpoints.
//! 4. The oldest log, even if a peer or a backup needs it. Retained log is trimmed only if the
//!    configuration allows it. The log that must rebuild a corrupt checkpoint is never trimmed.
//! 5. Ordinary writes. They wait if the next checkpoints free space, and are refused otherwise.
//! 6. Essential writes, when the log is down to its last spare.

use quorate_host_core::{SpaceDemand, Urgency};
use quorate_replicator::{LogHolder, SpaceMetrics};
use quorate_storage::{CheckpointSpace, Index, LogLimit, LogUsage, SegmentShare};

/// The slack that trims keep, in segments: the log goes on while a trim takes effect.
const SLACK_SEGMENTS: u64 = 2;

/// Other files leave the log this many segments beside its spares.
const USUAL_SEGMENTS: u64 = 14;

/// The log keeps one surplus spare for this many segments of slack.
const SLACK_PER_SURPLUS: u64 = 5;

/// A group's log is negligible up to this part of a segment.
const NEGLIGIBLE_PARTS: u64 = 128;

/// The disk, and the settings that all groups share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    /// The free space, plus the log and the checkpoint files. `None` if it is unknown.
    pub(crate) capacity: Option<u64>,
    pub(crate) segment_bytes: u64,
    /// The configured number of spares.
    pub(crate) spares: u64,
    pub(crate) log: LogUsage,
    pub(crate) may_trim_retained: bool,
    pub(crate) is_backup_running: bool,
    /// How much more free space an offered snapshot needs.
    pub(crate) snapshot_lacks: u64,
}

impl Volume {
    /// Returns the size of a log with this many segments, and its spares.
    const fn log_bytes(&self, segments: u64) -> u64 {
        (segments + self.spares) * self.segment_bytes
    }
}

/// The disk space that one group needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    pub(crate) core: SpaceDemand,
    pub(crate) file: CheckpointSpace,
    /// Whether the log is the only intact copy of the state.
    pub(crate) needs_log: bool,
}

impl Demand {
    /// A core can only guess how much the values of types have grown. A failed write shows it.
    fn growth(&self) -> u64 {
        self.core.growth_bytes.max(self.file.unwritten_bytes)
    }

    fn peak(&self) -> u64 {
        self.file.peak_bytes(self.growth())
    }

    fn pinned_gain(&self) -> u64 {
        let gain = self.file.pinned_peak_bytes(self.growth()) - self.peak();
        if self.file.is_pinned { gain } else { 0 }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Actions {
    pub(crate) limit: LogLimit,
    /// What each group must do. It is empty while space is ample.
    pub(crate) groups: Vec<GroupActions>,
    /// Whether each checkpoint must first revoke the pins on older ones.
    pub(crate) revokes_pins: bool,
    /// Whether a checkpoint may go into a new file. The reserve covers only a write in the old one.
    pub(crate) allows_rewrites: bool,
    /// Whether the estimates of the checkpoints must be exact.
    pub(crate) counts_pages: bool,
    /// Whether there may be free space for writes once checkpoints cover the log.
    pub(crate) checkpoints_suffice: bool,
    /// Whether a node that refuses ordinary writes takes the essential ones.
    pub(crate) allows_essential: bool,
    pub(crate) space: SpaceMetrics,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupActions {
    pub(crate) urgency: Urgency,
    pub(crate) trim_through: Index,
    /// Whether a newer checkpoint should replace a waiting one for which the disk has no free
    /// space.
    pub(crate) supersedes: bool,
    /// Whether the pins on older checkpoints must end now, because they may hold a replaced file.
    pub(crate) revokes_pins: bool,
}

/// Decides how large the log may grow, and which groups must checkpoint or trim their log.
///
/// `demands` has the space that each group needs. `shares` returns the log segments in which a
/// group has entries, and is called only if space is not ample. A segment's *age* is 0 for the
/// newest one.
pub(crate) fn decide(
    volume: &Volume,
    demands: &[Demand],
    shares: impl Fn(usize) -> Vec<SegmentShare>,
) -> Actions {
    // On a very tight disk, plan with one spare segment less.
    let forgoes_a_spare = Budget::of(volume, demands).must_forgo_a_spare();
    let volume = &Volume { spares: volume.spares - u64::from(forgoes_a_spare), ..*volume };
    let (budget, Volume { spares, log, .. }) = (Budget::of(volume, demands), *volume);
    // How many of the oldest segments should be freed.
    let release = budget.segments_to_release();
    let mut actions = Actions {
        limit: budget.limit(release),
        groups: Vec::new(),
        revokes_pins: budget.revokes_pins(),
        allows_rewrites: budget.allows_rewrites(),
        counts_pages: volume.capacity.is_some() && !budget.is_roomy,
        checkpoints_suffice: false,
        // Essential writes, such as deletes, need one spare left, unless only one is configured.
        allows_essential: log.spares >= spares.saturating_sub(1).min(1),
        space: budget.metrics(),
    };
    actions.limit.forgoes_a_spare = forgoes_a_spare;
    let is_ample = release == 0
        && actions.space.missing_bytes == 0
        && budget.urgency(log.segments, budget.growth, log.segments) == Urgency::Usual;
    if is_ample {
        return actions;
    }

    let group = |(number, demand): (usize, &Demand)| GroupLog::new(*demand, shares(number), volume);
    let groups = Vec::from_iter(demands.iter().enumerate().map(group));
    // Space is tight. Count the segments that no trim can free now: from the newest one back to the
    // oldest that some group still needs.
    let held = 1 + groups.iter().map(|it| it.age_above(it.yields_through)).max().unwrap_or(0);
    actions.space.missing_bytes = budget.missing(held);
    let is_refusing = actions.space.missing_bytes > 0;
    // Count the segments that would remain even after checkpoints have covered the whole log. If
    // those fit, writes only have to wait for the checkpoints.
    let kept = 1 + groups.iter().map(|it| it.age_above(it.unneeded_through)).max().unwrap_or(0);
    // `settled` is the budget for that test. It leaves out the expected growth of the states, which
    // is only an estimate. It also ignores a checkpoint that has hit a full disk (`is_stuck`), as
    // long as a trim can still free a segment for that checkpoint.
    let is_stuck = budget.is_stuck && held >= log.segments;
    let settled = Budget { peaks: budget.peaks - budget.growth, is_stuck, ..budget };
    actions.checkpoints_suffice = settled.missing(kept) == 0 && !log.is_disk_full;
    // For the metrics, find out what keeps the oldest segment from being freed.
    if release > 0 || is_refusing {
        let first = |group: &&GroupLog| group.shares.first().map(|it| (it.age, it.bytes));
        actions.space.log_holder = groups.iter().max_by_key(first).and_then(|it| it.holder(volume));
    }

    let oldest = log.segments.saturating_sub(1);
    let limit = &mut actions.limit;
    // All groups share the segments. A few old records that a quiet group retains can thus keep the
    // oldest segment from being freed, although checkpoints cover all of it. In that case set
    // `is_short`, which lets the log copy such records to a newer segment.
    limit.is_short |= groups.iter().any(|it| {
        it.age_above(it.yields_through) == oldest && it.age_above(it.demand.core.covered) < oldest
    });
    // A validator's records of its latest batch survive a trim, so the log must copy them to a new
    // segment before it can free the old one. Lend the log that space from the checkpoint reserve,
    // unless a checkpoint is already waiting for space.
    let trim_suffices = held < log.segments && held + spares <= limit.files_max;
    if log.spares == 0 && release > 0 && !budget.is_stuck && trim_suffices {
        (limit.files_max, limit.lent_files) = (limit.files_max.saturating_add(spares), spares);
    }

    // Each group must give up its entries in the segments to be freed, up to the index `through`.
    // If no checkpoint has `covered` them yet, it needs one now.
    let for_group = |group: &GroupLog| {
        let released = group.shares.iter().filter(|it| it.age + release > oldest);
        let through = released.map(|it| it.last).max().unwrap_or(0);
        let SpaceDemand { covered, growth_bytes, has_shrunk, .. } = group.demand.core;
        let growth = if growth_bytes > 0 { budget.growth } else { 0 };
        let urgency = match budget.urgency(group.age_above(covered), growth, held) {
            _ if through > covered => Urgency::Now,
            // Only a checkpoint shows how much the deletes have freed.
            _ if is_refusing && has_shrunk => Urgency::Now,
            // A reader has pinned an older checkpoint, so its pages cannot be reused. An early
            // checkpoint would only enlarge the file.
            Urgency::Soon if group.demand.file.is_pinned => Urgency::Usual,
            urgency => urgency,
        };
        let Demand { core, file, .. } = group.demand;
        let supersedes = file.is_disk_full && core.is_checkpoint_outdated;
        let revokes_pins = file.is_pinned && is_refusing && !actions.checkpoints_suffice;
        let trim_through = through.min(group.yields_through);
        GroupActions { urgency, trim_through, supersedes, revokes_pins }
    };
    actions.groups = groups.iter().map(for_group).collect();
    actions
}

/// Returns the free space that a copy must leave, so that the node can still take writes. A copy
/// may hold the only good data, so it gets more than [`SpaceMetrics::wanted_bytes`] would leave it.
pub(crate) fn needed_free_bytes(volume: &Volume, actions: &Actions) -> u64 {
    let log_bytes = volume.log_bytes(volume.log.segments + SLACK_SEGMENTS + 1);
    let for_log = log_bytes.saturating_sub(volume.log.bytes);
    actions.space.reserved_bytes.saturating_add(for_log)
}

/// The demand of a group, and where its records are.
struct GroupLog {
    demand: Demand,
    shares: Vec<SegmentShare>,
    /// The index through which the log may be trimmed once a checkpoint covers it, and now.
    unneeded_through: Index,
    yields_through: Index,
}

impl GroupLog {
    fn new(mut demand: Demand, shares: Vec<SegmentShare>, volume: &Volume) -> Self {
        // A little log without frames counts as covered. The log copies it forward, which takes
        // less space than the checkpoint file of an unused group.
        let core = &mut demand.core;
        let uncovered = shares.iter().filter(|it| it.last > core.covered).map(|it| it.bytes);
        if core.is_unchanged && uncovered.sum::<u64>() <= volume.segment_bytes / NEGLIGIBLE_PARTS {
            core.covered = core.applied;
        }
        let unneeded_through = match (demand.needs_log, volume.may_trim_retained) {
            (true, _) => 0,
            (false, true) => Index::MAX,
            (false, false) => core.retained_from.saturating_sub(1),
        };
        let yields_through = unneeded_through.min(core.covered);
        Self { demand, shares, unneeded_through, yields_through }
    }

    /// Returns the age of the oldest segment with a record above `index`, or 0 without one.
    fn age_above(&self, index: Index) -> u64 {
        self.shares.iter().find(|share| share.last > index).map_or(0, |share| share.age)
    }

    /// Returns why the log still has the group's oldest records, or `None` if nothing needs them.
    fn holder(&self, volume: &Volume) -> Option<LogHolder> {
        let (index, core) = (self.shares.first()?.last, self.demand.core);
        Some(match index {
            _ if self.demand.needs_log => LogHolder::DamagedCheckpoint,
            _ if index > core.covered => LogHolder::NextCheckpoint,
            _ if index >= core.retained_from => LogHolder::Retention,
            _ if volume.is_backup_running => LogHolder::Backup,
            _ if index < core.peers_below => LogHolder::Peer,
            _ => return None,
        })
    }
}

/// The sums over all groups, in bytes.
struct Budget<'a> {
    volume: &'a Volume,
    capacity: u64,
    /// The checkpoint files now, and after the next checkpoints.
    files: u64,
    peaks: u64,
    /// The part of `peaks` that the growth of the states causes.
    growth: u64,
    /// The part of `peaks` that the files could give back, were they rewritten.
    waste: u64,
    /// What pins may add to `peaks`.
    pinned: u64,
    log_room: u64,
    /// Whether the checkpoints would fit even if their estimates were far too low.
    is_roomy: bool,
    /// Whether a checkpoint has hit a full disk.
    is_stuck: bool,
    /// Whether the state of such a group is smaller than its stored checkpoint.
    has_shrunk: bool,
}

impl<'a> Budget<'a> {
    /// Sums up the `demands` of all groups, and computes the space that remains for the log.
    fn of(volume: &'a Volume, demands: &[Demand]) -> Self {
        let sum = |part: fn(&Demand) -> u64| demands.iter().map(part).fold(0, u64::saturating_add);
        // A log that is longer than usual may have unapplied entries, which will enlarge the state.
        // Set up to `SLACK_SEGMENTS` segments of the disk aside for that.
        let headroom = volume.log.segments.saturating_sub(USUAL_SEGMENTS).min(SLACK_SEGMENTS);
        let capacity = volume.capacity.unwrap_or(u64::MAX);
        let capacity = capacity.saturating_sub(headroom * volume.segment_bytes);
        // The size that all checkpoint files may reach with their next checkpoints.
        let peaks = sum(Demand::peak);
        let log_room = capacity.saturating_sub(peaks);
        let usual = volume.log.bytes + USUAL_SEGMENTS * volume.segment_bytes;
        // Space is plentiful if the log can grow by `USUAL_SEGMENTS`, and the disk then still holds
        // the checkpoint files at three times their expected size.
        let is_roomy =
            volume.capacity.is_some() && log_room.saturating_sub(usual) / 2 >= peaks.max(1);
        Self {
            volume,
            capacity,
            files: sum(|demand| demand.file.file_bytes),
            peaks,
            growth: peaks - sum(|demand| demand.file.peak_bytes(0)),
            // Only the part of a file beyond three times its live data counts as reclaimable.
            waste: sum(|demand| demand.file.file_bytes.saturating_sub(3 * demand.file.tree_bytes)),
            pinned: sum(Demand::pinned_gain),
            log_room,
            is_roomy,
            // A checkpoint has failed with a disk-full error. Ignore that if space is plentiful: it
            // has then hit a limit on file size, and trimming the log would not help.
            is_stuck: !is_roomy && demands.iter().any(|demand| demand.file.is_disk_full),
            has_shrunk: demands.iter().any(|it| it.file.is_disk_full && it.core.has_shrunk),
        }
    }

    const fn reserve(&self) -> u64 {
        self.peaks - self.files
    }

    /// Returns whether the log must keep one *spare* (preallocated empty segment) less than
    /// configured, because the disk is nearly full.
    ///
    /// A checkpoint file can grow even when it only stores deletes, and it does not shrink again.
    /// If that leaves the log less than its minimum space, the node would refuse ordinary writes
    /// for good. Giving up a spare lowers that minimum. It is allowed only if another spare
    /// remains, and the checkpoint files are expected to grow by at most half a segment.
    fn must_forgo_a_spare(&self) -> bool {
        self.volume.spares > 1
            && self.reserve() <= self.volume.segment_bytes / 2
            && self.log_room < self.least_log_bytes()
    }

    fn limit(&self, release: u64) -> LogLimit {
        let Volume { segment_bytes, spares, log, .. } = *self.volume;
        let mut limit = LogLimit::default();
        limit.is_short = release > 0;
        if self.volume.capacity.is_some() {
            let surplus = self.slack(log.segments) / segment_bytes / SLACK_PER_SURPLUS;
            // Half a segment stays for small files, such as the inventory and the notes.
            let room = self.log_room.saturating_sub(segment_bytes / 2);
            limit.files_max = (room / segment_bytes).max(spares + 1);
            limit.spares_max = spares + if self.volume.snapshot_lacks == 0 { surplus } else { 0 };
        }
        // Even a tiny checkpoint needs a few free blocks. So does one of deletes, although the
        // reserve is still that of the old state.
        if self.is_stuck && (self.reserve() <= segment_bytes / 2 || self.has_shrunk) {
            (limit.needs_a_spare, limit.files_max) = (true, limit.files_max.min(log.segments + 1));
        }
        limit
    }

    /// Returns the metrics for a log that keeps its size.
    fn metrics(&self) -> SpaceMetrics {
        let (mut space, log) = (SpaceMetrics::default(), self.volume.log);
        (space.checkpoint_bytes, space.reserved_bytes) = (self.files, self.reserve());
        let for_log = self.volume.log_bytes(USUAL_SEGMENTS).saturating_sub(log.bytes);
        space.wanted_bytes = self.reserve().saturating_add(for_log);
        space.missing_bytes = self.missing(log.segments);
        space
    }

    const fn slack(&self, segments: u64) -> u64 {
        self.log_room.saturating_sub(self.volume.log_bytes(segments))
    }

    /// Returns the space that a growing state must leave the log. Files do not shrink with their
    /// state, so a log without this margin would stay cramped after any deletes.
    fn least_log_bytes(&self) -> u64 {
        let margin = (self.peaks / 4).min((SLACK_SEGMENTS + 1) * self.volume.segment_bytes);
        self.volume.log_bytes(1) + if self.reserve() > 0 { margin } else { 0 }
    }

    /// Returns how much the volume is too small if the log cannot get below `segments`.
    fn missing(&self, segments: u64) -> u64 {
        let needed =
            self.peaks.saturating_add(self.volume.log_bytes(segments).max(self.least_log_bytes()));
        let least = if self.is_stuck { self.volume.segment_bytes } else { 0 };
        needed.saturating_sub(self.capacity).max(least)
    }

    /// Returns how many of the oldest segments should go.
    fn segments_to_release(&self) -> u64 {
        let Volume { segment_bytes, spares, log, snapshot_lacks, .. } = *self.volume;
        let old = log.segments.saturating_sub(1);
        let fitting = (self.log_room / segment_bytes).saturating_sub(spares + SLACK_SEGMENTS);
        let for_slack = log.segments.saturating_sub(fitting);
        // Only failed writes show a quota, or a disk that does not report its free space.
        let for_failure = match (self.is_stuck, log.is_disk_full) {
            (true, _) => old,
            (false, true) if for_slack == 0 => log.segments / 2,
            (false, _) => 0,
        };
        // A snapshot that cannot fit in any case costs nobody their log.
        let for_snapshot = Some(snapshot_lacks.div_ceil(segment_bytes)).filter(|it| *it <= old);
        for_slack.max(for_failure).max(for_snapshot.unwrap_or(0)).min(old)
    }

    /// Returns how soon a checkpoint must free `uncovered` segments and settle `growth`, while the
    /// log cannot get below `held` segments.
    ///
    /// `Soon` begins when a quarter of the space is spent, so the checkpoint comes at half of it.
    /// The other half is for the log that is written until it is stored.
    fn urgency(&self, uncovered: u64, growth: u64, held: u64) -> Urgency {
        let by_share = |spent: u64, left: u64| match spent {
            0 => Urgency::Usual,
            _ if spent / 2 >= left => Urgency::Now,
            _ if spent >= left / 3 => Urgency::Soon,
            _ => Urgency::Usual,
        };
        let spent = growth.saturating_add(uncovered * self.volume.segment_bytes);
        let left_for_growth = self.log_room.saturating_sub(self.least_log_bytes());
        by_share(spent, self.slack(held)).max(by_share(growth, left_for_growth))
    }

    /// A new file fits into the reserve and the size of the old one. That may stay under a pin, and
    /// may then cost the log at most half of its slack.
    const fn allows_rewrites(&self) -> bool {
        self.files < self.slack(self.volume.log.segments + SLACK_SEGMENTS) / 2
    }

    /// A file keeps the pages that it gains under a pin. They must fit beside the present log and
    /// its surplus, and may cost the log at most half of its space.
    fn revokes_pins(&self) -> bool {
        let slack = self.slack(self.volume.log.segments + SLACK_SEGMENTS);
        self.pinned > slack - slack / SLACK_PER_SURPLUS
            || self.pinned > 0
                && self.pinned.saturating_add(self.waste)
                    > self.log_room.saturating_sub(self.pinned)
    }
}

#[cfg(test)]
mod tests;
