//! State that the node's event loop publishes to other threads. A *round* is one pass of that loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_host_core::{HostCore, LAG_MAX};
use quorate_replicator::{GroupMetrics, GroupStatus, Health, Metrics, NodeId, Role};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::calls::listeners::Listeners;
use crate::disk::damage::checkpoint_query::CheckpointQuery;
use crate::fitness::{LogSpeed, Shortage, Verdict};
use crate::threads::command::Command;
use crate::threads::inbox::Inbox;
use crate::threads::shutdown_error::ShutdownError;
use crate::threads::waiters::Waiters;

/// The duration from which a round or a job makes the node unhealthy.
pub(crate) const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// State shared between the rounds and the node's handle.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) inbox: Arc<Inbox<Command>>,
    pub(crate) listeners: Listeners,
    pub(crate) closing: watch::Sender<bool>,
    /// The outcome of the shutdown, set once everything has stopped.
    pub(crate) closed: watch::Sender<Option<Result<(), ShutdownError>>>,
    /// The number of backups that still have to read log.
    pub(crate) log_holds: AtomicUsize,
    /// Whether the disk space policy needs the number of pages of each new checkpoint.
    pub(crate) counts_pages: AtomicBool,
    status_cache: Mutex<StatusCache>,
    checkpoint_query: Mutex<CheckpointQuery>,
}

/// The status of each core after its last turn.
#[derive(Debug)]
pub(crate) struct StatusCache {
    groups: Vec<GroupStatus>,
    home_groups: u32,
    /// The groups that cannot decide yet, or that give a reason why they do not serve.
    waiting: BTreeSet<usize>,
    /// The newest protocol version of any group.
    pub(crate) protocol: Option<u8>,
    /// When each running job began, by group.
    pub(crate) jobs: BTreeMap<usize, Instant>,
    /// Groups that have stopped, and why.
    stopped: BTreeMap<usize, String>,
    /// The first fault of the host, which stops all groups.
    pub(crate) fault: Option<String>,
    /// Why a group without data has not created a new cluster, and waits to be added to one.
    pub(crate) founding_refusal: Option<String>,
    pub(crate) closing: bool,
    /// The lack of disk space, on this node or its peers, that delays or blocks ordinary writes.
    writes: Shortage,
    is_out_of_space: bool,
    /// Whether the log is full only because it cannot open a file.
    pub(crate) lacks_descriptors: bool,
    /// The groups that have a corrupt checkpoint, and so cannot send a snapshot.
    pub(crate) damaged: BTreeSet<usize>,
    /// Those of them whose log is the only stored copy of the state. Nothing may trim it.
    pub(crate) needs_log: BTreeSet<usize>,
    /// Why clients should use another node, if the disk is the reason.
    stall: Option<String>,
    /// A task that runs until the node is closed, unless its runtime ends before.
    runtime_probe: Option<JoinHandle<()>>,
    pub(crate) metrics: Metrics,
}

impl Shared {
    pub(crate) fn new(
        inbox: Arc<Inbox<Command>>,
        groups: Vec<GroupStatus>,
        home_groups: u32,
    ) -> Self {
        let waiting = (0..groups.len()).collect();
        let protocol = groups.iter().filter_map(|group| group.protocol).max();
        let mut metrics = Metrics::default();
        metrics.groups = vec![GroupMetrics::default(); groups.len()];
        let status_cache = StatusCache {
            groups,
            home_groups,
            waiting,
            protocol,
            jobs: BTreeMap::new(),
            stopped: BTreeMap::new(),
            fault: None,
            founding_refusal: None,
            closing: false,
            writes: Shortage::None,
            is_out_of_space: false,
            lacks_descriptors: false,
            damaged: BTreeSet::new(),
            needs_log: BTreeSet::new(),
            stall: None,
            runtime_probe: None,
            metrics,
        };
        Self {
            inbox,
            listeners: Listeners::default(),
            closing: watch::Sender::new(false),
            closed: watch::Sender::new(None),
            log_holds: AtomicUsize::new(0),
            counts_pages: AtomicBool::new(false),
            status_cache: Mutex::new(status_cache),
            checkpoint_query: Mutex::default(),
        }
    }

    /// Makes the health report the end of `runtime`, which also ends the tasks of the transport.
    pub(crate) fn watch_runtime(&self, runtime: &Handle) {
        let mut closed = self.closed.subscribe();
        let probe = runtime.spawn(async move { drop(closed.wait_for(Option::is_some).await) });
        self.status_cache().runtime_probe = Some(probe);
    }

    pub(crate) fn checkpoint_query(&self) -> MutexGuard<'_, CheckpointQuery> {
        self.checkpoint_query.lock()
    }

    pub(crate) fn status_cache(&self) -> MutexGuard<'_, StatusCache> {
        self.status_cache.lock()
    }
}

impl StatusCache {
    /// Records the status of a group after a turn.
    pub(crate) fn publish(&mut self, group: usize, core: &HostCore<Waiters>) {
        core.update_status(&mut self.groups[group]);
        self.protocol = self.protocol.max(self.groups[group].protocol);
        if !core.is_ready() || self.groups[group].reason.is_some() {
            self.waiting.insert(group);
        } else {
            self.waiting.remove(&group);
        }
        if let Some(cause) = core.faulted() {
            // A stopped group no longer learns of elections.
            self.groups[group].leader = None;
            self.stopped.entry(group).or_insert_with(|| cause.into());
        }
    }

    pub(crate) fn groups(&self) -> Vec<GroupStatus> {
        self.groups.clone()
    }

    pub(crate) fn group(&self, group: usize) -> Option<GroupStatus> {
        self.groups.get(group).cloned()
    }

    /// Returns the status of the group whose members the others follow.
    pub(crate) fn first_group(&self) -> &GroupStatus {
        &self.groups[0]
    }

    /// Returns whether a group waits for a snapshot in place of its state.
    pub(crate) fn lacks_state(&self) -> bool {
        self.waiting
            .iter()
            .map(|it| &self.groups[*it])
            .any(|it| it.applied == 0 && it.log_first > 1)
    }

    /// Returns whether this node has the state of a group, and takes part in its decisions.
    pub(crate) fn serves(&self, group: usize) -> bool {
        let has_failed = self.is_full() || self.closing || self.stopped.contains_key(&group);
        group < self.groups.len() && !has_failed && !self.waiting.contains(&group)
    }

    /// Returns whether a lack of disk space makes the node delay or refuse ordinary writes.
    pub(crate) fn is_full(&self) -> bool {
        self.writes != Shortage::None
    }

    /// Returns whether writes should wait for disk space instead of being refused. They wait if the
    /// shortage is expected to end by itself (`Passing`), and the node is not closing.
    pub(crate) fn awaits_space(&self) -> bool {
        self.writes == Shortage::Passing && !self.closing
    }

    /// Returns the peers that are known to lack many decided batches of a group.
    pub(crate) fn lagging(&self) -> BTreeSet<NodeId> {
        let peers = self.groups.iter().flat_map(|group| {
            // `matched` is the last index that the peer is known to have.
            let lags = |matched: u64| group.committed.saturating_sub(matched) > LAG_MAX;
            group.peers.iter().filter(move |peer| peer.matched.is_some_and(lags))
        });
        peers.map(|peer| peer.node).collect()
    }

    /// Returns the indexes of the groups that have stopped after a failure.
    pub(crate) fn stopped_groups(&self) -> Vec<usize> {
        self.stopped.keys().copied().collect()
    }

    /// Publishes the latest verdict on the disk: the shortage of space, and the messages for a slow
    /// or stalled disk. A log write that takes longer than `stall_timeout` counts as slow.
    pub(crate) fn set_verdict(&mut self, verdict: &Verdict, stall_timeout: Duration) {
        (self.writes, self.is_out_of_space) = (verdict.writes, verdict.is_out_of_space);
        self.metrics.full_voter = verdict.full_voter;
        // The end of the message, which compares this node with the other voters, if there are any.
        let others = match verdict.log {
            _ if self.first_group().members.len() <= 1 => "",
            LogSpeed::Outpaced => ", and a quorum of other voters is much faster",
            _ => ", and no quorum of other voters is much faster",
        };
        self.metrics.slow_disk = (verdict.log != LogSpeed::Usual)
            .then(|| format!("writing the log takes longer than {stall_timeout:?}{others}"));
        // `stall` tells clients to use another node. A log that is only `Slow` does not count,
        // because no quorum of other voters is much faster.
        let stall = self.metrics.slow_disk.as_ref().filter(|_| verdict.log != LogSpeed::Slow);
        let install = verdict.install_hangs.then_some("the install of a snapshot does not end");
        let stall = stall.map(String::as_str).or(install);
        self.stall = stall.map(|it| format!("the disk is stalled: {it}; check the disk"));
    }

    /// Returns the node's health, which is the worst of all groups.
    pub(crate) fn health(&self) -> Health {
        // A stopped group does not affect the others.
        let all_stopped =
            || self.stopped.values().next().filter(|_| self.stopped.len() == self.groups.len());
        if let Some(cause) = self.fault.as_ref().or_else(all_stopped) {
            return Health::Faulted { cause: cause.clone() };
        }
        if self.closing {
            return Health::Closed;
        }
        let needs_peers = |it: &GroupStatus| it.members.len() != 1 || it.role == Role::Learner;
        if self.runtime_probe.as_ref().is_some_and(JoinHandle::is_finished)
            && self.groups.iter().any(needs_peers)
        {
            let reason = "the tokio runtime in which the node was opened has shut down, and with \
                          it the node's connections; open the node in a runtime that outlives it";
            return Health::Waiting { reason: reason.into() };
        }
        // Check for a stalled disk before a full one, because clients keep reading from a node that
        // only reports a full disk.
        if let Some(reason) = self.stall.clone() {
            return Health::Waiting { reason };
        }
        if self.lacks_descriptors {
            let reason = "the log cannot begin its next file, because too many files are open; \
                          close some, or raise the limit on open files";
            return Health::Waiting { reason: reason.into() };
        }
        if self.is_out_of_space {
            return Health::StorageFull;
        }
        if let Some((group, cause)) = self.stopped.first_key_value() {
            let reason = format!(
                "g{group} has stopped on this node while other groups continue; restart the node: \
                 {cause}"
            );
            return Health::Waiting { reason };
        }
        if let Some((group, _)) = self.jobs.iter().find(|(_, at)| at.elapsed() > BLOCKED_AFTER) {
            let reason = format!(
                "a call of the state machine blocks g{group}, and has taken more than \
                 {BLOCKED_AFTER:?}"
            );
            return Health::Waiting { reason };
        }
        // During the rolling restart that adds a group, that group waits for the other nodes.
        let is_active =
            |group: &&GroupStatus| group.group.number() < self.home_groups || group.has_joined();
        // A group that was ready may since have lost its leader, or removed this node.
        match self.waiting.iter().map(|group| &self.groups[*group]).find(is_active) {
            None => Health::Ready,
            Some(group) => {
                let not_yet = match group.role {
                    Role::Learner => "this node does not vote, and has not caught up yet",
                    _ => "the log is being replayed, or there is no proposer yet",
                };
                let refusal = self.founding_refusal.as_ref().filter(|_| group.members.is_empty());
                let reason = refusal.or(group.reason.as_ref()).map_or(not_yet, String::as_str);
                Health::Waiting { reason: reason.into() }
            }
        }
    }
}
