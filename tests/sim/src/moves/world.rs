//! The state that the tasks and nodes of a run share.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{Backend, GroupId, NodeId, SessionId};
use quorate_shard::Shards;
use tokio::time::{Instant, sleep};

use super::history::History;
use super::machines::Layout;
use super::report::MovesReport;
use crate::coverage::Coverage;
use crate::violation::Checked;

/// One of this many seeds runs validators, whose signatures take most of the time of a run.
const SEEDS_PER_VALIDATOR_RUN: u64 = 8;

/// Tasks and state machines must be `Send`, although a run has one thread.
///
/// Never call a node while holding the lock: its state machines take it, too.
pub(super) type Shared = Arc<Mutex<World>>;

pub(super) fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock()
}

/// Waits for a random number of milliseconds.
pub(super) async fn pause(world: &Shared, ms: Range<u64>) {
    let ms = lock(world).rng.u64(ms);
    sleep(Duration::from_millis(ms)).await;
}

/// What a client uses of a running node. Its calls fail once the node has stopped.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) shards: Shards,
}

pub(super) struct World {
    pub(super) rng: fastrand::Rng,
    pub(super) layout: Layout,
    pub(super) has_validators: bool,
    pub(super) history: History,
    pub(super) running: BTreeMap<NodeId, Endpoint>,
    /// A node that gets no packets of these groups, so that its groups lag independently.
    pub(super) stalled: Option<(NodeId, Vec<GroupId>)>,
    /// The number that replaces each random session id.
    pub(super) sessions: HashMap<SessionId, u128>,
    /// Frames reach the nodes at multiples of this many milliseconds. Bursts make larger batches.
    pub(super) burst_ms: u64,
    /// The chance of each fault between a client and a node, in percent.
    fault_percent: u32,
    pub(super) is_healed: bool,
    /// The writers that have not finished.
    pub(super) writers: usize,
    pub(super) report: MovesReport,
    pub(super) cases: Coverage,
    /// The first violation that a state machine has found.
    pub(super) batches: Checked,
    lines: Vec<String>,
    began: Instant,
}

// Omits the nodes, which refer back to the world.
impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").finish_non_exhaustive()
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Shared {
        let mut rng = fastrand::Rng::with_seed(seed);
        let has_validators = seed % SEEDS_PER_VALIDATOR_RUN == SEEDS_PER_VALIDATOR_RUN - 1;
        let groups = rng.u32(2..=4);
        // Validators cannot add groups.
        let home_groups = if has_validators { groups } else { rng.u32(1..=groups) };
        let layout = Layout { groups, home_groups };
        Arc::new(Mutex::new(Self {
            layout,
            has_validators,
            history: History::new(layout),
            running: BTreeMap::new(),
            stalled: None,
            sessions: HashMap::new(),
            burst_ms: 1 << rng.u32(..4),
            fault_percent: rng.u32(1..=8),
            rng,
            is_healed: false,
            writers: 0,
            report: MovesReport::default(),
            cases: Coverage::default(),
            batches: Ok(()),
            lines: Vec::new(),
            began: Instant::now(),
        }))
    }

    /// Returns the virtual time since the run began.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Adds a line to the trace.
    pub(super) fn log(&mut self, line: fmt::Arguments<'_>) {
        self.lines.push(format!("{:>6} ms {line}", self.elapsed().as_millis()));
    }

    /// Returns the new lines of the trace, and the result of checking the batches.
    pub(super) fn take_output(&mut self) -> (Vec<String>, Checked) {
        (std::mem::take(&mut self.lines), self.batches.clone())
    }

    /// Draws whether a fault happens between a client and a node.
    pub(super) fn network_fault(&mut self) -> bool {
        let is_fault = !self.is_healed && self.rng.u32(..100) < self.fault_percent;
        self.report.network_faults += u64::from(is_fault);
        is_fault
    }

    /// Draws a running node, if there is one.
    pub(super) fn any_node(&mut self) -> Option<Endpoint> {
        self.rng.choice(self.running.values()).cloned()
    }

    /// Like [`any_node`](Self::any_node), but prefers the stalled one, whose reads are at risk.
    pub(super) fn node_for_reads(&mut self) -> Option<Endpoint> {
        let stalled = self.stalled.as_ref().and_then(|(id, _)| self.running.get(id)).cloned();
        stalled.filter(|_| self.rng.u32(..4) > 0).or_else(|| self.any_node())
    }

    pub(super) fn any_group(&mut self) -> GroupId {
        GroupId::new(self.rng.u32(..self.layout.groups))
    }
}
