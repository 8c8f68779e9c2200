//! The host core: the protocol-independent part of replication, without threads, clocks or files.
//!
//! ```text
//!   requests, messages, durable, fetched, ...        Effects
//!        |                                              ^
//!        v                                              |
//!   HostCore::turn:  step* -> settle -> pull batches -> deliver -> apply -> answer
//! ```
//!
//! A shell calls the input methods as events occur, then calls [`turn`](HostCore::turn) and
//! executes the effects. It must run the next turn no later than [`wake_at`](HostCore::wake_at).
//!
//! 1. A frame is reported as accepted only after it is applied. A batch is applied only after the
//!    write that the engine named is durable.
//! 2. Batches are applied in index order, without gaps.
//! 3. After a fault, the core writes, sends, applies and accepts nothing, and fails all pending
//!    calls.

mod apply;
mod inheritance;
mod reclaim;
mod remote;
mod reports;
mod requests;
mod shutdown;
mod turn;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{
    BatchEncoder, Checkpointed, Delivery, Engine, EngineDriver, EngineStatus, Input, Inspector,
    Now, Opening, Outgoing, Output, TimerId,
};
use quorate_replicator::{AdminError, GroupStatus, LogTime, NodeId, OpenError, Position};
use quorate_storage::{Entry, Index, Seq};

use crate::admin::AdminRequests;
use crate::compaction::{Compaction, Piece};
use crate::config::CoreConfig;
use crate::forwarding::{self, Incoming};
use crate::local_metadata::LocalMetadata;
use crate::log_clock::LogClock;
use crate::peer_set::MemberList;
use crate::pool::Pool;
use crate::proved::ProofCache;
use crate::reads::Reads;
use crate::responders::Responders;
use crate::start::{Start, StoredCheckpoint};
use crate::state::GroupState;
use crate::subscriptions::Subscriptions;

pub use inheritance::{HandOver, HandOverError, Inheritance};

/// Maximum number of frames applied in one turn, before the shell handles messages again.
const APPLY_FRAMES_PER_TURN: usize = 8192;

/// The ticket of admin requests that the core issues itself. Their replies are ignored.
const INTERNAL_TICKET: u64 = 0;

/// How often the core refreshes the status of a busy engine.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// How long frames may stay unplaced before the core notifies the engine.
const WAITING_AFTER: Duration = Duration::from_millis(100);

/// How long a copy of another node's frame may stay undecided before the core notifies the engine.
/// This gives the proposer time to get the frame decided.
const COPIES_WAIT_AFTER: Duration = Duration::from_secs(1);

/// How long a node with a full disk stays leader when it is elected again. The time doubles with
/// each election, up to `LEADS_FULL_MAX`.
const LEADS_FULL_MIN: Duration = Duration::from_secs(1);
const LEADS_FULL_MAX: Duration = Duration::from_secs(5 * 60);

/// The epoch of a group that was never switched or restored.
const FIRST_EPOCH: u32 = 1;

/// Returns `log_time` minus `by`, saturating at zero.
fn before(log_time: LogTime, by: Duration) -> LogTime {
    let by = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    LogTime::from_ms(log_time.as_ms().saturating_sub(by))
}

/// The replica of one group on one node.
#[derive(Debug)]
pub struct HostCore<C: Responders> {
    config: CoreConfig,
    driver: &'static str,
    engine: Box<dyn Engine>,
    out: Output,
    state: GroupState,
    pool: Pool<C>,
    /// The outgoing and incoming streams of forwarded frames.
    forwarding: forwarding::Outgoing,
    forwarded: Incoming,
    admin_requests: AdminRequests<C>,
    reads: Reads<C>,
    subscriptions: Subscriptions,
    compaction: Compaction,
    proved: ProofCache,
    clock: LogClock,
    /// How far the timestamp of a decided batch may run ahead of correct clocks.
    clock_uncertainty: Duration,
    /// Whether the engine receives clock readings.
    reports_clock: bool,
    encoder: BatchEncoder,
    /// Every write up to here is on stable storage.
    durable: Seq,
    /// The last flushed write that the engine issued when it opened. Until that write is durable,
    /// the log may lack a decided entry or hold a losing candidate in its place.
    restored: Seq,
    sends: VecDeque<Outgoing>,
    deliveries: VecDeque<Delivery>,
    /// The mark that was delivered with the last applied index.
    mark: Bytes,
    /// The snapshot that is being installed. Deliveries pause meanwhile.
    installing: Option<(Index, Bytes)>,
    /// The index of a snapshot that was reported to the engine as staged since the last turn.
    staged: Option<Index>,
    /// The index of a snapshot that the log was reset to, but that is not installed yet. The group
    /// cannot be reopened without this snapshot.
    reset_to: Option<Index>,
    timers: BTreeMap<TimerId, Now>,
    /// Engine inputs queued since the last turn. The core steps the engine only during a turn,
    /// where panics are caught.
    inputs: VecDeque<Input>,
    /// Candidates whose predecessors are not all applied.
    checks: Vec<(u64, Entry)>,
    /// The first index of the log.
    log_first: Index,
    /// Trim writes that are not yet durable, each with its index. A restart may still find the
    /// trimmed entries.
    trims: VecDeque<(Seq, Index)>,
    /// Since when frames have been waiting unplaced.
    waiting_since: Option<Now>,
    /// The proposer at the end of the last turn.
    proposer: Option<NodeId>,
    /// The cached engine status, when it was read, and whether it may be stale.
    engine_status: EngineStatus,
    status_read_at: Now,
    status_is_stale: bool,
    members: MemberList,
    ready: bool,
    storage_full: bool,
    /// Until when this node stays leader despite a full disk, and how long it will stay next time.
    leads_until: Now,
    leads_for: Duration,
    stopped: Option<Stopped>,
    /// Nodes whose replica of this group has stopped, although their process is still running.
    stopped_at: BTreeSet<NodeId>,
    counters: Counters,
}

#[derive(Debug, Default)]
struct Counters {
    accepted: u64,
    rejected: u64,
    timeouts: u64,
}

/// Why a core has stopped.
#[derive(Clone, Debug)]
enum Stopped {
    Closed,
    Faulted(String),
}

impl Stopped {
    fn as_admin_error(&self) -> AdminError {
        match self {
            Self::Closed => AdminError::Closed,
            Self::Faulted(cause) => AdminError::Faulted { cause: cause.clone() },
        }
    }
}

impl<C: Responders> HostCore<C> {
    /// Opens a group on stored data. The first turn delivers the batches decided after the
    /// checkpoint.
    ///
    /// # Errors
    ///
    /// The state machine or the engine cannot start from the stored data.
    pub fn open<D: EngineDriver>(
        config: CoreConfig,
        driver: &D,
        driver_config: &D::Config,
        start: Start<'_>,
        now: Now,
    ) -> Result<Self, OpenError> {
        let Start { members, incarnation, seed, machine, checkpoint, log } = start;
        let mut state = GroupState::new(config.group, FIRST_EPOCH, machine, config.sessions);
        let (mut known, mut pieces) = (None, Vec::new());
        if let Some(stored) = checkpoint {
            let StoredCheckpoint { index, mark, state: history, words, own, machine, host } =
                stored;
            let own = LocalMetadata::decode(&own)?;
            state.restore(index, history, (&words, &own.state), config.sessions, machine, host)?;
            pieces = own.log;
            known = Some(Checkpointed { index, mark, state: history });
        }
        let log_first = log.first.max(1);
        if pieces.is_empty() {
            pieces.push(Piece::unknown(log_first, state.log_time()));
        }
        let mark = known.as_ref().map_or_else(Bytes::new, |known| known.mark.clone());
        let mut out = Output::default();
        let opening = Opening {
            group: config.group,
            node: config.node,
            members,
            incarnation,
            seed,
            checkpoint: known,
            log,
        };
        let engine = driver
            .open(driver_config, opening, &mut out)
            .map_err(|problem| OpenError::Driver { driver: D::NAME.into(), problem })?;
        let restored = out.writes.iter().rfind(|write| write.flush).map_or(0, |write| write.seq);
        let mut config = config;
        let drift = engine.log_time_drift_max();
        config.log_time_drift_max = drift.unwrap_or(config.log_time_drift_max);
        let clock_uncertainty =
            if engine.doubts_log_time() { config.log_time_drift_max } else { Now::ZERO };
        let clock = LogClock::new(before(state.log_time(), clock_uncertainty), now);
        // The clock reading must be the engine's first input.
        let inputs = drift.map(|_| Input::Clock(clock.estimate(now))).into_iter().collect();
        let applied = state.applied();
        let engine_status = engine.status();
        Ok(Self {
            driver: D::NAME,
            engine,
            out,
            pool: Pool::new(),
            forwarding: forwarding::Outgoing::new(seed),
            forwarded: Incoming::default(),
            admin_requests: AdminRequests::new(seed),
            reads: Reads::new(),
            subscriptions: Subscriptions::new(config.group),
            compaction: Compaction::new(config.checkpoint, config.retain, applied, pieces, now),
            proved: ProofCache::default(),
            clock,
            clock_uncertainty,
            reports_clock: drift.is_some(),
            encoder: BatchEncoder::default(),
            durable: 0,
            restored,
            sends: VecDeque::new(),
            deliveries: VecDeque::new(),
            mark,
            installing: None,
            staged: None,
            reset_to: None,
            timers: BTreeMap::new(),
            inputs,
            checks: Vec::new(),
            log_first,
            trims: VecDeque::new(),
            waiting_since: None,
            proposer: None,
            engine_status,
            status_read_at: now,
            status_is_stale: false,
            members: MemberList::default(),
            ready: false,
            storage_full: false,
            leads_until: Now::ZERO,
            leads_for: Duration::ZERO,
            stopped: None,
            stopped_at: BTreeSet::new(),
            counters: Counters::default(),
            state,
            config,
        })
    }

    /// Returns the name of the driver.
    pub fn driver(&self) -> &'static str {
        self.driver
    }

    /// Returns whether the group has replayed its log and found a proposer.
    pub const fn is_ready(&self) -> bool {
        self.ready && self.stopped.is_none()
    }

    /// Returns the position that follows every frame of the last applied batch.
    pub fn position(&self) -> Position {
        self.state.position()
    }

    /// Returns the engine's inspector, which checks messages before they reach the core.
    pub fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        self.engine.inspector()
    }

    /// Returns this node's view of the group.
    pub fn status(&self) -> GroupStatus {
        let engine = self.engine_status.clone();
        let mut status = GroupStatus::new(self.config.group, engine.role);
        status.term = engine.term;
        status.leader = self.proposer;
        // The cached engine status may be stale, but every applied index was decided.
        status.committed = engine.decided.max(self.state.applied());
        status.applied = self.state.applied();
        status.log_first = self.log_first;
        status.checkpoint = if self.compaction.stores() { self.compaction.stored() } else { 0 };
        status.log_time = self.state.log_time();
        status.history = self.state.history_hash().history;
        status.members = engine.members;
        status.learners = engine.learners;
        status.peers = engine.peers;
        status.reason = engine.reason;
        status.accepted = self.counters.accepted;
        status.rejected = self.counters.rejected;
        status.timeouts = self.counters.timeouts;
        status.in_flight = self.pool.frames() as u64;
        status.sessions = self.state.sessions() as u64;
        status
    }
}
