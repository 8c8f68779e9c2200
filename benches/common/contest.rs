//! Runs systems on the same workload in alternating turns.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::counting_disk::CountingDisk;
use super::meter::Meter;

/// The length of a contest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// The number of turns per system.
    pub(crate) turns: usize,
    /// The approximate duration of a turn.
    pub(crate) time: Duration,
}

/// The future of a running workload.
pub(crate) type Running<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// Clients in a closed loop.
pub(crate) trait Load {
    /// Makes `rounds` calls per client and waits for all of them.
    fn run(&mut self, rounds: u64) -> Running<'_>;

    /// Releases the resources that this workload owns.
    fn close(&mut self) -> Running<'_> {
        Box::pin(async {})
    }
}

/// One of the systems being compared.
pub(crate) struct Entrant {
    pub(crate) name: &'static str,
    /// The number of frames or reads when every client makes one call.
    pub(crate) per_round: u64,
    pub(crate) load: Box<dyn Load>,
    /// The disk that holds one node's log.
    pub(crate) disk: Option<Arc<CountingDisk>>,
    /// Returns the number of decided batches, if the system exposes it.
    pub(crate) decided: Option<Box<dyn Fn() -> u64>>,
}

impl std::fmt::Debug for Entrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entrant").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The measurements of one system in one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Frames or reads per second.
    pub(crate) rate: f64,
    /// CPU time of this process for each frame or read.
    pub(crate) cpu_ns: f64,
    /// The cores that other processes used.
    pub(crate) others: f64,
    pub(crate) per_sync: f64,
    pub(crate) per_batch: f64,
}

/// Measures the systems in alternating turns, closes them, and returns the samples of each.
pub(crate) fn measure(
    runtime: &Runtime,
    schedule: Schedule,
    mut entrants: Vec<Entrant>,
) -> Vec<(&'static str, Vec<Sample>)> {
    let rounds: Vec<u64> =
        entrants.iter_mut().map(|entrant| rounds(runtime, entrant, schedule.time)).collect();
    let mut samples: Vec<Vec<Sample>> = vec![Vec::new(); entrants.len()];
    for _ in 0..schedule.turns {
        for ((entrant, rounds), samples) in entrants.iter_mut().zip(&rounds).zip(&mut samples) {
            samples.push(turn(runtime, entrant, *rounds));
        }
    }
    for entrant in &mut entrants {
        runtime.block_on(entrant.load.close());
    }
    entrants.iter().map(|entrant| entrant.name).zip(samples).collect()
}

/// Estimates the number of rounds that fill `time`.
fn rounds(runtime: &Runtime, entrant: &mut Entrant, time: Duration) -> u64 {
    let mut rounds = 1;
    loop {
        let begun = Instant::now();
        runtime.block_on(entrant.load.run(rounds));
        let took = begun.elapsed();
        if took > time / 4 {
            let rounds = rounds as f64 * time.as_secs_f64() / took.as_secs_f64();
            return (rounds as u64).max(1);
        }
        rounds *= 2;
    }
}

fn turn(runtime: &Runtime, entrant: &mut Entrant, rounds: u64) -> Sample {
    let counted = |entrant: &Entrant| entrant.disk.as_ref().map(|disk| disk.counted());
    let decided = |entrant: &Entrant| entrant.decided.as_ref().map_or(0, |decided| decided());
    let (before, batches, meter) = (counted(entrant), decided(entrant), Meter::start());
    runtime.block_on(entrant.load.run(rounds));
    let metered = meter.stop();
    let frames = (rounds * entrant.per_round) as f64;
    let wall = metered.wall.as_secs_f64();
    let syncs = before.zip(counted(entrant)).map_or(0, |(before, after)| after.since(before).syncs);
    Sample {
        rate: frames / wall,
        cpu_ns: metered.process.as_secs_f64() * 1e9 / frames,
        others: metered.other_cores(),
        per_sync: frames / syncs as f64,
        per_batch: frames / (decided(entrant) - batches) as f64,
    }
}
