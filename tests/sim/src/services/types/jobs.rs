//! The type of the workload `types`: a job queue with every kind of field that a checkpoint stores.

use std::collections::{HashMap, HashSet, VecDeque};

use quorate_replicator::{LogTime, Position};
use quorate_shard::state::{Context, Emits, Map, Replicated};
use serde::{Deserialize, Serialize};

/// Enough jobs for a map of several nodes, and few enough to compare after every batch.
const WAITING_MAX: usize = 100;

/// Each deadline ends one lease, so the others that are due stay in the past.
const LEASES_MAX: usize = 6;

const RECENT_MAX: usize = 3;

const WORKERS: [&str; 3] = ["ann", "bob", "cat"];

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Jobs {
    /// This map comes and goes, which changes the numbers of the later ones in a checkpoint.
    parked: Option<Map<u16, u8>>,
    /// The attempts of each job.
    waiting: Map<u16, u8>,
    leased: Map<u16, Lease>,
    statistics: Statistics,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Lease {
    until: LogTime,
    attempts: u8,
    /// A map within an entry is stored with that entry.
    notes: Map<String, u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Statistics {
    finished: HashMap<String, u64>,
    workers: HashSet<String>,
    /// The positions of the last deadlines.
    recent: VecDeque<Position>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Submit { count: u8 },
    Cancel { from: u16, count: u8 },
    Claim { worker: String, ttl_ms: u64 },
    Finish { worker: String, job: u16 },
    Park,
}

impl Replicated for Jobs {
    const NAME: &'static str = "jobs";
    const VERSION: u32 = 2;
    type Command = Command;
    /// The jobs that the command concerned.
    type Reply = HashSet<u16>;

    fn apply(&mut self, command: Command, context: &Context) -> HashSet<u16> {
        match command {
            Command::Submit { count } => {
                let room = WAITING_MAX.saturating_sub(self.waiting.len()).min(count.into());
                let jobs: HashSet<_> = (0..room).map(|_| context.random() as u16).collect();
                self.waiting.extend(jobs.iter().map(|job| (*job, context.version() as u8)));
                jobs
            }
            Command::Cancel { from, count } => {
                let jobs = self.waiting.range(from..).take(count.into());
                let jobs: Vec<_> = jobs.map(|(job, _)| *job).collect();
                jobs.into_iter().filter(|job| self.waiting.remove(job).is_some()).collect()
            }
            Command::Claim { .. } if self.leased.len() >= LEASES_MAX => HashSet::new(),
            Command::Claim { worker, ttl_ms } => {
                let Some((job, attempts)) = self.waiting.pop_first() else { return HashSet::new() };
                self.statistics.workers.insert(worker.clone());
                let notes = Map::from_iter([(worker, context.position().index)]);
                let until = context.log_time().plus_ms(ttl_ms);
                self.leased.insert(job, Lease { until, attempts, notes });
                HashSet::from([job])
            }
            Command::Finish { worker, job } => {
                // A group below protocol version 5 takes no effects.
                let _ = self.leased.contains_key(&job).then(|| context.emit::<Self>(&job));
                *self.statistics.finished.entry(worker).or_default() += 1;
                self.leased.remove(&job).map(|_| job).into_iter().collect()
            }
            Command::Park => {
                match self.parked.take() {
                    Some(parked) => self.waiting = parked,
                    None => self.parked = Some(self.waiting.clone()),
                }
                HashSet::new()
            }
        }
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.leased.values().map(|lease| lease.until).min()
    }

    fn on_deadline(&mut self, context: &Context) {
        let due = self.leased.iter().find(|(_, lease)| lease.until <= context.log_time());
        let (&job, &Lease { attempts, .. }) = due.expect("a deadline is never early");
        self.leased.remove(&job);
        self.waiting.insert(job, attempts.wrapping_add(1));
        let _ = (attempts > 0).then(|| context.emit::<Self>(&job));
        self.statistics.recent.push_front(context.position());
        self.statistics.recent.truncate(RECENT_MAX);
    }
}

impl Emits for Jobs {
    /// A job that is finished, or whose lease has expired again.
    type Effect = u16;
}

/// Returns a command. Its job has often gone by the time that it is applied.
pub(super) fn draw(rng: &mut fastrand::Rng, jobs: &Jobs) -> Command {
    let worker = WORKERS[rng.usize(..WORKERS.len())].to_owned();
    let count = if rng.u8(..8) == 0 { rng.u8(..80) } else { rng.u8(..4) };
    match rng.u8(..100) {
        0..25 => Command::Submit { count },
        25..40 => Command::Cancel { from: rng.u16(..), count },
        40..75 => {
            let ttl_ms_max = [30, 300, 1200][rng.usize(..3)];
            Command::Claim { worker, ttl_ms: rng.u64(..ttl_ms_max) }
        }
        75..97 => {
            let job = jobs.leased.keys().nth(rng.usize(..LEASES_MAX));
            Command::Finish { worker, job: job.copied().unwrap_or_default() }
        }
        _ => Command::Park,
    }
}
