//! Crash sweeps: a power cut at every disk operation, or validator effect, of a small workload.

use quorate_storage::Keep;

use crate::cluster::{QuorumSubject, run_cluster};
use crate::load::Load;
use crate::scenario::{Plan, run_plan};
use crate::violation::Violation;
use crate::workload::Workload;

/// Statistics of a sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sweep {
    /// Disk operations, or validator effects, in the workload.
    pub operations: u64,
    /// Runs, each with one power cut.
    pub runs: u64,
}

/// Reruns a seed's workload with a power cut at each of its disk operations. Each cut is tried four
/// times: keeping no unsynced sectors, all of them, and two random subsets.
///
/// # Errors
///
/// Returns the first violation, with the operation and the sectors that were kept.
pub fn sweep(seed: u64, steps: u32) -> Result<Sweep, Violation> {
    let quiet = Plan { steps, faults: false, cut: None };
    let keys = |seed| Load::built_in(Workload::Keys, seed);
    let operations = run_plan(seed, quiet, keys(seed), &mut |_| {})?.disk_ops;
    let mut runs = 0;
    for operation in 0..operations {
        for (keep, seed) in [
            (Keep::None, seed),
            (Keep::All, seed),
            (Keep::Random, seed),
            (Keep::Random, seed + 1000),
        ] {
            let plan = Plan { cut: Some((operation, keep)), ..quiet };
            run_plan(seed, plan, keys(seed), &mut |_| {}).map_err(|violation| Violation {
                what: format!(
                    "seed {seed}, power cut at operation {operation}, keeping {keep:?}: {violation}"
                ),
            })?;
            runs += 1;
        }
    }
    Ok(Sweep { operations, runs })
}

/// Runs a seed on four validators without faults, then reruns it with a power cut after every
/// `stride`th effect of each validator. An effect is a send, a block write or a completed sync.
///
/// # Errors
///
/// Returns the first violation, with the node and the effect.
pub fn sweep_validators(seed: u64, stride: u64) -> Result<Sweep, Violation> {
    let mut done = Sweep::default();
    for machine_index in 0..4 {
        let operations =
            run_cluster(&QuorumSubject::crashing(machine_index, 0), seed, None)?.effects;
        done.operations = done.operations.max(operations);
        for at in (1..=operations).step_by(stride.max(1) as usize) {
            run_cluster(&QuorumSubject::crashing(machine_index, at), seed, None).map_err(
                |violation| Violation {
                    what: format!(
                        "seed {seed}, power cut after effect {at} of n{}: {violation}",
                        machine_index + 1
                    ),
                },
            )?;
            done.runs += 1;
        }
    }
    Ok(done)
}
