//! Decides how a node reacts to full and slow disks, both its own and those of its peers. A *round*
//! is one pass of the node's event loop. A *flush* is an fsync of the log.
//!
//! A *shortage* is a lack of disk space. A *trouble* is any `DiskCondition` that a node reports to
//! its peers. The policy turns these inputs into a `Verdict`:
//!
//! ```text
//!   room: the node's shortage -------+                  +--> cores: take, hold or refuse writes
//!   flushes: how long the log takes -+--> policy::decide +--> cores: hand over, step down
//!   peers: who is heard, and their --+                  +--> health, metrics
//!          troubles
//! ```

mod disk_condition;
mod flushes;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_replicator::{GroupStatus, NodeId};

pub(crate) use self::disk_condition::DiskCondition;
use self::flushes::Flushes;
use self::policy::{Facts, Peer};
pub(crate) use self::policy::{LogSpeed, Shortage, Verdict};

/// How often the policy runs while the node waits for its disk, or the last verdict shows a
/// problem.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A longer gap between two rounds counts as a pause of the process, not as a slow disk.
const PAUSED_AFTER: Duration = CHECK_INTERVAL.saturating_mul(2);

/// How long a peer's report of a disk problem stays valid. The peer repeats it with each heartbeat.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// A node reports that it is out of space until it has had enough space for this long. On a nearly
/// full volume, the status would otherwise flap with each checkpoint.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Tracks full and slow disks, on this node and its peers. From these facts the [policy] decides
/// whether the node takes writes and keeps leading. That decision is the `verdict`.
#[derive(Debug)]
pub(crate) struct Fitness {
    node: NodeId,
    /// How long a flush may take before the disk counts as slow.
    pub(crate) stall_timeout: Duration,
    /// When the event loop last began a pass, on the node's clock.
    round_at: Duration,
    /// How long the node has run. Times in which the process was frozen are left out, so that they
    /// do not look like a slow disk. All times below use this clock.
    pub(crate) now: Duration,
    /// When the policy must run next.
    due_at: Duration,
    pub(crate) flushes: Flushes,
    /// The node's own lack of disk space, and when it began.
    shortage: Option<(Shortage, Duration)>,
    /// When the node stopped taking ordinary writes.
    full_since: Option<Duration>,
    /// Until when the node still reports that it is out of space. See `SETTLE_TIME`.
    out_of_space_until: Duration,
    /// When each running snapshot install began, by group.
    installs: BTreeMap<usize, Duration>,
    /// When the last snapshot install ended.
    snapshot_at: Duration,
    /// The disk problems that peers have reported, each with its sender and time of arrival.
    reports: Vec<(NodeId, DiskCondition, Duration)>,
    /// The peers that this node sees lagging.
    behind: BTreeSet<NodeId>,
    pub(crate) verdict: Verdict,
}

impl Fitness {
    pub(crate) fn new(node: NodeId, stall_timeout: Duration, groups: usize, now: Duration) -> Self {
        Self {
            node,
            stall_timeout,
            round_at: now,
            now: Duration::ZERO,
            due_at: Duration::ZERO,
            flushes: Flushes::new(stall_timeout, groups),
            shortage: None,
            full_since: None,
            out_of_space_until: Duration::ZERO,
            installs: BTreeMap::new(),
            snapshot_at: Duration::ZERO,
            reports: Vec::new(),
            behind: BTreeSet::new(),
            verdict: Verdict::default(),
        }
    }

    /// Advances [`now`](Self::now) by the time since the last round. A long gap is left out: the
    /// process was paused, and that time must not count against the disk.
    #[inline]
    pub(crate) fn begin_round(&mut self, now: Duration) {
        let passed = now.saturating_sub(std::mem::replace(&mut self.round_at, now));
        if passed <= PAUSED_AFTER {
            self.now += passed;
        }
    }

    /// Returns whether the node delays or refuses ordinary writes for lack of disk space. Essential
    /// writes, such as deletes, may still pass.
    pub(crate) fn is_full(&self) -> bool {
        self.verdict.writes != Shortage::None
    }

    pub(crate) fn shortage(&self) -> Shortage {
        self.shortage.map_or(Shortage::None, |(shortage, _)| shortage)
    }

    /// Records the node's own shortage. A change makes the policy run at once. The start time stays
    /// the same if only the severity changes.
    #[inline]
    pub(crate) fn set_shortage(&mut self, shortage: Shortage) {
        if shortage != self.shortage() {
            let since = self.shortage.map_or(self.now, |(_, since)| since);
            self.shortage = (shortage != Shortage::None).then_some((shortage, since));
            self.due_at = self.now;
        }
    }

    /// Records that `group` has begun to install a snapshot.
    pub(crate) fn begin_install(&mut self, group: usize) {
        self.installs.insert(group, self.now);
    }

    /// Records that `group` has finished installing a snapshot.
    pub(crate) fn end_install(&mut self, group: usize) {
        self.installs.remove(&group);
        self.snapshot_at = self.now;
    }

    /// Records a disk problem that `peer` has reported, in place of its earlier report of that
    /// kind.
    pub(crate) fn reported(&mut self, peer: NodeId, trouble: DiskCondition) {
        let is_known = self.reports.iter().any(|it| (it.0, it.1) == (peer, trouble));
        // A new shortage may mean that this node must stop taking writes, so run the policy at
        // once.
        if matches!(trouble, DiskCondition::Shortage(_)) && !is_known {
            self.due_at = self.now;
        }
        self.reports.retain(|(from, earlier, _)| *from != peer || !trouble.replaces(*earlier));
        self.reports.push((peer, trouble, self.now));
    }

    /// Returns the disk problems and lagging nodes that the next heartbeat must report.
    pub(crate) fn troubles(&self) -> impl Iterator<Item = DiskCondition> {
        let shortage = Some(self.verdict.own).filter(|it| *it != Shortage::None);
        let flushes = self.flushes.report(self.now).map(DiskCondition::Flushes);
        let stalled = self.flushes.is_stalled(self.now).then_some(DiskCondition::Stalled);
        // The log keeps accepting entries during a snapshot install, so the peers cannot see that
        // this node applies nothing.
        let behind = (!self.installs.is_empty()).then_some(DiskCondition::Behind(self.node));
        let own = [shortage.map(DiskCondition::Shortage), flushes, stalled, behind];
        own.into_iter().flatten().chain(self.behind.iter().copied().map(DiskCondition::Behind))
    }

    /// Returns whether it is time to run the policy.
    pub(crate) fn is_due(&self) -> bool {
        self.due_at <= self.now
    }

    /// Returns when the next round must run, or `None` if there is nothing to watch.
    ///
    /// Regular rounds detect a stalled flush in time, and keep a long wait from being mistaken for
    /// a pause of the process.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let is_busy = self.verdict != Verdict::default() || self.flushes.needs_watching(self.now);
        // Convert `due_at` from the clock without pauses to the node's clock.
        is_busy.then(|| self.round_at + self.due_at.saturating_sub(self.now))
    }

    /// Runs the policy, stores the new verdict, and returns the previous one.
    ///
    /// `group` is the status of the first group, whose members count as the voters. `look` returns
    /// the peers that are alive, and the peers that this node sees lagging. It is called only if
    /// some node has a disk problem.
    pub(crate) fn judge(
        &mut self,
        group: &GroupStatus,
        look: impl FnOnce() -> (Vec<NodeId>, BTreeSet<NodeId>),
    ) -> Verdict {
        let (now, slow_log) = (self.now, self.flushes.slow_log(self.now));
        self.due_at = now + CHECK_INTERVAL;
        self.reports.retain(|(.., at)| now < *at + REPORT_LIFETIME);
        // Nodes report lagging peers only while they know of a disk problem. So a report of lag
        // must not itself count as one. Otherwise two leaders would keep each other reporting after
        // all disks have recovered.
        let is_problem =
            |(_, it, _): &(_, DiskCondition, _)| !matches!(it, DiskCondition::Behind(_));
        let is_troubled =
            slow_log.is_some() || self.shortage.is_some() || self.reports.iter().any(is_problem);
        let heard;
        (heard, self.behind) = if is_troubled { look() } else { Default::default() };
        self.behind.retain(|peer| heard.contains(peer));
        let peers = Vec::from_iter(heard.into_iter().filter_map(|peer| self.peer(peer)));
        let mut verdict = policy::decide(&Facts {
            node: self.node,
            group,
            stall_timeout: self.stall_timeout,
            shortage: self.shortage(),
            short_for: self.shortage.map_or(Duration::ZERO, |(_, since)| now - since),
            full_for: self.full_since.map_or(Duration::ZERO, |since| now - since),
            installing_for: self.installs.values().min().map_or(Duration::ZERO, |it| now - *it),
            since_snapshot: now - self.snapshot_at,
            is_behind: self.reports.iter().any(|it| it.1 == DiskCondition::Behind(self.node)),
            was_dispensable: self.verdict.is_dispensable,
            slow_log,
            peers: &peers,
        });
        self.full_since =
            self.full_since.or(Some(now)).filter(|_| verdict.writes != Shortage::None);
        // Keep reporting a lack of space for `SETTLE_TIME`, so that the status does not flap.
        if verdict.is_out_of_space {
            self.out_of_space_until = now + SETTLE_TIME;
        }
        verdict.is_out_of_space = now < self.out_of_space_until;
        std::mem::replace(&mut self.verdict, verdict)
    }

    /// Combines all reports about the peer `node`. Returns `None` if one of its groups has stopped.
    fn peer(&self, node: NodeId) -> Option<Peer> {
        let mut peer = Peer { is_behind: self.behind.contains(&node), ..Peer::new(node) };
        for (from, trouble, _) in &self.reports {
            match *trouble {
                DiskCondition::Behind(lagging) => peer.is_behind |= lagging == node,
                // Any peer may report that `node` lags. All other reports describe their sender.
                _ if *from != node => {}
                DiskCondition::Shortage(shortage) => peer.shortage = shortage,
                DiskCondition::Flushes(time) => peer.flush_time = time,
                DiskCondition::Stalled => peer.is_stalled = true,
                DiskCondition::Stopped => return None,
            }
        }
        Some(peer)
    }
}

#[cfg(test)]
mod tests;
