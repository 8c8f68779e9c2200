//! One entry of the list of drivers, with the driver's type erased.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_driver_api::EngineDriver;
use quorate_host::{
    HostConfig, Hosted, MakeMachine, PendingSwitch, RestoreInput, RestoreReport, SwitchError,
    SwitchOptions, SwitchReport, VerifyReport,
};
use quorate_replicator::{
    Backend, Capabilities, Driver, Env, GroupId, MonotonicClock, NodeId, OpenError, Registry,
    StateMachine,
};

use super::host_config::host_config;
use crate::{Config, ConfigError, NodeError};

/// The operations of a driver. Each reads the driver's table and the common settings from `config`.
pub(super) trait Entry: Send + Sync {
    /// See [`EngineDriver::CAPABILITIES`].
    fn capabilities(&self) -> Capabilities;

    /// Adds the driver to the registry that opens a node.
    fn register(&self, config: &Config, host: HostConfig, registry: Registry) -> Registry;

    /// Parses the driver's table and has the driver validate it.
    fn check(&self, config: &Config) -> Result<(), ConfigError>;

    /// See [`Hosted::verify`].
    fn verify(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, NodeError>;

    /// See [`Hosted::check_repair`].
    fn check_repair(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        group: Option<GroupId>,
    ) -> Result<(), NodeError>;

    /// See [`Hosted::leave`].
    fn leave(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        options: &SwitchOptions,
    ) -> Result<PendingSwitch, NodeError>;

    /// See [`Hosted::take_over`].
    fn take_over(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        pending: PendingSwitch,
        agrees: &dyn Fn() -> Result<(), SwitchError>,
    ) -> Result<SwitchReport, NodeError>;

    /// See [`Hosted::restore`].
    fn restore(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        input: RestoreInput<'_>,
        accepted: Option<&str>,
    ) -> Result<RestoreReport, NodeError>;
}

type MakeDriver<D> = Arc<dyn Fn(&Config, Option<&Env>) -> D + Send + Sync>;

/// Creates a driver for a configuration.
pub(super) struct Factory<D>(pub(super) MakeDriver<D>);

impl<D: EngineDriver> Factory<D> {
    fn hosted(&self, config: &Config) -> Hosted<D> {
        Hosted::new((self.0)(config, None), host_config(config))
    }

    fn table(config: &Config) -> Result<D::Config, ConfigError> {
        config.parse_table("driver", D::NAME)
    }
}

impl<D: EngineDriver> Entry for Factory<D> {
    fn capabilities(&self) -> Capabilities {
        D::CAPABILITIES
    }

    fn register(&self, config: &Config, host: HostConfig, registry: Registry) -> Registry {
        registry.with(Registered { make: Arc::clone(&self.0), config: config.clone(), host })
    }

    fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let checked = self.hosted(config).check(&Self::table(config)?);
        checked.map_err(|problem| table_problem(config, D::NAME, problem))
    }

    fn verify(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, NodeError> {
        let mut env = env(config);
        env.members = config.node.members();
        Ok(self.hosted(config).verify(&Self::table(config)?, &env, machine)?)
    }

    fn check_repair(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        group: Option<GroupId>,
    ) -> Result<(), NodeError> {
        let mut env = env(config);
        env.members = config.node.members();
        Ok(self.hosted(config).check_repair(&Self::table(config)?, &env, machine, group)?)
    }

    fn leave(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        options: &SwitchOptions,
    ) -> Result<PendingSwitch, NodeError> {
        Ok(self.hosted(config).leave(&Self::table(config)?, &env(config), machine, options)?)
    }

    fn take_over(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        pending: PendingSwitch,
        agrees: &dyn Fn() -> Result<(), SwitchError>,
    ) -> Result<SwitchReport, NodeError> {
        let table = Self::table(config)?;
        Ok(self.hosted(config).take_over(&table, &env(config), machine, pending, agrees)?)
    }

    fn restore(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
        input: RestoreInput<'_>,
        accepted: Option<&str>,
    ) -> Result<RestoreReport, NodeError> {
        Ok(self.hosted(config).restore(
            &Self::table(config)?,
            &env(config),
            machine,
            input,
            accepted,
        )?)
    }
}

/// Creates its driver when the node starts, because a program can pass a transport until then.
struct Registered<D> {
    make: MakeDriver<D>,
    config: Config,
    host: HostConfig,
}

#[async_trait]
impl<D: EngineDriver> Driver for Registered<D> {
    const NAME: &'static str = D::NAME;
    type Config = D::Config;

    async fn open(
        &self,
        table: D::Config,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError> {
        let driver = (self.make)(&self.config, Some(&env));
        Hosted::new(driver, self.host.clone()).open(table, env, machine).await
    }
}

/// Locates a problem at the driver's table, or at `driver.kind` if there is no table.
fn table_problem(config: &Config, driver: &str, problem: String) -> ConfigError {
    match config.plugged_table("driver", driver) {
        Some(table) => config.problem_at(table.location().span(), problem),
        None => config.problem_with("driver.kind", problem),
    }
}

/// Returns an environment for working on a stopped node's directory, with no other members.
fn env(config: &Config) -> Env {
    let node = NodeId::new(config.node.id);
    let mut env = Env::new(node, &config.node.data_dir, Arc::new(MonotonicClock::new()), 0);
    env.durability = config.node.durability;
    env
}
