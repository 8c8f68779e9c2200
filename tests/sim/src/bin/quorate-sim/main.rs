//! `quorate-sim`: simulates a range of seeds, replays one, or searches for a given time.

mod driver_name;
mod kind;
mod panics;
#[cfg(quorate_planted)]
mod planted;
mod run_times;
mod search;
mod total;

use parking_lot::Mutex;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{ArgGroup, Parser};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_sim::{Scenario, Violation, Workload};

use driver_name::DriverName;
use kind::{Kind, Trouble};
use panics::caught;
use run_times::RunTimes;
use total::Total;

/// Uses mimalloc, because the system allocator would take a fifth of the run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A search begins below this seed. Searches then hardly ever overlap, and seeds stay readable.
const FRESH_SEEDS: u64 = 1_000_000_000_000;

/// Simulates nodes, clients and disks deterministically, with injected faults.
#[derive(Debug, Parser)]
#[command(version)]
#[command(group = ArgGroup::new("trouble")
    .conflicts_with_all(["workload", "scenario", "each_scenario", "search"]))]
struct Arguments {
    /// The driver to simulate.
    #[arg(long, value_enum, default_value_t = DriverName::Local)]
    driver: DriverName,
    /// What the clients use: keys, locks, events, types, slow, database, forming or etcd.
    #[arg(long, value_parser = workload, default_value = "keys")]
    workload: Workload,
    /// Run whole nodes whose application panics, or differs on one node
    #[arg(long, group = "trouble")]
    mistakes: bool,
    /// Run whole nodes whose files get damaged
    #[arg(long, group = "trouble")]
    damage: bool,
    /// Run whole nodes with large writes on slow links
    #[arg(long, group = "trouble")]
    links: bool,
    /// Run whole nodes on volumes of a fixed size
    #[arg(long, group = "trouble")]
    volumes: bool,
    /// Run whole nodes whose disks are slow or hang, and pause them
    #[arg(long, group = "trouble")]
    slow_disks: bool,
    /// Run whole nodes that have two troubles at once
    #[arg(long, group = "trouble")]
    pairs: bool,
    /// Run whole nodes with `Stateless`, whose handlers lag
    #[arg(long, group = "trouble")]
    frames: bool,
    /// The scenario to run; by default each seed picks one. Quorum driver only.
    #[arg(long, value_parser = scenario)]
    scenario: Option<Scenario>,
    /// Run the given number of seeds for every scenario. Quorum driver only.
    #[arg(long, conflicts_with_all = ["scenario", "seed"])]
    each_scenario: bool,
    /// The number of seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed: by default 0, or a random one with --search.
    #[arg(long)]
    from: Option<u64>,
    /// Run all drivers, scenarios and workloads in turn for this time, such as `1h` or `90s`.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    #[arg(conflicts_with_all = ["driver", "workload", "scenario", "each_scenario"])]
    #[arg(conflicts_with_all = ["seeds", "seed", "trace", "planted"])]
    search: Option<Duration>,
    /// Run only this seed.
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Print a trace of events.
    #[arg(long)]
    trace: bool,
    /// Continue after a violation, and report all violations.
    #[arg(long)]
    keep_going: bool,
    /// Run each seed twice and compare the results. Seeds that may change the signature scheme run
    /// once, because only Ed25519 signatures are deterministic.
    #[arg(long)]
    twice: bool,
    /// The number of seeds to run in parallel, one per thread.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Search up to 500 seeds for each planted bug. Requires a build with planted bugs.
    #[arg(long)]
    planted: bool,
    /// Write the table of planted bugs between the markers in this file.
    #[arg(long, requires = "planted")]
    table: Option<PathBuf>,
    /// Run with this bug planted. Requires a build with planted bugs.
    #[arg(long, conflicts_with = "planted")]
    bug: Option<String>,
}

impl Arguments {
    fn kind(&self) -> Kind {
        let Self { driver, scenario, workload, .. } = *self;
        let flags = [
            (self.mistakes, Trouble::Mistakes),
            (self.damage, Trouble::Damage),
            (self.links, Trouble::SlowLinks),
            (self.volumes, Trouble::SmallVolumes),
            (self.slow_disks, Trouble::SlowDisks),
            (self.pairs, Trouble::Pairs),
            (self.frames, Trouble::LaggingHandlers),
        ];
        let trouble = flags.into_iter().find_map(|(is_set, trouble)| is_set.then_some(trouble));
        Kind { driver, scenario, workload, trouble }
    }
}

/// Parses a scenario name.
fn scenario(name: &str) -> Result<Scenario, String> {
    let found = Scenario::ALL.iter().find(|known| known.name() == name);
    found.copied().ok_or_else(|| {
        let known: Vec<_> = Scenario::ALL.iter().map(|known| known.name()).collect();
        format!("unknown scenario; available scenarios: {}", known.join(", "))
    })
}

/// Parses a workload name.
fn workload(name: &str) -> Result<Workload, String> {
    let found = Workload::ALL.iter().find(|known| known.name() == name);
    found.copied().ok_or_else(|| {
        let known: Vec<_> = Workload::ALL.iter().map(|known| known.name()).collect();
        format!("unknown workload; available workloads: {}", known.join(", "))
    })
}

/// Runs one seed, and repeats it if `--twice` is set.
fn run_seed(arguments: &Arguments, kind: Kind, seed: u64) -> Result<Total, Violation> {
    #[cfg(quorate_planted)]
    let _planted = planted::plant(arguments.bug.as_deref())?;
    let run = |trace| caught(|| Total::of(kind, seed, trace));
    let total = run(arguments.trace)?;
    if arguments.twice && !total.is_random() && run(false)? != total {
        return Err(Violation { what: "two runs of the same seed differ".into() });
    }
    Ok(total)
}

/// Results shared by all worker threads.
#[derive(Debug)]
struct Progress {
    total: Total,
    violations: u64,
    run_times: RunTimes,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    #[cfg(quorate_planted)]
    if arguments.planted {
        return planted::find_all(arguments.jobs, arguments.table.as_deref());
    }
    #[cfg(not(quorate_planted))]
    if arguments.planted || arguments.bug.is_some() {
        eprintln!(
            "this build has no planted bugs: run `tests/planted/run` with the same arguments"
        );
        return ExitCode::FAILURE;
    }
    if let Some(time) = arguments.search {
        let from = arguments.from.unwrap_or_else(|| fastrand::u64(..FRESH_SEEDS));
        let began = Instant::now();
        return exit_code(search::search(
            from,
            arguments.jobs,
            || began.elapsed() < time,
            |kind, seed| run_seed(&arguments, kind, seed).err(),
            |line| println!("{line}"),
        ));
    }
    let range = (arguments.from.unwrap_or(0), arguments.seeds);
    let (from, seeds) = arguments.seed.map_or(range, |seed| (seed, 1));
    let kinds = match arguments.each_scenario {
        true => arguments.kind().with_each_scenario().collect(),
        false => vec![arguments.kind()],
    };
    if let Some(kind) = kinds.iter().find(|kind| !kind.is_supported()) {
        eprintln!(
            "the simulator does not support `{kind}`; tests/sim/README.md lists what it can run"
        );
        return ExitCode::FAILURE;
    }
    let all = seeds * kinds.len() as u64;
    let bar = ProgressBar::new(all);
    let style = ProgressStyle::with_template("{bar:32} {pos}/{len} seeds, {msg}, {eta} left");
    bar.set_style(style.expect("the template is valid"));
    let began = Instant::now();
    let next = AtomicU64::new(0);
    let (total, run_times) =
        (Total::new(arguments.driver, arguments.kind().trouble.is_some()), RunTimes::default());
    let progress = Mutex::new(Progress { total, violations: 0, run_times });
    let work = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= all {
                return;
            }
            // Interleave the scenarios, so that they are covered evenly even after an early stop.
            let seed = from + index / kinds.len() as u64;
            let kind = kinds[(index % kinds.len() as u64) as usize];
            let started = Instant::now();
            let outcome = run_seed(&arguments, kind, seed);
            let mut progress = progress.lock();
            progress.run_times.add(started.elapsed(), &format!("{kind} --seed {seed}"));
            match outcome {
                Ok(total) => progress.total.add(&total),
                Err(violation) => {
                    progress.violations += 1;
                    bar.suspend(|| println!("{}", kind.failure(seed, &violation)));
                    if !arguments.keep_going {
                        next.store(all, Ordering::Relaxed);
                    }
                }
            }
            bar.inc(1);
            let (frames, faults, _) = progress.total.summary();
            bar.set_message(pace(bar.position(), frames, faults, began));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..arguments.jobs.max(1) {
            scope.spawn(work);
        }
        work();
    });
    // Read the position first: finishing moves the bar to its end, even after an early stop.
    let completed = bar.position();
    bar.finish_and_clear();
    let seconds = began.elapsed().as_secs_f64();
    let Progress { total, violations, run_times } = progress.into_inner();
    let (frames, faults, summary) = total.summary();
    println!("{completed} seeds, {violations} with a violation: {summary}");
    println!("{seconds:.1} s: {}; {}", pace(completed, frames, faults, began), run_times.summary());
    exit_code(violations)
}

const fn exit_code(violations: u64) -> ExitCode {
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Formats the rates of seeds, frames and faults per second.
fn pace(seeds: u64, frames: u64, faults: u64, began: Instant) -> String {
    let seconds = began.elapsed().as_secs_f64();
    let [seeds, frames, faults] = [seeds, frames, faults].map(|all| all as f64 / seconds);
    format!("{seeds:.1} seeds/s, {frames:.0} frames/s, {faults:.0} faults/s")
}
