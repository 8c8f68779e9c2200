//! Statistics of a cluster simulation.

use quorate_certificate::ValidatorChange;

use crate::coverage::Coverage;

/// Statistics of one or more cluster runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterReport {
    /// Distinct accepted frames.
    pub frames: u64,
    /// Answers that clients got.
    pub answers: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Calls checked for linearizability.
    pub judged: u64,
    /// Changes that the watcher got.
    pub watched: u64,
    /// What happened to locks, event streams or a replicated type.
    pub service: Coverage,
    /// Injected faults of all kinds, excluding lost messages.
    pub faults: u64,
    /// Power cuts.
    pub power_cuts: u64,
    /// Node starts.
    pub starts: u64,
    /// Messages that were sent.
    pub messages: u64,
    /// Messages that did not arrive.
    pub lost: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Checkpoints stored.
    pub checkpoints: u64,
    /// Snapshots installed.
    pub installs: u64,
    /// Forged snapshots that a lagging node received in full and rejected.
    pub forgeries: u64,
    /// Completed membership changes. For validators, the sum of `changed`.
    pub changes: u64,
    /// Decided changes to the validator set.
    pub changed: Changed,
    /// Whether decided entries can contain randomized signatures, so that runs of the same seed may
    /// differ.
    pub is_random: bool,
    /// Mixed clusters whose protocol version rose after the last old node was upgraded.
    pub upgrades: u64,
    /// Disks that were lost.
    pub wipes: u64,
    /// Corruptions detected by reading the log of a running node.
    pub damage: u64,
    /// Subscribers that were cut off.
    pub cut_off: u64,
    /// Frames whose outcome stayed unknown because their session ended.
    pub orphans: u64,
    /// Pieces of evidence that honest validators found.
    pub evidence: u64,
    /// The highest round in which a height was decided.
    pub latest_round: u64,
    /// Tampered certificates that were rejected.
    pub refused: u64,
    /// The largest number of network and disk effects of any node during the fault phase.
    pub effects: u64,
    /// Virtual time, in milliseconds.
    pub virtual_ms: u64,
    /// Virtual time from healing to convergence, in thousandths of the election timeout.
    pub converged_permille: u64,
    /// A hash of all events, identical for runs of the same seed.
    pub events: u64,
}

impl ClusterReport {
    /// Adds the statistics of another run. Keeps the longer convergence time.
    pub fn add(&mut self, other: &Self) {
        self.frames += other.frames;
        self.answers += other.answers;
        self.reads += other.reads;
        self.judged += other.judged;
        self.watched += other.watched;
        self.service.add(&other.service);
        self.faults += other.faults;
        self.power_cuts += other.power_cuts;
        self.starts += other.starts;
        self.messages += other.messages;
        self.lost += other.lost;
        self.terms += other.terms;
        self.checkpoints += other.checkpoints;
        self.installs += other.installs;
        self.forgeries += other.forgeries;
        self.changes += other.changes;
        self.changed.sum(&other.changed);
        self.is_random |= other.is_random;
        self.upgrades += other.upgrades;
        self.wipes += other.wipes;
        self.damage += other.damage;
        self.cut_off += other.cut_off;
        self.orphans += other.orphans;
        self.evidence += other.evidence;
        self.latest_round = self.latest_round.max(other.latest_round);
        self.refused += other.refused;
        self.effects = self.effects.max(other.effects);
        self.virtual_ms += other.virtual_ms;
        self.converged_permille = self.converged_permille.max(other.converged_permille);
        self.events ^= other.events;
    }
}

/// Changes to the validator set, counted by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changed {
    /// Nodes that became validators.
    pub added: u64,
    /// Validators that were removed.
    pub removed: u64,
    /// Changes of voting power.
    pub weighed: u64,
    /// Key rotations.
    pub rekeyed: u64,
    /// Changes of the signature scheme.
    pub schemes: u64,
}

impl Changed {
    pub(super) fn add(&mut self, change: &ValidatorChange) {
        let count = match change {
            ValidatorChange::Add { .. } => &mut self.added,
            ValidatorChange::Remove { .. } => &mut self.removed,
            ValidatorChange::Power { .. } => &mut self.weighed,
            ValidatorChange::RotateKey(_) => &mut self.rekeyed,
            ValidatorChange::Scheme { .. } => &mut self.schemes,
            _ => unreachable!("operators propose no other kind of change"),
        };
        *count += 1;
    }

    fn sum(&mut self, other: &Self) {
        self.added += other.added;
        self.removed += other.removed;
        self.weighed += other.weighed;
        self.rekeyed += other.rekeyed;
        self.schemes += other.schemes;
    }

    /// Returns the total number of changes.
    pub const fn all(&self) -> u64 {
        self.added + self.removed + self.weighed + self.rekeyed + self.schemes
    }
}
