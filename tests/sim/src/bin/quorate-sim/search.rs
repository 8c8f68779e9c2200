//! `--search`: runs every kind of simulation in turn, until the time is over.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use quorate_sim::Violation;

use crate::kind::Kind;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// A seed, and the index of a kind.
type Run = (u64, usize);

enum Event {
    Began(Run),
    Ended(Run, Duration, Option<Violation>),
}

#[derive(Clone, Copy, Default)]
struct Tally {
    runs: u64,
    violations: u64,
    took: Duration,
}

/// Runs each kind with the seeds from `from` on, while `has_time` allows another run. Returns the
/// number of violations.
pub(crate) fn search(
    from: u64,
    jobs: usize,
    has_time: impl Fn() -> bool + Sync,
    run: impl Fn(Kind, u64) -> Option<Violation> + Sync,
    mut print: impl FnMut(String),
) -> u64 {
    let (kinds, next) = (Kind::all(), AtomicU64::new(0));
    let count = kinds.len() as u64;
    print(format!("searching {count} kinds of run; repeat this search with --from {from}"));
    let work = |events: mpsc::SyncSender<Event>| {
        while has_time() {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let (seed, kind) = (from.wrapping_add(number / count), (number % count) as usize);
            events.send(Event::Began((seed, kind))).ok()?;
            let (began, violation) = (Instant::now(), run(kinds[kind], seed));
            events.send(Event::Ended((seed, kind), began.elapsed(), violation)).ok()?;
        }
        Some(())
    };
    let tallies = std::thread::scope(|scope| {
        let (sender, events) = mpsc::sync_channel(2 * jobs);
        for sender in std::iter::repeat_n(sender, jobs.max(1)) {
            scope.spawn(|| work(sender));
        }
        follow(&kinds, &events, &mut print)
    });
    print("   runs  violations  seconds  kind".into());
    for (kind, Tally { runs, violations, took }) in kinds.iter().zip(&tallies) {
        print(format!("{runs:7}  {violations:10}  {:7.1}  {kind}", took.as_secs_f64()));
    }
    let (runs, violations) = sum(&tallies);
    print(format!("{runs} runs from seed {from} on, {violations} with a violation"));
    violations
}

/// Prints the violations and the progress until all threads have ended.
fn follow(
    kinds: &[Kind],
    events: &mpsc::Receiver<Event>,
    print: &mut impl FnMut(String),
) -> Vec<Tally> {
    let (mut tallies, mut running) = (vec![Tally::default(); kinds.len()], BTreeSet::new());
    let (began, mut progress_at) = (Instant::now(), PROGRESS_INTERVAL);
    loop {
        match events.recv_timeout(progress_at.saturating_sub(began.elapsed())) {
            Ok(Event::Began(run)) => drop(running.insert(run)),
            Ok(Event::Ended((seed, kind), took, violation)) => {
                running.remove(&(seed, kind));
                tallies[kind].runs += 1;
                tallies[kind].took += took;
                if let Some(violation) = violation {
                    tallies[kind].violations += 1;
                    print(kinds[kind].failure(seed, &violation));
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                let ((runs, violations), time) =
                    (sum(&tallies), humantime::format_duration(progress_at));
                // The oldest run is named, because a run that hangs reports nothing itself.
                let oldest = running
                    .first()
                    .map(|(seed, kind)| format!("; at {} --seed {seed}", kinds[*kind]));
                let oldest = oldest.unwrap_or_default();
                print(format!("{time}: {runs} runs, {violations} with a violation{oldest}"));
                progress_at += PROGRESS_INTERVAL;
            }
            Err(RecvTimeoutError::Disconnected) => return tallies,
        }
    }
}

/// Returns the numbers of runs and of violations.
fn sum(tallies: &[Tally]) -> (u64, u64) {
    (tallies.iter().map(|it| it.runs).sum(), tallies.iter().map(|it| it.violations).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::panics::caught;

    #[test]
    fn search_runs_each_kind_and_goes_on_after_violations_and_panics() {
        let (kinds, begun, mut lines) = (Kind::all(), AtomicU64::new(0), Vec::new());
        let has_time = || begun.fetch_add(1, Ordering::Relaxed) < 3 * kinds.len() as u64;
        let run = |kind: Kind, seed| match (&*kind.to_string(), seed) {
            ("--driver raft --mistakes", 70) => Err(Violation { what: "a lost write".into() }),
            ("--driver moves", 71) => panic!("a bug"),
            _ => Ok(()),
        };
        let run = |kind, seed| caught(|| run(kind, seed)).err();
        assert_eq!(search(70, 2, has_time, run, |line| lines.push(line)), 2);

        let text = lines.join("\n");
        for part in [
            "--from 70",
            "VIOLATION: a lost write",
            "-- --driver raft --mistakes --seed 70 --trace",
            "VIOLATION: a panic: a bug",
            "-- --driver moves --seed 71 --trace",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(lines.iter().filter(|it| it.starts_with("      3 ")).count(), kinds.len());
    }
}
