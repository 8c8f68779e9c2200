//! A cluster runs through a seeded sequence of operations, while its users are checked against a
//! model. This finds the faults that appear only where two features meet.
//!
//! In each round the users work, the cluster is quiet for a while, and the operator acts.

mod deadlines;
mod deployment;
mod healing;
mod model;
mod readers;
mod users;

use std::sync::Mutex;
use std::time::{Duration, SystemTime};
use std::{env, thread};

use fastrand::Rng;
use quorate_conformance::budget;
use rustix::process::Signal;

use deployment::{Deployment, Driver};
use model::{Rules, State};
use users::Users;

const ROUNDS: usize = 5;

/// The number of seeds that run at once. A run waits most of the time.
const JOBS: usize = 8;

/// Separates a moment from the writes around it.
const MARGIN: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
enum Operation {
    RollingRestart,
    KillOne,
    KillAll,
    Backup,
    Restore,
    RestoreToMoment,
    Recover,
    Move,
    Switch,
    Grow,
    ChangeRules,
}

/// A state to which the operator can return.
#[derive(Clone)]
struct RestorePoint {
    /// The location, and the option of `quorate restore` that selects the state.
    arguments: [String; 3],
    state: State,
}

struct Run {
    rng: Rng,
    users: Users,
    deployment: Deployment,
    backups: Vec<RestorePoint>,
    /// The moments between two backups.
    moments: Vec<RestorePoint>,
    /// The moments since the last backup.
    recent_moments: Vec<RestorePoint>,
}

impl Run {
    fn begin(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let drivers = [Driver::Local, Driver::Local, Driver::Raft, Driver::Raft, Driver::Quorum];
        let deployment = Deployment::found(rng.choice(drivers).unwrap());
        let users = Users::new(rng.fork(), &deployment);
        users.raise_protocol();
        let (backups, moments, recent_moments) = Default::default();
        let mut run = Self { rng, users, deployment, backups, moments, recent_moments };
        run.backup();
        run
    }

    fn round(&mut self) {
        use Operation::*;

        self.users.work();
        self.users.stay_quiet(MARGIN);
        let moment = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        self.recent_moments.push(self.restore_point("--at", moment));
        let quiet = MARGIN + Duration::from_secs(self.rng.choice([0, 0, 1, 5, 5]).unwrap());
        self.users.stay_quiet(quiet);

        let restarts = [RollingRestart, KillOne, KillAll];
        let forks = [Restore, RestoreToMoment, RestoreToMoment, Recover];
        let others = [Backup, Move, Switch, Switch, Grow, ChangeRules, ChangeRules];
        let operation = self.rng.choice([&restarts[..], &forks, &others].concat()).unwrap();
        trace(format_args!("{operation:?} of {}, after {quiet:?} of quiet", self.deployment));
        self.operate(operation);
        self.users.check_state();
        if self.rng.bool() {
            self.users.outwait_deadlines();
        }
    }

    fn operate(&mut self, operation: Operation) {
        match operation {
            Operation::RollingRestart => {
                let mut members = self.deployment.members();
                self.rng.shuffle(&mut members);
                for node in members {
                    self.deployment.stop(&[node], Signal::TERM);
                    self.deployment.start(&[node]);
                }
                self.users.note_restart();
            }
            Operation::KillOne => {
                let node = self.draw_member();
                self.deployment.stop(&[node], Signal::KILL);
                self.users.note_restart();
                if self.deployment.members().len() > 1 {
                    self.users.work();
                }
                self.deployment.start(&[node]);
            }
            Operation::KillAll => {
                let members = self.deployment.members();
                self.deployment.stop(&members, Signal::KILL);
                self.deployment.start(&members);
                self.users.note_restart();
            }
            Operation::Backup => self.backup(),
            Operation::Restore => {
                let point = self.rng.choice(&self.backups).unwrap().clone();
                self.restore(point);
            }
            Operation::RestoreToMoment => {
                // A node that has restarted knows less about the time since its last batch.
                if self.rng.bool() {
                    self.operate(Operation::RollingRestart);
                }
                self.backup();
                let point = self.rng.choice(&self.moments).unwrap().clone();
                self.restore(point);
            }
            Operation::Recover => self.recover(),
            Operation::Move => self.users.move_namespace(),
            Operation::Switch => {
                let mut drivers = vec![Driver::Local, Driver::Raft, Driver::Quorum];
                drivers.retain(|driver| *driver != self.deployment.driver());
                let to = self.rng.choice(drivers).unwrap();
                self.switch(to);
            }
            Operation::Grow => self.grow(),
            // Validators without signed frames refuse rules.
            Operation::ChangeRules if self.deployment.driver() == Driver::Quorum => {}
            Operation::ChangeRules => self.users.change_rules(),
        }
    }

    fn draw_member(&mut self) -> u64 {
        self.rng.choice(self.deployment.members()).unwrap()
    }

    fn restore_point(&self, option: &str, value: String) -> RestorePoint {
        let arguments = [self.deployment.backup_location(), option.into(), value];
        RestorePoint { arguments, state: self.users.state() }
    }

    fn backup(&mut self) {
        let node = self.draw_member();
        let id = self.deployment.backup(node);
        self.backups.push(self.restore_point("--id", id));
        self.moments.append(&mut self.recent_moments);
    }

    fn restore(&mut self, point: RestorePoint) {
        let driver = self.rng.choice([Driver::Local, Driver::Raft]).unwrap();
        self.deployment.restore(&point.arguments, driver);
        self.users.note_fork(point.state);
        self.continue_on_new_nodes();
    }

    /// Loses a majority, with the work that it did while the survivor was down.
    fn recover(&mut self) {
        self.grow();
        let survivor = self.draw_member();
        self.deployment.await_caught_up();
        self.deployment.stop(&[survivor], Signal::KILL);
        let state = self.users.state();
        self.users.work();
        self.deployment.recover(survivor);
        self.users.note_fork(state);
        self.continue_on_new_nodes();
    }

    fn switch(&mut self, to: Driver) {
        let node = self.draw_member();
        let is_possible = to != Driver::Quorum || self.users.state().rules == Rules::None;
        match self.deployment.switch(node, to) {
            Ok(()) => assert!(is_possible, "the switch to {to:?} ignores the access rules"),
            Err(refusal) => assert!(!is_possible, "{refusal}"),
        }
        self.users.note_restart();
        self.continue_on_new_nodes();
    }

    fn grow(&mut self) {
        if self.deployment.driver() == Driver::Local {
            self.switch(Driver::Raft);
        }
        if self.deployment.members().len() == 1 {
            self.deployment.grow();
            self.continue_on_new_nodes();
        }
    }

    fn continue_on_new_nodes(&mut self) {
        self.users.reconnect(&self.deployment);
        self.users.check_state();
        // These nodes lack the log since the last backup.
        self.recent_moments.clear();
        self.backup();
    }
}

/// Prints a line with the seed, which is the name of the thread.
fn trace(line: impl std::fmt::Display) {
    println!("{}: {line}", thread::current().name().unwrap_or_default());
}

fn run_seed(seed: u64) {
    let mut run = Run::begin(seed);
    for _ in 0..ROUNDS {
        run.round();
    }
    run.users.finish();
    run.deployment.close();
}

#[test]
fn users_see_one_consistent_history_over_all_operations() {
    run_seeds(run_seed, budget(2, 6, 50), JOBS);
}

#[test]
fn healing_cluster_loses_no_write_and_serves_no_intruder() {
    // The intruders keep these runs busier.
    run_seeds(healing::run_seed, budget(1, 2, 50), JOBS / 2);
}

fn run_seeds(run_seed: fn(u64), seeds: u64, jobs: usize) {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = number("QUORATE_TEST_SEED");
    let default_count = if first.is_some() { 1 } else { seeds };
    let count = number("QUORATE_TEST_SEEDS").unwrap_or(default_count);
    let seeds = Mutex::new((0..count).map(|offset| first.unwrap_or(0) + offset));
    let next_seed = || seeds.lock().unwrap().next();
    let fails = |seed: &u64| {
        let (seed, thread) = (*seed, thread::Builder::new().name(format!("seed {seed}")));
        thread.spawn(move || run_seed(seed)).unwrap().join().is_err()
    };
    let job = || std::iter::from_fn(next_seed).filter(fails).collect::<Vec<_>>();
    let failed: Vec<_> = thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().flat_map(|job| job.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "the seeds {failed:?} failed; repeat one with QUORATE_TEST_SEED");
}
