//! The driver, which opens an engine for each group.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_driver_api::{Engine, EngineDriver, Founding, Inherited, Opening, Output, Recovered};
use quorate_replicator::{Capabilities, Capability, NodeId, Tolerance};

use crate::config::QuorumConfig;
use crate::engine::inheriting;
use crate::engine::opening::open;
use crate::setup::{Setup, SetupError};

/// The quorum-vote driver.
#[derive(Clone, Debug, Default)]
pub struct QuorumDriver {
    /// The base for relative paths in the configuration.
    directory: PathBuf,
    given: BTreeMap<NodeId, Setup>,
}

impl QuorumDriver {
    /// Creates a driver that resolves relative paths in its configuration against `directory`.
    pub fn in_directory(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), ..Self::default() }
    }

    /// Creates a driver that uses the given genesis and keys for each node instead of reading
    /// files.
    pub fn with_setups(given: impl IntoIterator<Item = (NodeId, Setup)>) -> Self {
        Self { given: given.into_iter().collect(), ..Self::default() }
    }

    fn setup(&self, config: &QuorumConfig, node: NodeId) -> Result<Setup, SetupError> {
        match self.given.get(&node) {
            Some(setup) => Ok(setup.clone()),
            None => Setup::read(&self.directory, config),
        }
    }
}

impl EngineDriver for QuorumDriver {
    // The name is stored in data directories and must not change.
    const NAME: &'static str = "quorum";
    const CAPABILITIES: Capabilities = Capabilities::new(
        Tolerance::Lies,
        &[Capability::Repair, Capability::MemberChanges, Capability::TakeOver],
    );
    type Config = QuorumConfig;

    fn check(&self, config: &QuorumConfig) -> Result<(), String> {
        config.check().map(drop).map_err(|error| error.to_string())
    }

    fn open(
        &self,
        config: &QuorumConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let timing = config.check().map_err(|error| error.to_string())?;
        let setup = self.setup(config, opening.node).map_err(|error| error.to_string())?;
        Ok(Box::new(open(timing, setup, opening, out).map_err(|error| error.to_string())?))
    }

    fn take_for_decided(&self, node: NodeId, log: &mut Recovered) -> Result<(), String> {
        inheriting::take_for_decided(node, log).map_err(|error| error.to_string())
    }

    fn inherit(&self, config: &QuorumConfig, inherited: &Inherited) -> Result<Founding, String> {
        self.check(config)?;
        let setup = self.setup(config, inherited.node).map_err(|error| error.to_string())?;
        inheriting::found(&setup, inherited).map_err(|error| error.to_string())
    }
}
