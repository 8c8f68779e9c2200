//! The one owner of what a node does about full and slow disks, its own and those of its peers.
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

/// How often a node decides while it waits for its disk, or while anything is in trouble.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A longer time between two rounds means that the process did not run.
const PAUSED_AFTER: Duration = CHECK_INTERVAL.saturating_mul(2);

/// A node repeats its troubles with each heartbeat. They count for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// A node stays out of space until it has had room for this long. Near the end of a volume, each
/// checkpoint moves the estimates across the limit, or back.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Collects the inputs of the [policy], and keeps its last verdict.
#[derive(Debug)]
pub(crate) struct Fitness {
    node: NodeId,
    pub(crate) stall_timeout: Duration,
    /// The time of the last round, and how long the process has run until then. The other times
    /// are on this second clock, which omits pauses.
    round_at: Duration,
    pub(crate) now: Duration,
    due_at: Duration,
    pub(crate) flushes: Flushes,
    /// The node's own shortage, and when it began.
    shortage: Option<(Shortage, Duration)>,
    /// Since when the node takes no ordinary writes.
    full_since: Option<Duration>,
    out_of_space_until: Duration,
    /// When each running install of a snapshot began, by group, and when the last one ended.
    installs: BTreeMap<usize, Duration>,
    snapshot_at: Duration,
    /// The troubles that peers have reported, each with its sender and time.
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

    /// Advances [`now`](Self::now).
    #[inline]
    pub(crate) fn begin_round(&mut self, now: Duration) {
        let passed = now.saturating_sub(std::mem::replace(&mut self.round_at, now));
        if passed <= PAUSED_AFTER {
            self.now += passed;
        }
    }

    /// Returns whether the node takes no ordinary writes.
    pub(crate) fn is_full(&self) -> bool {
        self.verdict.writes != Shortage::None
    }

    pub(crate) fn shortage(&self) -> Shortage {
        self.shortage.map_or(Shortage::None, |(shortage, _)| shortage)
    }

    #[inline]
    pub(crate) fn set_shortage(&mut self, shortage: Shortage) {
        if shortage != self.shortage() {
            let since = self.shortage.map_or(self.now, |(_, since)| since);
            self.shortage = (shortage != Shortage::None).then_some((shortage, since));
            self.due_at = self.now;
        }
    }

    pub(crate) fn begin_install(&mut self, group: usize) {
        self.installs.insert(group, self.now);
    }

    pub(crate) fn end_install(&mut self, group: usize) {
        self.installs.remove(&group);
        self.snapshot_at = self.now;
    }

    pub(crate) fn reported(&mut self, peer: NodeId, trouble: DiskCondition) {
        let is_known = self.reports.iter().any(|it| (it.0, it.1) == (peer, trouble));
        if matches!(trouble, DiskCondition::Shortage(_)) && !is_known {
            self.due_at = self.now;
        }
        self.reports.retain(|(from, earlier, _)| *from != peer || !trouble.replaces(*earlier));
        self.reports.push((peer, trouble, self.now));
    }

    /// Returns what the next heartbeat must report.
    pub(crate) fn troubles(&self) -> impl Iterator<Item = DiskCondition> {
        let shortage = Some(self.verdict.own).filter(|it| *it != Shortage::None);
        let flushes = self.flushes.report(self.now).map(DiskCondition::Flushes);
        let stalled = self.flushes.is_stalled(self.now).then_some(DiskCondition::Stalled);
        // The log goes on during an install, so the peers cannot see that nothing is applied.
        let behind = (!self.installs.is_empty()).then_some(DiskCondition::Behind(self.node));
        let own = [shortage.map(DiskCondition::Shortage), flushes, stalled, behind];
        own.into_iter().flatten().chain(self.behind.iter().copied().map(DiskCondition::Behind))
    }

    pub(crate) fn is_due(&self) -> bool {
        self.due_at <= self.now
    }

    /// Returns when a round must run, so that a trouble shows and a pause does not.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let is_busy = self.verdict != Verdict::default() || self.flushes.needs_watching(self.now);
        is_busy.then(|| self.round_at + self.due_at.saturating_sub(self.now))
    }

    /// Decides, and returns the previous verdict. `look` returns the peers that the node hears, and
    /// those that it sees lagging. It is called only if any node has a trouble.
    pub(crate) fn judge(
        &mut self,
        group: &GroupStatus,
        look: impl FnOnce() -> (Vec<NodeId>, BTreeSet<NodeId>),
    ) -> Verdict {
        let (now, slow_log) = (self.now, self.flushes.slow_log(self.now));
        self.due_at = now + CHECK_INTERVAL;
        self.reports.retain(|(.., at)| now < *at + REPORT_LIFETIME);
        // Two leaders would otherwise keep each other reporting who is behind.
        let is_troubled =
            |(_, it, _): &(_, DiskCondition, _)| !matches!(it, DiskCondition::Behind(_));
        let is_troubled =
            slow_log.is_some() || self.shortage.is_some() || self.reports.iter().any(is_troubled);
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
        if verdict.is_out_of_space {
            self.out_of_space_until = now + SETTLE_TIME;
        }
        verdict.is_out_of_space = now < self.out_of_space_until;
        std::mem::replace(&mut self.verdict, verdict)
    }

    /// Returns `None` if a group of the peer has stopped.
    fn peer(&self, node: NodeId) -> Option<Peer> {
        let mut peer = Peer { is_behind: self.behind.contains(&node), ..Peer::new(node) };
        for (from, trouble, _) in &self.reports {
            match *trouble {
                DiskCondition::Behind(lagging) => peer.is_behind |= lagging == node,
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
