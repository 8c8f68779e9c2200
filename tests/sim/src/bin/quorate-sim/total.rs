//! Statistics summed over all seeds.

use quorate_sim::{
    Changed, ClusterReport, Coverage, Driver, MovesReport, QuorumSubject, RaftSubject, Report,
    Subject, Violation, run_cluster_with, run_damage, run_frames, run_groups, run_links,
    run_mistakes, run_pairs, run_replacements, run_slow_disks, run_volumes, run_with,
};

use crate::driver_name::DriverName;
use crate::kind::{Kind, Trouble};

/// The sum of the reports of one or more runs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Total {
    Local(Report),
    Cluster(ClusterReport),
    Moves(MovesReport, Coverage),
    WholeNodes(Coverage),
}

impl Total {
    /// Returns an empty total.
    pub(crate) fn new(driver: DriverName, has_whole_nodes: bool) -> Self {
        match driver {
            _ if has_whole_nodes => Self::WholeNodes(Coverage::default()),
            DriverName::Replacements => Self::WholeNodes(Coverage::default()),
            DriverName::Local => Self::Local(Report::default()),
            DriverName::Raft | DriverName::Quorum => Self::Cluster(ClusterReport::default()),
            DriverName::Moves => Self::Moves(MovesReport::default(), Coverage::default()),
        }
    }

    /// Runs one seed and returns its statistics.
    pub(crate) fn of(kind: Kind, seed: u64, trace: bool) -> Result<Self, Violation> {
        let Kind { driver, scenario, workload, trouble } = kind;
        let mut print_line = |line: &str| {
            if trace {
                println!("{line}");
            }
        };
        if let Some(trouble) = trouble {
            let driver = match driver {
                DriverName::Local => Driver::Local,
                DriverName::Raft | DriverName::Moves | DriverName::Replacements => Driver::Raft,
                DriverName::Quorum => Driver::Quorum,
            };
            let run = match trouble {
                Trouble::Mistakes => run_mistakes,
                Trouble::Damage => run_damage,
                Trouble::SlowLinks => run_links,
                Trouble::SlowDisks => run_slow_disks,
                Trouble::SmallVolumes => run_volumes,
                Trouble::Pairs => run_pairs,
                Trouble::LaggingHandlers => run_frames,
            };
            return run(driver, seed, &mut print_line).map(Self::WholeNodes);
        }
        Ok(match driver {
            DriverName::Local => Self::Local(run_with(workload, seed, &mut print_line)?),
            DriverName::Replacements => Self::WholeNodes(run_replacements(seed, &mut print_line)?),
            DriverName::Moves => {
                let (report, cases) = run_groups(seed, &mut print_line)?;
                Self::Moves(report, cases)
            }
            DriverName::Raft | DriverName::Quorum => {
                let print_line: Option<&mut dyn FnMut(&str)> =
                    if trace { Some(&mut print_line) } else { None };
                let quorum = QuorumSubject::new(scenario);
                let subject: &dyn Subject =
                    if driver == DriverName::Raft { &RaftSubject } else { &quorum };
                Self::Cluster(run_cluster_with(subject, workload, seed, print_line)?)
            }
        })
    }

    /// Returns whether another run of the same seed may differ.
    pub(crate) const fn is_random(&self) -> bool {
        matches!(self, Self::Cluster(ClusterReport { is_random: true, .. }))
    }

    pub(crate) fn add(&mut self, other: &Self) {
        match (self, other) {
            (Self::Local(total), Self::Local(other)) => total.add(other),
            (Self::Cluster(total), Self::Cluster(other)) => total.add(other),
            (Self::Moves(total, cases), Self::Moves(other, other_cases)) => {
                total.add(other);
                cases.add(other_cases);
            }
            (Self::WholeNodes(total), Self::WholeNodes(other)) => total.add(other),
            _ => unreachable!("all seeds use the same driver"),
        }
    }

    /// Returns the number of frames, the number of faults, and a summary of all counters.
    pub(crate) fn summary(&self) -> (u64, u64, String) {
        match self {
            Self::Local(total) => {
                let faults = total.power_cuts + total.restarts + total.disk_faults;
                let summary = format!(
                    "{} frames, {} answers, {faults} faults ({} power cuts, {} restarts, {} disk \
                     faults), {} checkpoints, {} disk operations, {} unknown outcomes{}",
                    total.frames,
                    total.answers,
                    total.power_cuts,
                    total.restarts,
                    total.disk_faults,
                    total.checkpoints,
                    total.disk_ops,
                    total.orphans,
                    service(&total.service),
                );
                (total.frames, faults, summary)
            }
            Self::WholeNodes(cases) => {
                let count =
                    |name| cases.cases().find(|case| case.0 == name).map_or(0, |case| case.1);
                (count("writes"), count("power cuts"), cases.to_string())
            }
            Self::Moves(total, cases) => {
                (total.writes, total.faults(), format!("{total}; {cases}"))
            }
            Self::Cluster(total) => {
                let kinds = kinds(&total.changed);
                let summary = format!(
                    "{} frames, {} answers, {} reads, {} calls checked, {} changes watched, {} \
                     faults ({} power cuts, {} lost disks, {} corrupt logs on running nodes), {} \
                     of {} messages lost, {} starts, {} terms, {} membership changes{kinds}, {} \
                     checkpoints, {} snapshots installed, {} forged ones refused, {} subscribers \
                     cut off, {} unknown outcomes, {} s of virtual time, slowest convergence {:.2} \
                     election timeouts; {} pieces of evidence, {} tampered certificates refused, \
                     latest round {}{}",
                    total.frames,
                    total.answers,
                    total.reads,
                    total.judged,
                    total.watched,
                    total.faults,
                    total.power_cuts,
                    total.wipes,
                    total.damage,
                    total.lost,
                    total.messages,
                    total.starts,
                    total.terms,
                    total.changes,
                    total.checkpoints,
                    total.installs,
                    total.forgeries,
                    total.cut_off,
                    total.orphans,
                    total.virtual_ms / 1000,
                    total.converged_permille as f64 / 1000.0,
                    total.evidence,
                    total.refused,
                    total.latest_round,
                    service(&total.service),
                );
                (total.frames, total.faults, summary)
            }
        }
    }
}

/// Formats what happened to the service. Returns an empty string if nothing did.
fn service(coverage: &Coverage) -> String {
    let cases = coverage.to_string();
    if cases.is_empty() { cases } else { format!("; {cases}") }
}

/// Formats the validator changes by kind. Returns an empty string if there were none.
fn kinds(changed: &Changed) -> String {
    if changed.all() == 0 {
        return String::new();
    }
    format!(
        " ({} added, {} removed, {} power changes, {} key rotations, {} scheme changes)",
        changed.added, changed.removed, changed.weighed, changed.rekeyed, changed.schemes
    )
}
