//! Tests your [`Replicated`](quorate_shard::state::Replicated) type under crashes, power loss,
//! partitions, snapshots and membership changes, in one ordinary `#[test]`.
//!
//! ```no_run
//! # use std::collections::BTreeMap;
//! # use quorate_shard::state::{Context, Replicated};
//! # use serde::{Deserialize, Serialize};
//! use quorate_sim::Simulation;
//!
//! #[derive(Debug, Default, Serialize, Deserialize)]
//! struct Bank {
//!     balances: BTreeMap<u8, i64>,
//! }
//!
//! #[derive(Debug, Serialize, Deserialize)]
//! struct Transfer {
//!     from: u8,
//!     to: u8,
//!     amount: i64,
//! }
//!
//! impl Replicated for Bank {
//!     const NAME: &str = "bank";
//!     type Command = Transfer;
//!     type Reply = ();
//!
//!     fn apply(&mut self, transfer: Transfer, _: &Context) {
//!         *self.balances.entry(transfer.from).or_default() -= transfer.amount;
//!         *self.balances.entry(transfer.to).or_default() += transfer.amount;
//!     }
//! }
//!
//! Simulation::<Bank>::new(|random, _bank| Transfer {
//!     from: random.u8(..4),
//!     to: random.u8(..4),
//!     amount: random.i64(1..100),
//! })
//! .invariant("money is conserved", |bank| bank.balances.values().sum::<i64>() == 0)
//! .run();
//! ```
//!
//! A [`Simulation`] runs quorate's real consensus, log, checkpoints and sessions on one thread,
//! with a virtual clock, disks and network. One seed determines a whole run. A [`Failure`] names
//! the seed, the first command at fault, and the likely cause:
//!
//! - iteration of a `HashMap`, or the wall clock, even if no reply shows it;
//! - a field that serde skips, or a value that cannot be decoded;
//! - a panic, or a broken invariant.
//!
//! Add the crate to `[dev-dependencies]` with `default-features = false`. The default feature `cli`
//! builds the programs with which quorate tests itself. The items that they use are hidden from
//! this documentation, and may change in any release.

mod blocking_machine;
mod call_keys;
mod checker;
mod client;
mod cluster;
mod copies;
mod counters;
mod coverage;
#[cfg(feature = "cli")]
mod damage;
mod flag;
mod follower;
#[cfg(feature = "cli")]
mod frames;
#[cfg(feature = "cli")]
mod hosts;
mod lies;
#[cfg(feature = "cli")]
mod links;
mod load;
#[cfg(feature = "cli")]
mod lockstep;
#[cfg(feature = "cli")]
mod mistakes;
#[cfg(feature = "cli")]
mod moves;
mod node;
mod oracle;
#[cfg(feature = "cli")]
mod pairs;
mod registers;
#[cfg(feature = "cli")]
mod replacements;
mod scenario;
mod services;
mod short_run;
mod simulation;
#[cfg(feature = "cli")]
mod slow_disks;
mod state_dump;
mod sweep;
mod switching;
mod violation;
#[cfg(feature = "cli")]
mod volumes;
#[cfg(feature = "cli")]
mod whole_nodes;
mod workload;

pub use coverage::Coverage;
/// The source of random numbers for commands, from the crate `fastrand`.
#[doc(no_inline)]
pub use fastrand::Rng;
pub use simulation::{Driver, Failure, Simulation};

// The internal API. `run` simulates one seed on a single node, `run_cluster` on a cluster, and
// `sweep` cuts the power at every disk operation of a small workload.
pub use {
    cluster::{
        Changed, ClusterReport, Control, Group, QuorumSubject, RaftSubject, Scenario, Subject,
        run_cluster, run_cluster_with,
    },
    scenario::{Report, run, run_with},
    sweep::{Sweep, sweep, sweep_validators},
    violation::Violation,
    workload::Workload,
};
// Whole nodes, which need tokio's paused time.
#[cfg(feature = "cli")]
pub use {
    damage::run_damage,
    frames::run_frames,
    links::run_links,
    mistakes::run_mistakes,
    moves::{MovesReport, run_groups, run_moves},
    pairs::run_pairs,
    replacements::run_replacements,
    slow_disks::run_slow_disks,
    volumes::run_volumes,
};
