//! The drivers under which the type of an application can run.

use crate::cluster::{SmallQuorum, SmallRaft, Subject, run_load};
use crate::coverage::Coverage;
use crate::load::Load;
use crate::scenario::{Plan, run_plan};
use crate::violation::Checked;

/// The consensus driver of a [`Simulation`](crate::Simulation).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Driver {
    /// One node, with crashes, power loss, and failing or full disks.
    Local,
    /// Three nodes, with crashes, power loss, partitions, snapshots and membership changes.
    #[default]
    Raft,
    /// Three or four honest validators, with the same faults as [`Raft`](Self::Raft).
    Quorum,
}

impl Driver {
    /// Runs one seed, and returns what has happened in it.
    pub(super) fn run(self, load: Load, seed: u64) -> Checked<Coverage> {
        let subject: &dyn Subject = match self {
            Self::Local => {
                let report = run_plan(seed, Plan::WITH_FAULTS, load, &mut |_| {})?;
                let faults = report.power_cuts + report.restarts + report.disk_faults;
                return Ok(report
                    .service
                    .with([("faults", faults), ("checkpoints", report.checkpoints)]));
            }
            Self::Raft => &SmallRaft,
            Self::Quorum => &SmallQuorum,
        };
        let report = run_load(subject, load, seed, None)?;
        Ok(report.service.with([
            ("faults", report.faults),
            ("checkpoints", report.checkpoints),
            ("snapshots", report.installs),
            ("membership changes", report.changes),
            ("reads", report.reads),
        ]))
    }
}
