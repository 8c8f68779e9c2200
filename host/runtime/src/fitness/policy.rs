//! Decides whether a node takes writes, leads, and is ready. It has no clock and does no I/O. A
//! *shortage* is a lack of disk space. The *reserve* is space kept for receiving a snapshot. The
//! *stall timeout* is the configured time after which a flush (fsync of the log) counts as slow.
//!
//! 1. A peer counts as able to serve only if it is alive and has caught up.
//! 2. A node takes ordinary writes only if the voters that can serve and have free space form a
//!    quorum. A follower cannot refuse what its leader has decided. Without this rule, writes
//!    through other nodes would fill its reserve, until not even a delete could be decided.
//! 3. A node with a full or slow disk hands over leadership and reports not ready only if a quorum
//!    can do better without it. Often none can: shared storage slows all nodes at once, and
//!    replicas fill their volumes together. As an exception, a leader that is out of space hands
//!    over to any peer with free space.
//! 4. A problem that persists for [`PATIENCE`] stall timeouts counts as lasting.

use std::time::Duration;

use quorate_host_core::LAG_MAX;
use quorate_replicator::{GroupStatus, NodeId};

/// After this many stall timeouts, a problem counts as lasting: the node stops waiting for a flush,
/// a checkpoint, a peer or a new leader to end it.
const PATIENCE: u32 = 30;

/// How badly a node lacks disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    #[default]
    None = 0,
    /// The shortage is temporary, because the next checkpoints should free space. Writes wait.
    Passing = 1,
    /// The shortage is not expected to end by itself, so ordinary writes are refused.
    Lasting = 2,
}

/// What `decide` needs to know to react to full or slow disks. A *shortage* is a lack of disk
/// space. A flush of the log counts as slow after `stall_timeout`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) node: NodeId,
    /// The status of the first group, whose members count as the voters.
    pub(super) group: &'a GroupStatus,
    pub(super) stall_timeout: Duration,
    /// The node's own shortage, and for how long it has had any.
    pub(super) shortage: Shortage,
    pub(super) short_for: Duration,
    /// How long the node has taken no writes, because of its own shortage or that of its peers.
    pub(super) full_for: Duration,
    /// How long the node has been installing a snapshot.
    pub(super) installing_for: Duration,
    /// The time since its last snapshot was installed, or since it started.
    pub(super) since_snapshot: Duration,
    /// Whether a leader reports that this node lags.
    pub(super) is_behind: bool,
    /// Whether the previous verdict found that a quorum continues without this node.
    pub(super) was_dispensable: bool,
    /// `Some` if the running flush, or a recent one, has exceeded the stall timeout.
    pub(super) slow_log: Option<SlowLog>,
    /// The peers that are alive, except those with a stopped group.
    pub(super) peers: &'a [Peer],
}

/// A log whose writes take longer than the stall timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLog {
    /// How long the running flush has taken.
    pub(super) waited: Duration,
    /// A peer whose flush time is below this counts as clearly faster than this node.
    pub(super) beaten_below: Duration,
}

/// What the reports say about the disk of a live peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) shortage: Shortage,
    /// The longest of the peer's recent flushes, or zero if they were too short to report.
    pub(super) flush_time: Duration,
    /// Whether the peer's running flush has exceeded the stall timeout.
    pub(super) is_stalled: bool,
    /// Whether the peer lags in some group.
    pub(super) is_behind: bool,
}

/// What the node must do about full or slow disks. The default means that there are none. A
/// *shortage* is a lack of disk space. *Ordinary* writes are all but essential ones, such as
/// deletes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The shortage that the node reports to its peers.
    pub(crate) own: Shortage,
    /// The shortage that decides whether this node takes, delays or refuses ordinary writes. It
    /// also reflects the shortages of the other voters.
    pub(crate) writes: Shortage,
    /// A voter whose shortage is a reason why no quorum has free space.
    pub(crate) full_voter: Option<NodeId>,
    /// The peers to which this node should transfer its leadership, best first. Empty if it should
    /// keep leading.
    pub(crate) successors: Vec<NodeId>,
    /// Whether the problem has lasted so long that a leader must step down, instead of waiting for
    /// a transfer.
    pub(crate) must_step_down: bool,
    /// Whether the node's status says that it is out of space. It does if the node refuses ordinary
    /// writes. It also does if writes wait for space here, although a quorum of peers could commit
    /// them sooner.
    pub(crate) is_out_of_space: bool,
    /// Whether the peers have had a quorum with free space during this node's shortage, and so
    /// could take writes without it. The node may then need a snapshot to catch up, and keeps the
    /// space that is reserved for receiving one.
    pub(super) is_dispensable: bool,
    /// Whether a checkpoint may use the space reserved for receiving a snapshot. It may if the
    /// shortage has outlasted the stall timeout, and the node is not dispensable.
    pub(crate) spends_reserve: bool,
    /// Whether the peers can take writes without this node, and its shortage has lasted long. A
    /// group that cannot store its log should then request a snapshot. Installing a snapshot
    /// restarts the wait.
    pub(crate) is_left_behind: bool,
    /// Whether a snapshot install has been running for so long that it counts as hung.
    pub(crate) install_hangs: bool,
    /// How fast this node's log is, compared with those of its peers.
    pub(crate) log: LogSpeed,
}

/// How fast a node flushes (fsyncs) its log. The log is *slow* if a flush takes longer than the
/// configured `stall_timeout`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LogSpeed {
    #[default]
    Usual,
    /// The log is slow, but no quorum of peers is much faster. The node still reports itself as
    /// ready, because clients would gain nothing from another node.
    Slow,
    /// The log is slow, and a quorum of peers can do better.
    Outpaced,
    /// The running flush has taken more than `PATIENCE` times the `stall_timeout`.
    Hanging,
}

/// Decides how this node reacts to full or slow disks: whether it takes writes, to which peers it
/// should transfer its leadership, and whether its checkpoints may use the *reserve*, the space
/// kept for receiving a snapshot. A *shortage* is a lack of disk space.
pub(super) fn decide(facts: &Facts<'_>) -> Verdict {
    let Facts { stall_timeout, short_for, slow_log, peers, .. } = *facts;
    let patience = stall_timeout.saturating_mul(PATIENCE);
    // Writes need space on this node and on a quorum, so the worse of those two shortages counts. A
    // temporary (`Passing`) shortage counts as lasting once it has gone on for `patience`.
    let escalate = |shortage, time| match shortage {
        Shortage::Passing if time > patience => Shortage::Lasting,
        shortage => shortage,
    };
    let own = escalate(facts.shortage, short_for);
    let (of_quorum, full_voter) = facts.shortage_of_quorum(own);
    let writes = own.max(escalate(of_quorum, facts.full_for));

    // Find the peers that would be better leaders.
    let hangs = slow_log.is_some_and(|it| it.waited > patience);
    // How long this node's shortage delays a write. A delay below the stall timeout is ignored.
    let write_delay = match own {
        Shortage::Passing if short_for >= stall_timeout => short_for,
        Shortage::Lasting => Duration::MAX,
        _ => Duration::ZERO,
    };
    let is_faster = |peer: &Peer| slow_log.is_some_and(|it| peer.flush_time < it.beaten_below);
    let is_better = |peer: &Peer| match peer.shortage {
        _ if peer.is_behind => false,
        // A peer with free space is better if it flushes clearly faster, or in less time than a
        // write would wait for space on this node.
        Shortage::None => is_faster(peer) || peer.flush_time < write_delay,
        // A peer that is short of space can still decide deletes, unlike a node whose log hangs.
        _ => is_faster(peer) && hangs,
    };
    let mut better = Vec::from_iter(peers.iter().filter(|peer| is_better(peer)));
    // `false` leaves this node's own vote out: the better peers must form a quorum by themselves.
    let is_outdone = facts.has_quorum(false, is_better);
    // Normally, keep leading unless the better peers form a quorum. A leader with a lasting
    // shortage hands over even without that, provided that a quorum is alive. It may be unable to
    // store even a delete, which the others might still commit under a new leader.
    if !(is_outdone || own == Shortage::Lasting && facts.has_quorum(true, |_| true)) {
        better.clear();
    }
    better.sort_by_key(|peer| (peer.shortage, peer.flush_time, peer.node));
    // Decide whether the peers can continue without this node. Wait a moment before trusting that
    // they have space: if all nodes fill up together, their reports arrive a little later.
    let peers_go_on = short_for > stall_timeout / 2 && facts.has_quorum(false, Peer::has_room);
    // If the peers take writes without this node, it is *dispensable*. It may then need a snapshot
    // to catch up, so it must keep its reserve. It stays dispensable until its shortage ends. The
    // exception is a long shortage during which the peers turn out to need this node for a quorum.
    let is_needed = short_for > patience && facts.completes_quorum();
    let is_dispensable =
        peers_go_on || facts.was_dispensable && own != Shortage::None && !is_needed;
    Verdict {
        own,
        writes,
        full_voter,
        successors: better.iter().map(|peer| peer.node).collect(),
        must_step_down: is_outdone && (hangs || short_for > patience),
        is_out_of_space: writes == Shortage::Lasting || is_outdone && !write_delay.is_zero(),
        is_dispensable,
        spends_reserve: short_for > stall_timeout && !is_dispensable,
        is_left_behind: peers_go_on && short_for.min(facts.since_snapshot) > patience,
        install_hangs: facts.installing_for > patience,
        log: match slow_log {
            None => LogSpeed::Usual,
            Some(_) if is_outdone => LogSpeed::Outpaced,
            Some(_) if hangs => LogSpeed::Hanging,
            Some(_) => LogSpeed::Slow,
        },
    }
}

impl Peer {
    /// Returns a peer without any trouble.
    pub(super) const fn new(node: NodeId) -> Self {
        let (shortage, flush_time) = (Shortage::None, Duration::ZERO);
        Self { node, shortage, flush_time, is_stalled: false, is_behind: false }
    }

    /// Returns whether the peer can take writes: it has free space, its flush has not stalled, and
    /// it has caught up.
    fn has_room(&self) -> bool {
        self.shortage == Shortage::None && !self.is_stalled && !self.is_behind
    }
}

impl Facts<'_> {
    /// Returns whether the peers for which `count` is true form a quorum. `with_self` adds this
    /// node's vote.
    fn has_quorum(&self, with_self: bool, count: impl Fn(&Peer) -> bool) -> bool {
        let is_up = |voter| match self.peers.iter().find(|peer| peer.node == voter) {
            Some(peer) => count(peer),
            // `peers` lists neither this node nor the voters that are down.
            None => with_self && voter == self.node,
        };
        // `None` means that the voters that are up do not form a quorum.
        self.group.failures_tolerated(is_up).is_some()
    }

    /// Returns whether the peers need this node for a quorum.
    ///
    /// That requires three things. This node has caught up. With it, the peers that neither lag nor
    /// have a stalled disk form a quorum. Without it, and without the peers that have a lasting
    /// shortage of disk space, they do not.
    fn completes_quorum(&self) -> bool {
        let GroupStatus { committed, applied, .. } = *self.group;
        let can_serve = |it: &Peer| !it.is_stalled && !it.is_behind;
        !self.is_behind
            && committed.saturating_sub(applied) <= LAG_MAX
            && self.has_quorum(true, can_serve)
            && !self.has_quorum(false, |it| can_serve(it) && it.shortage != Shortage::Lasting)
    }

    /// Returns whether some quorum of voters has the disk space to take writes. `own` is this
    /// node's lack of space.
    ///
    /// The result is `Shortage::None` if a quorum has free space, `Passing` if a quorum has at
    /// worst temporary shortages, and `Lasting` otherwise. In the last two cases, it also names the
    /// peer with the worst shortage.
    fn shortage_of_quorum(&self, own: Shortage) -> (Shortage, Option<NodeId>) {
        let is_short = |it: &&Peer| it.shortage != Shortage::None;
        let voters = self.peers.iter().filter(|peer| self.group.members.contains(&peer.node));
        let fullest = voters.filter(is_short).max_by_key(|it| it.shortage).map(|it| it.node);
        // If too few voters are alive for any quorum, writes fail for that reason, not for space.
        if fullest.is_none()
            || !self.has_quorum(true, |_| true)
            || self.has_quorum(own == Shortage::None, Peer::has_room)
        {
            (Shortage::None, None)
        } else if self.has_quorum(own != Shortage::Lasting, |it| it.shortage != Shortage::Lasting) {
            (Shortage::Passing, fullest)
        } else {
            (Shortage::Lasting, fullest)
        }
    }
}

#[cfg(test)]
mod tests;
