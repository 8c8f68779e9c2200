//! Simulates whole nodes with several groups, between which namespaces move.
//!
//! ```text
//!   writers, readers, watchers, movers      the real Session, Kv and Moves, as tasks
//!                  |
//!                Link                       loses and repeats frames, picks any node
//!                  |
//!   nodes: the real host in lockstep        Raft or validators in each group, one shared log
//!                  |
//!               History                     each batch, as the first node applied it
//!                  |
//!               Oracle                      each namespace in a machine that never moves
//! ```
//!
//! A run has a tokio runtime of its own, with one thread and paused time.

mod cluster;
mod history;
mod link;
mod machines;
mod network;
mod node;
mod oracle;
mod recorded;
mod report;
mod tasks;
mod world;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use cluster::Cluster;
pub use report::MovesReport;
use world::{Shared, World, lock};

use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::violation::{Checked, Violation, violation};

/// How long the faults last.
const FAULTY_TIME: Duration = Duration::from_secs(3);

/// How long a cluster without faults may take to start, to finish its calls, or to converge.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);

/// The mean time between two crashes of movers, in steps.
const STEPS_PER_MOVER_CRASH: u32 = 40;

const MOVERS: usize = 2;

/// Runs one seed, and passes a description of each batch and fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_moves(seed: u64, trace: &mut dyn FnMut(&str)) -> Result<MovesReport, Violation> {
    run_groups(seed, trace).map(|(report, _)| report)
}

/// Like [`run_moves`], but also counts what has happened to the nodes and their groups.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_groups(
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<(MovesReport, Coverage), Violation> {
    in_paused_time(async {
        let world = World::new(seed);
        let cluster = Cluster::new(&world);
        let mut run = Run { world, cluster, tasks: JoinSet::new(), trace };
        let outcome = run.all_phases().await;
        run.tasks.shutdown().await;
        // A running node and the world refer to each other.
        let stopped = run.cluster.stop_all().await;
        outcome.and(stopped)?;
        let world = lock(&run.world);
        Ok((world.report.clone(), world.cases.clone()))
    })
}

struct Run<'a> {
    world: Shared,
    cluster: Cluster,
    /// The clients and movers.
    tasks: JoinSet<Checked>,
    trace: &'a mut dyn FnMut(&str),
}

impl Run<'_> {
    async fn all_phases(&mut self) -> Checked {
        let world = Arc::clone(&self.world);
        self.cluster.start_all().await?;
        self.until("the nodes never became ready", |run| run.cluster.is_ready()).await?;
        // In the other runs, groups reach the newest protocol version under faults.
        if lock(&world).rng.u32(..4) > 0 {
            self.tasks.spawn(tasks::upgrader(Arc::clone(&world)));
            self.until("the groups never answered", |run| run.tasks.is_empty()).await?;
        }

        tasks::spawn_clients(&world, &mut self.tasks);
        let mut movers = [(); MOVERS].map(|()| self.tasks.spawn(tasks::mover(Arc::clone(&world))));
        let end = Instant::now() + FAULTY_TIME;
        while Instant::now() < end {
            self.step().await?;
            self.cluster.draw_fault().await?;
            let mut locked = lock(&world);
            if locked.rng.u32(..STEPS_PER_MOVER_CRASH) == 0 {
                locked.report.mover_crashes += 1;
                locked.log(format_args!("a mover crashes"));
                let mover = &mut movers[locked.rng.usize(..MOVERS)];
                mover.abort();
                *mover = self.tasks.spawn(tasks::mover(Arc::clone(&world)));
            }
        }

        movers.iter().for_each(tokio::task::AbortHandle::abort);
        self.cluster.heal().await?;
        // A late frame of a mover could begin a move after the operator has cancelled all.
        tokio::time::sleep(link::FRAME_LIFETIME).await;
        self.tasks.spawn(tasks::operator(Arc::clone(&world)));
        self.until("some clients never finished", |run| run.tasks.is_empty()).await?;
        let decided = lock(&world).history.last_indexes();
        self.until("some nodes never caught up", |run| run.cluster.has_applied(&decided)).await
    }

    /// Steps until `is_done`, or reports `failure` if that takes too long.
    async fn until(&mut self, failure: &str, is_done: impl Fn(&Self) -> bool) -> Checked {
        let end = Instant::now() + QUIET_TIME_MAX;
        while !is_done(self) {
            if Instant::now() >= end {
                return violation(format!("{failure} without faults: {}", self.cluster));
            }
            self.step().await?;
        }
        Ok(())
    }

    /// Lets some time pass, and collects the violations that anything has found meanwhile.
    async fn step(&mut self) -> Checked {
        world::pause(&self.world, 1..20).await;
        let nodes = self.cluster.check().await;
        let (lines, batches) = lock(&self.world).take_output();
        lines.iter().for_each(|line| (self.trace)(line));
        batches.and(nodes)?;
        while let Some(ended) = self.tasks.try_join_next() {
            match ended {
                Ok(checked) => checked?,
                Err(error) if error.is_cancelled() => {}
                Err(error) => return violation(error.to_string()),
            }
        }
        Ok(())
    }
}
