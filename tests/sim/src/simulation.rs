//! Simulates the replicated type of an application.

mod cause;
mod driver;
mod examination;
mod failure;
mod program;
mod replica;
mod upgrade;

use quorate_shard::{Shards, ShardsBuilder, ShardsInternals as _};
use std::collections::VecDeque;
use std::fmt::{self, Debug};
use std::sync::Arc;

use fastrand::Rng;
use quorate_host_core::catch_panic;
use quorate_replicator::ShardKey;
use quorate_shard::state::Replicated;

use self::program::Program;
use crate::checker::Checker;
use crate::coverage::Coverage;
use crate::load::Load;
use crate::services::Service;
use crate::services::types::{Generator, TypeModel};
use crate::short_run::ShortRun;
use crate::workload::Workload;
use cause::Cause;
pub use driver::Driver;
use examination::{Examination, Invariant};
pub use failure::Failure;

/// A test of the replicated type `T` under faults. The [crate](crate) has an example.
///
/// The type, its commands and its replies must implement `Debug`. The simulator compares values by
/// their encoding and by their `Debug` form, in which the order of a `HashMap` does not count.
#[must_use = "a simulation does nothing until you call `run`"]
pub struct Simulation<T: Replicated> {
    generator: Generator<T>,
    invariants: Vec<Invariant<T>>,
    driver: Driver,
    seeds: Vec<u64>,
    previous: Option<Program>,
}

impl<T: Replicated<Command: Debug, Reply: Debug> + Debug> Simulation<T> {
    /// Creates a simulation of the seeds `0..100` under [`Driver::Raft`].
    ///
    /// `generate` returns a client's next command, of at most 4 KiB. It gets a recent value, which
    /// other commands may change first. A seed repeats its run only if the command depends on
    /// nothing but the two arguments, so do not pick from a `HashMap`.
    pub fn new(generate: impl Fn(&mut Rng, &T) -> T::Command + Send + Sync + 'static) -> Self {
        let (generator, seeds) = (Arc::new(generate), (0..100).collect());
        Self { generator, invariants: Vec::new(), driver: Driver::default(), seeds, previous: None }
    }

    /// Adds a condition that must hold for the default value, and after each command and deadline.
    pub fn invariant(mut self, name: &str, holds: impl Fn(&T) -> bool + 'static) -> Self {
        self.invariants.push((name.to_owned(), Box::new(holds)));
        self
    }

    /// Also tests the upgrade from `Old`, the type of the previous program, whose clients send the
    /// commands of `generate`.
    ///
    /// Each seed then upgrades three replicas one by one, rolls some back, and restores old
    /// backups. All must give the same replies, and end with the same values. The invariants must
    /// hold for the migrated values.
    ///
    /// # Panics
    ///
    /// If the two types have different names.
    pub fn upgrade_from<Old>(
        mut self,
        generate: impl Fn(&mut Rng, &Old) -> Old::Command + Send + Sync + 'static,
    ) -> Self
    where
        Old: Replicated<Command: Debug, Reply: Debug> + Debug,
    {
        assert_eq!(Old::NAME, T::NAME, "the name of a type must never change");
        self.previous = Some(Program::of::<Old>("the old program", Arc::new(generate)));
        self
    }

    /// Sets the driver.
    pub const fn driver(mut self, driver: Driver) -> Self {
        self.driver = driver;
        self
    }

    /// Sets the seeds. Each is one run, and small seeds have short runs.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = u64>) -> Self {
        self.seeds = seeds.into_iter().collect();
        self
    }

    /// Runs the seeds, and prints how many commands and faults they had.
    ///
    /// # Panics
    ///
    /// With the report of the first [`Failure`].
    #[track_caller]
    pub fn run(self) {
        match self.try_run() {
            Ok(coverage) => println!("the simulation of `{}` passed: {coverage}", T::NAME),
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Like [`run`](Self::run), but returns the counts or the failure.
    ///
    /// It takes at least a second, because it applies the commands again once the wall clock has
    /// moved on.
    ///
    /// # Errors
    ///
    /// The failure of the first seed that has one.
    pub fn try_run(self) -> Result<Coverage, Failure> {
        let (mut coverage, mut waiting) = (Coverage::default(), VecDeque::new());
        // The order of a hash table does not follow the seed. A single seed is examined often
        // enough to repeat such a failure all the same.
        let is_thorough = self.seeds.len() == 1;
        let conclude = |(seed, examination): (u64, Examination<T>)| {
            let finding = examination.conclude(is_thorough);
            finding.map_or(Ok(()), |it| Err(Failure::new(T::NAME, self.driver, seed, it)))
        };
        for &seed in &self.seeds {
            let examination = self.simulate(seed, &mut coverage);
            let has_failed = examination.has_failed();
            waiting.push_back((seed, examination));
            if has_failed {
                break;
            }
            while let Some(ready) = waiting.pop_front_if(|(_, it)| it.is_ready()) {
                conclude(ready)?;
            }
        }
        waiting.into_iter().try_for_each(conclude)?;
        self.simulate_upgrades(&mut coverage)?;
        Ok(coverage)
    }

    fn simulate_upgrades(&self, coverage: &mut Coverage) -> Result<(), Failure> {
        let Some(old) = &self.previous else { return Ok(()) };
        let new = Program::of::<T>("the new program", Arc::clone(&self.generator));
        let broken = |shards: &Shards, namespace: &ShardKey| {
            let broken = |value: &T| {
                let (name, _) = self.invariants.iter().find(|(_, holds)| !holds(value))?;
                Some(format!("the invariant \"{name}\" does not hold for {value:?}"))
            };
            shards.read_value(namespace, broken).ok()?
        };
        self.seeds.iter().try_for_each(|&seed| {
            let run = upgrade::run([old, &new], seed, &broken, coverage);
            run.map_err(|finding| Failure::new(T::NAME, self.driver, seed, finding))
        })
    }

    fn simulate(&self, seed: u64, coverage: &mut Coverage) -> Examination<T> {
        let model = TypeModel::new(Arc::clone(&self.generator));
        let checker = Checker::new(Some(Service::Types(Box::new(model))));
        let load = Load {
            workload: Workload::Types,
            register: ShardsBuilder::register::<T>,
            checker: checker.clone(),
            short: Some(ShortRun::new(seed)),
        };
        let stopped = match catch_panic(|| self.driver.run(load, seed)) {
            Ok(Ok(reached)) => {
                coverage.add(&reached);
                None
            }
            Ok(Err(violation)) => Some((Cause::Unknown, violation.what)),
            Err(panic) => Some((Cause::Generator, format!("the run panics: {panic}"))),
        };
        let steps = checker.with_type(|model| model.steps().to_vec());
        Examination::begin(steps, &self.invariants, stopped)
    }
}

impl<T: Replicated> Debug for Simulation<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Simulation");
        fields.field("type", &T::NAME).field("driver", &self.driver).finish_non_exhaustive()
    }
}
