//! The list of drivers from which a node is opened, verified, switched or restored.

#[cfg(feature = "hosted")]
mod entry;
#[cfg(feature = "hosted")]
mod host_config;
#[cfg(feature = "hosted")]
mod repair;
#[cfg(feature = "hosted")]
mod restore;
#[cfg(feature = "hosted")]
mod switch;
#[cfg(feature = "hosted")]
mod verify;

use std::collections::BTreeMap;
use std::fmt;
#[cfg(feature = "hosted")]
use std::sync::Arc;

#[cfg(feature = "hosted")]
use quorate_driver_api::EngineDriver;
use quorate_replicator::Registry;
#[cfg(feature = "hosted")]
use quorate_replicator::{Capabilities, Capability, OpenError};

#[cfg(feature = "hosted")]
use self::entry::{Entry, Factory};
#[cfg(feature = "hosted")]
pub(crate) use self::host_config::host_config;
#[cfg(feature = "hosted")]
pub use self::switch::SwitchReport;
use crate::{Config, ConfigError};

/// The consensus engines available to an application, by name.
///
/// Start from [`builtin::drivers`](crate::builtin::drivers), add a custom driver, and pass the list
/// to [`NodeBuilder::drivers`](crate::NodeBuilder::drivers). The same list verifies a data
/// directory and switches it between any two of its drivers.
///
/// Each driver gets the common settings, such as `[log]`, and its own table `[driver.NAME]`. The
/// methods ignore the transport, so they also serve a node with a custom one.
#[derive(Clone, Default)]
pub struct Drivers {
    #[cfg(feature = "hosted")]
    entries: Vec<(&'static str, Arc<dyn Entry>)>,
    /// Hints on how to enable drivers that this program may lack.
    hints: BTreeMap<&'static str, String>,
}

impl Drivers {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a hint on how to enable a driver. The hint is shown if the list lacks that driver.
    pub(crate) fn without(mut self, name: &'static str, hint: String) -> Self {
        self.hints.insert(name, hint);
        self
    }

    /// Returns a registry of the drivers, set up with the common settings in `config`.
    #[cfg_attr(not(feature = "hosted"), allow(unused_variables, reason = "the list is empty"))]
    pub fn registry(&self, config: &Config) -> Registry {
        let mut registry = Registry::new();
        for (name, hint) in &self.hints {
            registry = registry.without(name, hint);
        }
        #[cfg(feature = "hosted")]
        let registry = self.register(config, &host_config(config), registry);
        registry
    }

    /// Validates the common settings and the tables of all drivers without opening anything.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn check(&self, config: &Config) -> Result<(), ConfigError> {
        self.checked_registry(config)?;
        #[cfg(feature = "hosted")]
        self.entries.iter().try_for_each(|(_, entry)| entry.check(config))?;
        Ok(())
    }

    /// Checks the common settings and the names of drivers, and returns the registry.
    fn checked_registry(&self, config: &Config) -> Result<Registry, ConfigError> {
        config.check()?;
        let registry = self.registry(config);
        check_driver_names(config, &registry)?;
        Ok(registry)
    }
}

#[cfg(feature = "hosted")]
impl Drivers {
    /// Adds a driver under its name.
    ///
    /// # Panics
    ///
    /// Panics if the list already has a driver with the same name.
    #[must_use]
    pub fn with(self, driver: impl EngineDriver + Clone) -> Self {
        self.with_factory(move |_, _| driver.clone())
    }

    /// Like [`with`](Self::with), for a driver that depends on the configuration.
    ///
    /// `factory` gets the environment only when a node starts.
    pub(crate) fn with_factory<D: EngineDriver>(
        mut self,
        factory: impl Fn(&Config, Option<&quorate_replicator::Env>) -> D + Send + Sync + 'static,
    ) -> Self {
        assert!(self.find(D::NAME).is_none(), "two drivers are named {:?}", D::NAME);
        self.entries.push((D::NAME, Arc::new(Factory(Arc::new(factory)))));
        self
    }

    /// Returns the capabilities that a driver declares, or `None` if it is not in the list.
    pub fn capabilities(&self, name: &str) -> Option<Capabilities> {
        Some(self.find(name)?.capabilities())
    }

    /// Refuses a driver that has stated that it cannot start from existing data.
    fn check_take_over(&self, name: &str) -> Result<(), OpenError> {
        if self.capabilities(name).is_none_or(|it| it.offers(Capability::TakeOver)) {
            return Ok(());
        }
        let problem = format!("driver {name} does not take over existing data; choose another");
        Err(OpenError::Config { problem })
    }

    /// Adds the drivers that `registry` lacks, on a host with these settings.
    pub(crate) fn register(
        &self,
        config: &Config,
        host: &quorate_host::HostConfig,
        mut registry: Registry,
    ) -> Registry {
        for (name, entry) in &self.entries {
            if registry.check(name).is_err() {
                registry = entry.register(config, host.clone(), registry);
            }
        }
        registry
    }

    fn find(&self, name: &str) -> Option<&dyn Entry> {
        self.entries.iter().find(|(known, _)| *known == name).map(|(_, entry)| &**entry)
    }

    fn entry(&self, name: &str) -> &dyn Entry {
        self.find(name).expect("the name was checked against the registry")
    }
}

/// Returns the factory `machine`, or a factory of the built-in store if it is `None`.
#[cfg(feature = "hosted")]
fn or_built_in(
    machine: Option<quorate_host::MakeMachine<'_>>,
    config: &Config,
) -> impl Fn(crate::GroupId) -> Box<dyn crate::StateMachine> {
    move |group| match machine {
        Some(machine) => machine(group),
        None => Box::new(crate::services::offline_shards(config).build().0),
    }
}

impl fmt::Debug for Drivers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut list = f.debug_list();
        #[cfg(feature = "hosted")]
        list.entries(self.entries.iter().map(|(name, _)| name));
        list.finish()
    }
}

/// Checks that every driver named in the configuration is known.
pub(crate) fn check_driver_names(config: &Config, registry: &Registry) -> Result<(), ConfigError> {
    if let Err(unregistered) = registry.check(&config.driver.kind) {
        return Err(config.problem_with("driver.kind", format!("names an {unregistered}")));
    }
    for (name, location) in config.plugged_names("driver") {
        // The table of a driver that was left out of this build may stay in the file.
        if let Err(unregistered) = registry.check(&name)
            && unregistered.way_out.is_none()
        {
            return Err(config.problem_at(location, unregistered.to_string()));
        }
    }
    Ok(())
}
