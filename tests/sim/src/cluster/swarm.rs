//! Per-seed cluster parameters: size, workload, and the kinds and rates of faults.

use std::time::Duration;

use quorate_storage::LogConfig;
use quorate_transport_memory::LinkFaults;

use crate::node::Settings;
use crate::workload::Workload;

pub(super) const MS: Duration = Duration::from_millis(1);

/// The time in which a healed cluster must converge, in multiples of `Swarm::timeout`.
pub(super) const CONVERGENCE_TIMEOUTS: u32 = 10;

/// The fault phase ends after this many messages.
const MESSAGES_MAX: u64 = 15_000;

/// The fault phase also ends after this many frames. Otherwise a few runs that propose in bulk
/// would take most of the time, and find fewer bugs than many short runs.
const FRAMES_MAX: u64 = 8_000;

/// The frame limit for runs with large frames, chosen to give a similar run time.
const LARGE_FRAMES_MAX: u64 = 200;

/// One in this many seeds uses large frames.
const LARGE_IN: u64 = 64;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A process is killed. Writes that reached the operating system survive.
    Kill,
    /// A node shuts down cleanly and restarts.
    Close,
    /// A node loses power.
    PowerCut,
    /// All nodes lose power at once.
    Blackout,
    /// The power fails during an upcoming disk operation.
    ArmedPowerCut,
    /// An upcoming disk operation fails.
    DiskFault,
    /// A disk is nearly full for a while.
    FullDisk,
    /// A disk becomes slow for a while.
    SlowDisk,
    /// A process is paused for a while.
    Pause,
    /// Messages are lost, duplicated, reordered and delayed for a while.
    Storm,
    /// The network is partitioned for a while.
    Partition,
    /// One node cannot receive, cannot send, or both.
    Isolation,
    /// One link fails in one direction.
    OneWay,
    /// One link fails in both directions.
    Partial,
    /// All links of a node fail, and recover one by one in random order.
    Swizzle,
    /// All nodes restart cleanly, one after the other.
    Rolling,
    /// Two nodes campaign at the same time while the others restart.
    Duel,
    /// A node stays down until the others have trimmed the log it needs. Used to force snapshots.
    Absence,
    /// The disk of a voter is lost.
    Wipe,
    /// A voter's disk is corrupted.
    Corruption,
    /// A clock jumps forward.
    ClockJump,
}

const KINDS: [(Kind, u32); 20] = [
    (Kind::Kill, 8),
    (Kind::Close, 2),
    (Kind::PowerCut, 8),
    (Kind::Blackout, 1),
    (Kind::ArmedPowerCut, 5),
    (Kind::DiskFault, 5),
    (Kind::FullDisk, 2),
    (Kind::SlowDisk, 3),
    (Kind::Pause, 5),
    (Kind::Storm, 5),
    (Kind::Partition, 6),
    (Kind::Isolation, 6),
    (Kind::OneWay, 4),
    (Kind::Partial, 4),
    (Kind::Swizzle, 2),
    (Kind::Rolling, 1),
    (Kind::Duel, 4),
    (Kind::Wipe, 2),
    (Kind::Corruption, 3),
    (Kind::ClockJump, 3),
];

/// The cluster parameters drawn from a seed.
#[derive(Debug)]
pub(super) struct Swarm {
    pub(super) founders: usize,
    /// The number of machines, including the founders.
    pub(super) nodes: usize,
    /// How long nodes wait for progress before they react. For Raft, the election timeout.
    pub(super) timeout: Duration,
    pub(super) settings: Settings,
    pub(super) clients: u8,
    pub(super) list_max: usize,
    /// Whether frames can have any size up to the limit.
    pub(super) large: bool,
    /// Whether some keys are checked for linearizability.
    pub(super) registers: bool,
    /// The mean time between two actions of a client.
    pub(super) think: Duration,
    /// The maximum length of the fault phase. The next two fields also limit it, because many short
    /// runs find more bugs than a few long ones.
    pub(super) fault_phase: Duration,
    pub(super) messages_max: u64,
    pub(super) frames_max: u64,
    pub(super) calm: LinkFaults,
    pub(super) storm: LinkFaults,
    /// Whether requests arrive at most once. If not, a refused frame may still be decided.
    pub(super) keeps_contract: bool,
    pub(super) fault_interval: Duration,
    /// The enabled faults, each repeated according to its weight.
    pub(super) kinds: Vec<Kind>,
    /// The mean time between operator actions, or `None` for no operator.
    pub(super) operator_interval: Option<Duration>,
    /// The maximum sync latency of a healthy disk.
    pub(super) sync_max: Duration,
    /// The maximum clock drift, in parts per million.
    pub(super) clock_ppm: i64,
    /// Whether up to `stays_broken` nodes remain broken after healing.
    pub(super) heals_majority_only: bool,
    pub(super) stays_broken: usize,
    /// Whether all nodes lose power once more at the end of the run.
    pub(super) last_blackout: bool,
}

/// Returns a log configuration whose segments fill quickly but fit the clients' largest batch.
fn log_config(bulk: bool) -> LogConfig {
    let mut config = LogConfig::small();
    config.segment_bytes = if bulk { 1 << 20 } else { 128 << 10 };
    config.fill_bytes = 64 << 10;
    config.pinned_bytes_max = 8 * config.segment_bytes;
    config
}

/// Per-seed Raft settings, except the election timeout, which is `Swarm::timeout`.
#[derive(Clone, Copy, Debug)]
pub(super) struct RaftTuning {
    /// Batches that may be undecided at once.
    pub(super) batches_in_flight: u32,
    /// Bytes of the log that are kept for followers that lag.
    pub(super) catch_up_bytes: u64,
}

impl Swarm {
    /// Draws the parameters of a Raft cluster.
    pub(super) fn draw(rng: &mut fastrand::Rng) -> (Self, RaftTuning) {
        let founders = [1, 2, 3, 3, 3, 3, 4, 5, 5, 7][rng.usize(..10)];
        let operator_interval = (rng.u8(..3) > 0).then(|| MS * rng.u32(300..3000));
        let nodes = if operator_interval.is_some() {
            (founders + rng.usize(1..=3)).min(7)
        } else {
            founders
        };
        let timeout = MS * [300, 500, 1000][rng.usize(..3)];
        // Bulk runs use long lists of small frames to reach a high frame count.
        let bulk = rng.u8(..8) == 0;
        let mut settings = Settings {
            checkpoint_bytes: if bulk {
                [256 << 10, 1 << 40][rng.usize(..2)]
            } else {
                [2 << 10, 16 << 10, 64 << 10, 1 << 40][rng.usize(..4)]
            },
            retain_bytes: [0, 0, 8 << 10, 1 << 40][rng.usize(..4)],
            reclaims: true,
            session_idle_ms: [3_000, 30_000, 600_000][rng.usize(..3)],
            unsettled_max: if bulk { 1 << 12 } else { [6, 1024, 1024][rng.usize(..3)] },
            // Bypass the RNG, so that recorded seeds keep their random sequence.
            reply_bytes_max: if timeout == MS * 500 { 64 } else { 64 << 10 },
            frames_in_flight_max: if bulk { 1 << 16 } else { [64, 1 << 16][rng.usize(..2)] },
            log: log_config(bulk),
            forward: rng.u8(..10) > 0,
            register: |builder| builder,
            workload: Workload::Keys,
            runs_jobs: false,
        };
        // A list that exceeds the session limit is refused whole, so only large sessions use lists.
        let list_max = if bulk {
            512
        } else if settings.unsettled_max > 100 {
            [1, 8, 24][rng.usize(..3)]
        } else {
            1
        };
        // Tighten a low limit to two calls, so that leaders often refuse repeated forwards.
        if settings.frames_in_flight_max < 1 << 16 {
            settings.frames_in_flight_max = (2 * list_max).max(4);
        }
        let mut kinds = Vec::new();
        for (kind, weight) in KINDS {
            if rng.u8(..5) > 1 {
                kinds.extend(std::iter::repeat_n(kind, weight as usize));
            }
        }
        let late = MS * [5, 20, 80][rng.usize(..3)];
        let calm = LinkFaults::none().delay(MS / 10..=MS * [1, 3][rng.usize(..2)]);
        let calm = if rng.bool() { calm.loss(0.01).duplication(0.01, late) } else { calm };
        let storm = LinkFaults::none()
            .delay(MS / 10..=late)
            .loss(f64::from(rng.u8(..=30)) / 100.0)
            .duplication(f64::from(rng.u8(..=50)) / 100.0, late * 4)
            .reordering(f64::from(rng.u8(..=30)) / 100.0, late * 4);
        let heals_majority_only = operator_interval.is_none() && founders > 2 && rng.u8(..3) == 0;
        if heals_majority_only {
            kinds.retain(|kind| !matches!(kind, Kind::Wipe | Kind::Corruption));
        }
        let tuning = RaftTuning {
            batches_in_flight: [1, 4, 16][rng.usize(..3)],
            catch_up_bytes: [0, 4 << 10, 1 << 20][rng.usize(..3)],
        };
        let swarm = Self {
            founders,
            nodes,
            timeout,
            settings,
            clients: 1 + rng.u8(..4),
            list_max,
            large: false,
            registers: !bulk && rng.bool(),
            think: MS * [5, 20, 60][rng.usize(..3)],
            fault_phase: timeout * (8 + rng.u32(..12)),
            messages_max: MESSAGES_MAX,
            frames_max: FRAMES_MAX,
            calm,
            storm,
            keeps_contract: rng.u8(..4) > 0,
            fault_interval: timeout / [1, 2, 4][rng.usize(..3)],
            kinds,
            operator_interval,
            sync_max: MS * [1, 3, 10][rng.usize(..3)],
            clock_ppm: [0, 1_000, 20_000][rng.usize(..3)],
            heals_majority_only,
            stays_broken: (founders - 1) / 2,
            last_blackout: rng.u8(..3) == 0,
        };
        (swarm, tuning)
    }
    /// Enables large frames for some seeds. This bypasses the RNG, so other seeds are unaffected.
    pub(super) fn sized(mut self, seed: u64) -> Self {
        if seed % LARGE_IN != 22 {
            return self;
        }
        (self.large, self.frames_max) = (true, LARGE_FRAMES_MAX);
        // A list can then exceed the in-flight limit between nodes, but not a node's queue limit.
        self.list_max = self.list_max.min(8);
        let Settings { checkpoint_bytes, retain_bytes, log, .. } = &mut self.settings;
        for bytes in [checkpoint_bytes, retain_bytes] {
            *bytes = bytes.saturating_mul(256);
        }
        log.segment_bytes = 8 << 20;
        log.pinned_bytes_max = 8 * log.segment_bytes;
        (log.block_bytes_max, log.queue_bytes_max) = (1 << 20, 4 << 20);
        log.fill_bytes = 1 << 20;
        self
    }
}
