//! A simulated machine: the running node, and the state that survives its crashes.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_host_core::{Liveness, PeerSet, SubscriptionId};
use quorate_replicator::{Cursor, Member, NodeId};
use quorate_storage::{Entry, Index, SimDisk, Tag};

use super::invariants::LastStatus;
use super::watched::Observations;
use crate::copies::Copies;
use crate::node::Node;
use crate::oracle::Observer;

/// A machine of the cluster.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) disk: SimDisk,
    /// The store id to use when the disk is empty.
    pub(super) store: [u8; 16],
    /// The founders listed in the node's configuration.
    pub(super) founders: Vec<NodeId>,
    /// Incremented on every start and stop, which invalidates events meant for an earlier process.
    pub(super) incarnation: u32,
    pub(super) node: Option<Node>,
    pub(super) observations: Observations,
    pub(super) liveness: Liveness,
    pub(super) reach: PeerSet,
    /// The log contents while the node is down.
    pub(super) copies: Copies,
    /// The log contents of lost disks, which existed when other nodes counted them as replicas.
    pub(super) lost: Copies,
    /// The clock's drift in parts per million. `base` is its offset.
    ppm: i64,
    base: Duration,
    /// The process is paused until this time.
    pub(super) paused_until: Duration,
    pub(super) slow_until: Duration,
    pub(super) syncing: bool,
    pub(super) fetching: bool,
    pub(super) applying: bool,
    pub(super) storing: bool,
    pub(super) installing: bool,
    /// Whether a retry is scheduled for a log that ran out of space.
    pub(super) retrying: bool,
    /// Whether an upcoming disk operation is set to fail.
    pub(super) armed: bool,
    /// The time of the next scheduled wake-up.
    pub(super) wake: Option<Duration>,
    /// The position up to which the machine's subscriber has handled frames.
    pub(super) cursor: Cursor,
    pub(super) observer: Observer,
    pub(super) subscription: Option<SubscriptionId>,
    /// The calls that await an answer from the current process.
    pub(super) calls: BTreeSet<u64>,
    /// The transport's peers, initially the configured ones.
    pub(super) peers: Vec<NodeId>,
    /// The current and the previous voters, as reported by the engine.
    pub(super) voters: [Vec<NodeId>; 2],
    pub(super) last_status: LastStatus,
    /// Entries that the engine has delivered but the node has not applied yet.
    pub(super) delivered: VecDeque<(Entry, Bytes)>,
    /// The last term in which the node led other voters.
    pub(super) led: u64,
    /// For a Byzantine node, its index among the processes that share its id.
    pub(super) lies: Option<usize>,
    /// Whether the node has ever reported that it may participate.
    pub(super) is_founded: bool,
    /// Whether the node lost its disk as a member and has not been removed since.
    pub(super) wiped: bool,
    /// Whether the disk has been corrupted since the node last started.
    pub(super) corrupted: bool,
    /// Whether the node has lost its database, and has not rebuilt it yet.
    pub(super) lacks_database: bool,
    /// Whether the machine stays broken after healing.
    pub(super) gone: bool,
    /// The number of effects that the node has had on the network or its disk.
    pub(super) effects: u64,
    /// The number of consecutive failed starts.
    pub(super) failed_starts: u32,
}

impl Machine {
    pub(super) fn new(id: NodeId, rng: &mut fastrand::Rng, ppm_max: i64, peers: &[NodeId]) -> Self {
        Self {
            id,
            disk: SimDisk::new(rng.u64(..)),
            store: rng.u128(..).to_le_bytes(),
            founders: peers.to_vec(),
            incarnation: 0,
            node: None,
            observations: Observations::default(),
            liveness: Liveness::new(Duration::ZERO),
            reach: PeerSet::new(id),
            copies: Copies::default(),
            lost: Copies::default(),
            ppm: rng.i64(-ppm_max..=ppm_max),
            base: Duration::from_millis(rng.u64(..100_000)),
            paused_until: Duration::ZERO,
            slow_until: Duration::ZERO,
            syncing: false,
            fetching: false,
            applying: false,
            storing: false,
            installing: false,
            retrying: false,
            armed: false,
            wake: None,
            cursor: Cursor::beginning(),
            observer: Observer::new(),
            subscription: None,
            calls: BTreeSet::new(),
            peers: peers.to_vec(),
            voters: [peers.to_vec(), Vec::new()],
            last_status: LastStatus::default(),
            delivered: VecDeque::new(),
            led: 0,
            lies: None,
            is_founded: false,
            wiped: false,
            corrupted: false,
            lacks_database: false,
            gone: false,
            effects: 0,
            failed_starts: 0,
        }
    }

    /// Resets the transport to the configured peers.
    pub(super) fn connect(&mut self, may_members_lie: bool) {
        self.reach = PeerSet::new(self.id).among_liars(may_members_lie);
        self.peers = self.others(&self.founders);
    }

    /// Replaces the transport's peers with `members`.
    pub(super) fn reaches(&mut self, members: &[Member]) {
        let nodes: Vec<_> = members.iter().map(|member| member.node).collect();
        self.peers = self.others(&nodes);
    }

    fn others(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| *node != self.id).collect()
    }

    /// Converts simulation time to this machine's clock.
    pub(super) fn local(&self, now: Duration) -> Duration {
        self.base + scale(now, 1_000_000 + self.ppm, 1_000_000)
    }

    /// Moves the clock forward.
    pub(super) fn jump(&mut self, forward: Duration) {
        self.base += forward;
    }

    /// Converts a reading of this machine's clock to simulation time, rounding up.
    pub(super) fn when(&self, local: Duration) -> Duration {
        let passed = local.saturating_sub(self.base);
        scale(passed, 1_000_000, 1_000_000 + self.ppm) + Duration::from_micros(1)
    }

    /// Returns whether the node may be unable to serve because of its stored data.
    pub(super) const fn is_damaged(&self) -> bool {
        self.corrupted || self.lacks_database
    }

    pub(super) fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Returns whether the node is up and not paused.
    pub(super) fn runs(&self, now: Duration) -> bool {
        self.is_up() && self.paused_until <= now
    }

    /// Returns whether the entry is durable on this machine, or was before its disk was lost.
    pub(super) fn has(&self, index: Index, tag: Tag) -> bool {
        let copies = self.node.as_ref().map_or(&self.copies, |node| &node.copies);
        copies.has(index, tag) || self.lost.has(index, tag)
    }

    /// Returns whether the disk holds no entries.
    pub(super) fn copies_nothing(&self) -> bool {
        self.node.as_ref().map_or(&self.copies, |node| &node.copies).is_empty()
    }

    /// Installs an empty disk, as on a new machine with the same name.
    pub(super) fn replace_disk(&mut self, rng: &mut fastrand::Rng) {
        assert!(self.node.is_none(), "the node must be stopped before its disk is replaced");
        self.disk = SimDisk::new(rng.u64(..));
        self.store = rng.u128(..).to_le_bytes();
        self.copies = Copies::default();
        (self.armed, self.corrupted) = (false, false);
        self.last_status = LastStatus::default();
        self.led = 0;
        // The subscriber on a new machine starts at the beginning of the log.
        self.cursor = Cursor::beginning();
        self.observer = Observer::new();
    }
}

fn scale(duration: Duration, times: i64, of: i64) -> Duration {
    let nanos = duration.as_nanos() as i128 * i128::from(times) / i128::from(of);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}
