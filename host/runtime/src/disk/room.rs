//! The one owner of a node's disk space.
//!
//! ```text
//!   Survey, each second --capacity--+                    +--> the log: its limit
//!   cores: what each group needs ---+--> policy::decide -+--> cores: checkpoints, trims, refusals
//!   log and checkpoint files -------+                    +--> metrics
//! ```

mod policy;
mod survey;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_driver_api::LogWrite;
use quorate_host_core::{SpaceDemand, Urgency};
use quorate_replicator::{GroupId, LogHolder, SpaceMetrics};
use quorate_storage::{
    Body, CheckpointStore, Disk, Entry, LogLimit, LogSpace, Record, SECTOR_BYTES,
};

use self::policy::{Actions, Demand, Volume};
pub(crate) use self::survey::{Sample, Survey};
use crate::HostConfig;

/// How often a busy node decides: with ample space, and for each 64 groups without it.
const AMPLE_INTERVAL: Duration = Duration::from_millis(100);
const SHORT_INTERVAL: Duration = Duration::from_millis(10);

/// A node also decides each time that it has written this part of a segment.
const DECISIONS_PER_SEGMENT: u64 = 8;

/// How often an idle node decides while it waits for space.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A failed write counts once in this time, so that the trim for it can take effect.
const FAILURE_INTERVAL: Duration = Duration::from_millis(500);

/// How long the metrics name the holder of the log, and the least time between two warnings.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// Collects the inputs of the [policy], and keeps its last decision.
#[derive(Debug)]
pub(crate) struct Room {
    volume: Volume,
    log: LogSpace,
    stores: Vec<Weak<CheckpointStore>>,
    /// The checkpoints of a database are only its position, or an export that may fail.
    has_databases: bool,
    keeps_reserve: bool,
    pub(crate) actions: Actions,
    decided_at: Duration,
    due_at: Duration,
    /// About how much the log has taken since the last decision.
    written_bytes: u64,
    failure_counts_at: Duration,
    /// The last holder of the log in a shortage, and until when it is reported.
    holder: Option<(LogHolder, Duration)>,
    warns_at: Duration,
}

impl Room {
    /// Measures the disk. The caller must run the survey, and pass its samples to
    /// [`measured`](Self::measured).
    pub(crate) fn new(
        config: &HostConfig,
        disk: Arc<dyn Disk>,
        log: LogSpace,
        stores: &[Arc<CheckpointStore>],
        has_databases: bool,
        snapshot_lacks: Arc<AtomicU64>,
    ) -> (Self, Survey) {
        let (stores, segment_bytes) =
            (Vec::from_iter(stores.iter().map(Arc::downgrade)), config.log.segment_bytes);
        let mut survey = Survey {
            disk,
            log: log.clone(),
            stores: stores.clone(),
            snapshot_lacks,
            precision: segment_bytes / 64,
            reported: None,
        };
        survey.reported = survey.capacity();
        let volume = Volume {
            capacity: survey.reported,
            segment_bytes,
            spares: config.log.spares as u64,
            log: log.usage(),
            may_trim_retained: config.trim_on_low_space,
            is_backup_running: false,
            snapshot_lacks: 0,
        };
        let room = Self {
            volume,
            log,
            stores,
            has_databases,
            keeps_reserve: false,
            actions: Actions::default(),
            decided_at: Duration::ZERO,
            due_at: Duration::ZERO,
            written_bytes: 0,
            failure_counts_at: Duration::ZERO,
            holder: None,
            warns_at: Duration::ZERO,
        };
        (room, survey)
    }

    pub(crate) const fn measured(&mut self, Sample { capacity, snapshot_lacks }: Sample) {
        (self.volume.capacity, self.volume.snapshot_lacks) = (capacity, snapshot_lacks);
        self.expire();
    }

    /// Sets whether a checkpoint must fail rather than use up the last free space (the *reserve*).
    ///
    /// This matters if the replicated state outgrows this node's disk. After clients have deleted
    /// data through the other nodes, this node can catch up from a smaller snapshot, but only if it
    /// has space left to receive it.
    pub(crate) fn keep_reserve(&mut self, keeps: bool) {
        if std::mem::replace(&mut self.keeps_reserve, keeps) != keeps {
            let stores = self.stores.iter().filter_map(Weak::upgrade);
            // The checkpoint stores keep no reserve if the state machines have their own databases.
            stores.for_each(|store| store.require_reserve(keeps && !self.has_databases));
        }
    }

    /// Returns whether the next checkpoint of a group has hit a full disk, and waits for free
    /// space.
    pub(crate) fn is_checkpoint_stuck(&self, group: usize) -> bool {
        self.stores[group].upgrade().is_some_and(|it| it.space().is_disk_full)
    }

    /// Makes the next round decide.
    pub(crate) const fn expire(&mut self) {
        self.due_at = Duration::ZERO;
    }

    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.due_at <= now
            || self.written_bytes >= self.volume.segment_bytes / DECISIONS_PER_SEGMENT
    }

    /// Counts writes that go to the log.
    pub(crate) fn count(&mut self, writes: &[LogWrite]) {
        let bytes = writes.iter().map(|write| match &write.record {
            Record::Put(Entry { body: Body::Frames(frames), .. }) => SECTOR_BYTES + frames.len(),
            _ => SECTOR_BYTES,
        });
        self.written_bytes += bytes.sum::<usize>() as u64;
    }

    /// Returns whether the node must refuse ordinary writes.
    pub(crate) const fn is_refusing(&self) -> bool {
        self.actions.space.missing_bytes > 0
    }

    /// Returns the free space that a copy of the data must leave.
    pub(crate) fn needed_free_bytes(&self) -> u64 {
        policy::needed_free_bytes(&self.volume, &self.actions)
    }

    /// Returns whether the log has spares that the limit has allowed `before`, but no longer does.
    pub(crate) fn has_excess_spares(&self, before: LogLimit) -> bool {
        let spares_max = self.actions.limit.spares_max;
        spares_max < before.spares_max && spares_max < self.volume.log.spares
    }

    /// Returns when an idle node must decide again.
    pub(crate) fn wake_at(&self, is_full: bool) -> Option<Duration> {
        let polls = is_full || self.actions.space.log_holder.is_some();
        match self.holder {
            _ if polls => Some(self.due_at.max(self.decided_at + POLL_INTERVAL)),
            holder => holder.map(|(_, until)| until.max(self.due_at)),
        }
    }

    /// Decides, limits the log, and returns the metrics. The caller performs the other
    /// [`actions`](Self::actions). The groups in `needs_log` have a corrupt checkpoint.
    pub(crate) fn decide(
        &mut self,
        now: Duration,
        cores: impl Iterator<Item = SpaceDemand>,
        needs_log: &BTreeSet<usize>,
        is_backup_running: bool,
    ) -> SpaceMetrics {
        self.volume.log = self.log.usage();
        self.volume.log.is_disk_full &= self.failure_counts_at <= now;
        if self.volume.log.is_disk_full {
            self.failure_counts_at = now + FAILURE_INTERVAL;
        }
        self.volume.is_backup_running = is_backup_running;
        let demand = |(group, core): (usize, SpaceDemand)| {
            let file = self.stores[group].upgrade().map(|it| it.space()).unwrap_or_default();
            let mut demand = Demand { core, file, needs_log: needs_log.contains(&group) };
            if self.has_databases {
                (demand.file.tree_bytes, demand.file.unwritten_bytes) = (0, 0);
                demand.core.growth_bytes = 0;
            }
            demand
        };
        let demands = Vec::from_iter(cores.enumerate().map(demand));
        let shares = |group: usize| self.log.shares(GroupId::new(group as u32));
        self.actions = policy::decide(&self.volume, &demands, shares);
        self.actions.counts_pages &= !self.has_databases;
        self.actions.allows_rewrites &= !self.has_databases;
        let stores = self.stores.iter().filter_map(Weak::upgrade);
        stores.for_each(|store| store.allow_rewrites(self.actions.allows_rewrites));
        self.volume.snapshot_lacks = 0;
        self.log.set_limit(self.actions.limit);
        let interval = match self.actions.groups.len() {
            0 => AMPLE_INTERVAL,
            groups => SHORT_INTERVAL * groups.div_ceil(64) as u32,
        };
        (self.decided_at, self.due_at, self.written_bytes) = (now, now + interval, 0);
        self.report(now)
    }

    /// Warns of a shortage, and returns the metrics.
    fn report(&mut self, now: Duration) -> SpaceMetrics {
        let mut space = self.actions.space;
        let is_hurried = self.actions.groups.iter().any(|it| it.urgency > Urgency::Usual);
        if (space.log_holder.is_some() || is_hurried) && self.warns_at <= now {
            self.warns_at = now + REPORTED_FOR;
            tracing::warn!(
                "disk space is low: checkpoints come sooner, and the node may trim log that it \
                 keeps for subscribers, backups and peers; enlarge the volume"
            );
        }
        self.holder.take_if(|(_, until)| *until <= now);
        // The wait for a checkpoint is routine, and must not hide who has lost log.
        let is_news = |it: &LogHolder| *it != LogHolder::NextCheckpoint || self.is_refusing();
        let holder = space.log_holder.filter(is_news).map(|it| (it, now + REPORTED_FOR));
        self.holder = holder.or(self.holder);
        space.log_holder = self.holder.map(|(holder, _)| holder);
        space
    }
}
