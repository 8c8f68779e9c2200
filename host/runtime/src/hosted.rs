//! The adapter from an engine to a driver.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_driver_api::EngineDriver;
use quorate_replicator::{Backend, Driver, Env, GroupId, OpenError, StateMachine};

use crate::driver::Configured;
use crate::offline::Offline;
use crate::start::start;
use crate::{
    HostConfig, MakeMachine, PendingSwitch, RestoreInput, RestoreReport, SwitchError,
    SwitchOptions, SwitchReport, VerifyReport,
};

/// A driver that runs a pure consensus engine as a [`Backend`].
#[derive(Clone, Debug)]
pub struct Hosted<D> {
    driver: D,
    config: HostConfig,
}

impl<D: EngineDriver> Hosted<D> {
    /// Hosts `driver` with this configuration.
    pub const fn new(driver: D, config: HostConfig) -> Self {
        Self { driver, config }
    }

    /// Validates a configuration without opening anything.
    ///
    /// # Errors
    ///
    /// Returns a message that describes the invalid setting and how to correct it.
    pub fn check(&self, config: &D::Config) -> Result<(), String> {
        self.driver.check(config)
    }

    /// Verifies the data directory of a stopped node without writing to it.
    ///
    /// Checks every log record and every checkpoint pair, and that replaying the log reproduces the
    /// recorded history. `machine` creates an empty state machine for a group.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, with its location and a remedy.
    pub fn verify(
        &self,
        config: &D::Config,
        env: &Env,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, OpenError> {
        let driver = &Configured { driver: &self.driver, config };
        Offline { driver, config: &self.config, env, machine }.verify()
    }

    /// Checks that a stopped node would get a snapshot if its state were set aside.
    ///
    /// It asks the engine of `group`, by default the first, and writes nothing.
    ///
    /// # Errors
    ///
    /// The driver offers no repair, or none for this node.
    pub fn check_repair(
        &self,
        config: &D::Config,
        env: &Env,
        machine: MakeMachine<'_>,
        group: Option<GroupId>,
    ) -> Result<(), OpenError> {
        let driver = &Configured { driver: &self.driver, config };
        Offline { driver, config: &self.config, env, machine }.check_repair(group)
    }

    /// Prepares the data of a stopped node for another driver to [take over](Self::take_over).
    ///
    /// Locks the directory and replays the log up to the last batch that is known to be decided.
    /// This changes no more than a normal start does. `machine` creates an empty state machine for
    /// a group.
    ///
    /// # Errors
    ///
    /// See [`SwitchError`].
    pub fn leave(
        &self,
        config: &D::Config,
        env: &Env,
        machine: MakeMachine<'_>,
        options: &SwitchOptions,
    ) -> Result<PendingSwitch, SwitchError> {
        let driver = &Configured { driver: &self.driver, config };
        Offline { driver, config: &self.config, env, machine }.leave(options)
    }

    /// Takes over the state that another driver [left](Self::leave).
    ///
    /// Backs up the directory, then writes the new data, reopens it and compares it with the old
    /// state. Finally it activates the new data for all groups atomically, with this node as the
    /// only voter. After a crash, either the old or the new data is active.
    ///
    /// `agrees` lets the caller run its own checks before the activation. At that point, `machine`
    /// has created a state machine for each group, and each holds the state of the new data.
    ///
    /// # Errors
    ///
    /// See [`SwitchError`]. An error from `agrees` is returned unchanged.
    pub fn take_over(
        &self,
        config: &D::Config,
        env: &Env,
        machine: MakeMachine<'_>,
        leaving: PendingSwitch,
        agrees: &dyn Fn() -> Result<(), SwitchError>,
    ) -> Result<SwitchReport, SwitchError> {
        let driver = &Configured { driver: &self.driver, config };
        Offline { driver, config: &self.config, env, machine }.take_over(leaving, agrees)
    }

    /// Creates a data directory from a backup, with this node as the only voter.
    ///
    /// The directory must have no data. It becomes usable only after the restored state has given
    /// the recorded history hashes. `machine` creates an empty state machine for a group.
    ///
    /// `other_outcomes` is the same override as [`SwitchOptions::accept_other_outcomes`].
    ///
    /// # Errors
    ///
    /// Returns the first problem. Nothing is restored then.
    pub fn restore(
        &self,
        config: &D::Config,
        env: &Env,
        machine: MakeMachine<'_>,
        input: RestoreInput<'_>,
        other_outcomes: Option<&str>,
    ) -> Result<RestoreReport, OpenError> {
        let driver = &Configured { driver: &self.driver, config };
        Offline { driver, config: &self.config, env, machine }.restore(input, other_outcomes)
    }
}

#[async_trait]
impl<D: EngineDriver> Driver for Hosted<D> {
    const NAME: &'static str = D::NAME;
    type Config = D::Config;

    async fn open(
        &self,
        config: D::Config,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError> {
        self.check(&config).map_err(|problem| OpenError::Config {
            problem: format!("[driver.{}]: {problem}", D::NAME),
        })?;
        start(&Configured { driver: &self.driver, config: &config }, &self.config, env, machine)
    }
}
