//! What happened in runs with moves.

use std::fmt;

/// The counters of one or more [runs](crate::run_moves).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MovesReport {
    /// Operations that were applied.
    pub writes: u64,
    /// Reads that were checked.
    pub reads: u64,
    /// Changes that watchers received.
    pub watched: u64,
    /// Moves that took effect.
    pub moves: u64,
    /// Moves that ended in their source.
    pub cancelled: u64,
    /// Frames that were rejected, because their namespace was elsewhere.
    pub redirected: u64,
    /// Partitions, and frames and answers that were lost or repeated on their way to a node.
    pub network_faults: u64,
    /// Crashes of nodes.
    pub node_crashes: u64,
    /// Crashes of movers.
    pub mover_crashes: u64,
}

impl MovesReport {
    /// Adds the counters of another run.
    pub const fn add(&mut self, other: &Self) {
        self.writes += other.writes;
        self.reads += other.reads;
        self.watched += other.watched;
        self.moves += other.moves;
        self.cancelled += other.cancelled;
        self.redirected += other.redirected;
        self.network_faults += other.network_faults;
        self.node_crashes += other.node_crashes;
        self.mover_crashes += other.mover_crashes;
    }

    /// Returns the number of all faults.
    pub const fn faults(&self) -> u64 {
        self.network_faults + self.node_crashes + self.mover_crashes
    }
}

impl fmt::Display for MovesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { writes, reads, watched, moves, cancelled, redirected, .. } = self;
        let Self { network_faults, node_crashes, mover_crashes, .. } = self;
        write!(
            f,
            "{writes} writes, {reads} reads, {watched} changes watched, {moves} moves, {cancelled} \
             cancelled moves, {redirected} redirected frames, {network_faults} network faults, \
             {node_crashes} crashes of nodes, {mover_crashes} crashes of movers"
        )
    }
}
