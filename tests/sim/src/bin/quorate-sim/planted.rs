//! Searches for each planted bug, and writes to tests/planted/README.md how many seeds it took.

use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};

use indicatif::ProgressBar;
use parking_lot::Mutex;
use quorate_planted::{Bug, Planted, Subject};
use quorate_sim::{
    Driver, QuorumSubject, RaftSubject, Scenario, Violation, Workload, run, run_cluster,
    run_cluster_with, run_damage, run_frames, run_mistakes, run_with,
};

use crate::panics::caught;

/// Each bug must be found within this many seeds.
const SEEDS_MAX: u64 = 500;

/// The maximum printed length of a violation, in characters.
const MESSAGE_CHARS_MAX: usize = 110;

/// The marker lines that enclose the table. They must not change: the page contains them.
const MARKS: [&str; 2] = ["<!-- planted bugs -->", "<!-- end of planted bugs -->"];

/// The page with the table of an earlier search.
const PAGE: &str = include_str!("../../../../planted/README.md");

/// A seed that exposes a bug, with the violation message; `None` if no seed does.
type Found = Option<(u64, String)>;

/// Plants the named bug on this thread, if a name is given.
pub(crate) fn plant(name: Option<&str>) -> Result<Option<Planted>, Violation> {
    let Some(name) = name else { return Ok(None) };
    match Bug::ALL.iter().find(|bug| bug.name() == name) {
        Some(bug) => Ok(Some(bug.plant())),
        None => {
            let known: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
            let what = format!("unknown bug `{name}`; available bugs: {}", known.join(", "));
            Err(Violation { what })
        }
    }
}

/// Returns each bug paired with each kind of simulation that must expose it.
fn searches() -> Vec<(Bug, Subject)> {
    let pairs =
        |bug: &Bug| bug.subjects().iter().map(|subject| (*bug, *subject)).collect::<Vec<_>>();
    Bug::ALL.iter().flat_map(pairs).collect()
}

/// Searches for all bugs, and writes the table to `page`. Fails if any bug is not found.
///
/// Without a page to write, any seed will do, so each search first tries its recorded seed.
pub(crate) fn find_all(jobs: usize, page: Option<&Path>) -> ExitCode {
    let quiet = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let searches = searches();
    let bar = ProgressBar::new(searches.len() as u64);
    let next = AtomicUsize::new(0);
    let found = Mutex::new(vec![None; searches.len()]);
    let work = || loop {
        let index = next.fetch_add(1, Ordering::Relaxed);
        let Some((bug, subject)) = searches.get(index) else { return };
        let hint = recorded_seed(*bug, *subject).filter(|_| page.is_none());
        let seen = find(*bug, *subject, hint);
        let (name, subject_name) = (bug.name(), describe(*subject));
        let line = match &seen {
            Some((seed, what)) => format!("{name}, {subject_name}: seed {seed}: {}", short(what)),
            None => format!("{name}, {subject_name}: NOT FOUND in {SEEDS_MAX} seeds"),
        };
        bar.suspend(|| println!("{line}"));
        bar.inc(1);
        found.lock()[index] = seen;
    };
    std::thread::scope(|scope| {
        for _ in 1..jobs.max(1) {
            scope.spawn(work);
        }
        work();
    });
    std::panic::set_hook(quiet);
    bar.finish_and_clear();
    let found: Vec<Found> = found.into_inner();
    if let Some(page) = page
        && let Err(error) = write(page, &table(&searches, &found))
    {
        eprintln!("cannot write the table to {}: {error}", page.display());
        return ExitCode::FAILURE;
    }
    let hidden = found.iter().filter(|found| found.is_none()).count();
    println!(
        "{} planted bugs in {} searches, {hidden} of them not found",
        Bug::ALL.len(),
        found.len()
    );
    if hidden == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn find(bug: Bug, subject: Subject, hint: Option<u64>) -> Found {
    let _planted = bug.plant();
    let first = first_of(bug, subject);
    hint.into_iter().chain(first..first + SEEDS_MAX).find_map(|seed| {
        let run_seed = || match subject {
            Subject::Local => run(seed, &mut |_| {}).err(),
            Subject::Cluster => run_cluster(&RaftSubject, seed, None).err(),
            Subject::Locks => run_cluster_with(&RaftSubject, Workload::Locks, seed, None).err(),
            Subject::Events => run_cluster_with(&RaftSubject, Workload::Events, seed, None).err(),
            Subject::LocalDatabase => run_with(Workload::Database, seed, &mut |_| {}).err(),
            Subject::Databases => {
                run_cluster_with(&RaftSubject, Workload::Database, seed, None).err()
            }
            Subject::Forming => run_cluster_with(&RaftSubject, Workload::Forming, seed, None).err(),
            Subject::Mistakes => run_mistakes(Driver::Raft, seed, &mut |_| {}).err(),
            Subject::ValidatorMistakes => run_mistakes(Driver::Quorum, seed, &mut |_| {}).err(),
            Subject::Damage => run_damage(Driver::Raft, seed, &mut |_| {}).err(),
            Subject::ValidatorDamage => run_damage(Driver::Quorum, seed, &mut |_| {}).err(),
            Subject::Frames => run_frames(Driver::Raft, seed, &mut |_| {}).err(),
            Subject::Moves => quorate_sim::run_moves(seed, &mut |_| {}).err(),
            Subject::Validators(scenario) => {
                run_cluster(&QuorumSubject::new(Some(scenario_of(scenario))), seed, None).err()
            }
        };
        let violation = caught(|| run_seed().map_or(Ok(()), Err)).err()?;
        Some((seed, violation.what))
    })
}

/// Returns the seed that exposed a bug when the table was written.
fn recorded_seed(bug: Bug, subject: Subject) -> Option<u64> {
    let start = row_start(bug, subject);
    let cell = PAGE.lines().find_map(|row| row.strip_prefix(&start))?;
    let needed: u64 = cell.trim_matches([' ', '|']).parse().ok()?;
    (1..=SEEDS_MAX).contains(&needed).then(|| first_of(bug, subject) + needed - 1)
}

fn scenario_of(name: &str) -> Scenario {
    let found = Scenario::ALL.iter().find(|known| known.name() == name);
    *found.expect("planted bugs name existing scenarios")
}

/// Returns the first seed to try for a bug. Rare bugs appear in one run in a thousand, so the
/// search starts shortly before such a seed.
fn first_of(bug: Bug, subject: Subject) -> u64 {
    match (bug, subject) {
        (Bug::SnapshotNotRequested | Bug::PageAfterDecline | Bug::RouteNotConfirmed, _) => 100,
        (Bug::DamageIsTornTail, _) => 1900,
        (Bug::SubscriptionGap, _) => 800,
        (Bug::NeverWakes, _) => 2000,
        (_, Subject::Local | Subject::Locks | Subject::Events | Subject::Moves) => 0,
        (_, Subject::LocalDatabase | Subject::Databases | Subject::Forming) => 0,
        (_, Subject::Mistakes | Subject::ValidatorMistakes) => 0,
        (_, Subject::Damage | Subject::ValidatorDamage | Subject::Frames) => 0,
        (_, Subject::Cluster | Subject::Validators(_)) => 600,
    }
}

fn describe(subject: Subject) -> String {
    match subject {
        Subject::Local => "one node".to_owned(),
        Subject::Cluster => "cluster".to_owned(),
        Subject::Locks => "cluster, `locks`".to_owned(),
        Subject::Events => "cluster, `events`".to_owned(),
        Subject::LocalDatabase => "one node, `database`".to_owned(),
        Subject::Databases => "cluster, `database`".to_owned(),
        Subject::Forming => "cluster, `forming`".to_owned(),
        Subject::Mistakes => "cluster, mistakes".to_owned(),
        Subject::Damage => "cluster, damage".to_owned(),
        Subject::ValidatorMistakes => "validators, mistakes".to_owned(),
        Subject::ValidatorDamage => "validators, damage".to_owned(),
        Subject::Frames => "cluster, frames".to_owned(),
        Subject::Moves => "moves".to_owned(),
        Subject::Validators(scenario) => format!("validators, `{scenario}`"),
    }
}

fn table(searches: &[(Bug, Subject)], found: &[Found]) -> String {
    let mut table = String::from("| bug | effect | found in | seeds needed |\n|---|---|---|---|\n");
    for ((bug, subject), found) in searches.iter().zip(found) {
        let seeds = match found {
            Some((seed, _)) => (seed - first_of(*bug, *subject) + 1).to_string(),
            None => "not found".to_owned(),
        };
        table += &format!("{} {seeds} |\n", row_start(*bug, *subject));
    }
    table
}

/// Returns a row of the table without its last cell, which is the number of seeds.
fn row_start(bug: Bug, subject: Subject) -> String {
    format!("| `{}` | {} | {} |", bug.name(), bug.words(), describe(subject))
}

/// Shortens a violation message to one line.
fn short(what: &str) -> String {
    let line = what.replace('|', "/").replace('\n', " ");
    match line.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &line[..end]),
        None => line,
    }
}

fn write(page: &Path, table: &str) -> Result<(), String> {
    let text = std::fs::read_to_string(page).map_err(|error| error.to_string())?;
    let [begin, end] = MARKS;
    let (before, rest) =
        text.split_once(begin).ok_or_else(|| format!("missing marker `{begin}`"))?;
    let (_, after) = rest.split_once(end).ok_or_else(|| format!("missing marker `{end}`"))?;
    let text = format!("{before}{begin}\n{table}{end}{after}");
    std::fs::write(page, text).map_err(|error| error.to_string())
}
