//! The factory of Raft engines.

use quorate_driver_api::{Engine, EngineDriver, Founding, Inherited, Opening, Output, Recovered};
use quorate_replicator::{Capabilities, Capability, NodeId, Tolerance};

use crate::config::RaftConfig;
use crate::engine::RaftEngine;
use crate::switch;

/// The Raft driver.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftDriver;

impl EngineDriver for RaftDriver {
    // Stored in the MANIFEST; must not change.
    const NAME: &'static str = "raft";
    const CAPABILITIES: Capabilities = Capabilities::new(
        Tolerance::Crashes,
        &[Capability::Repair, Capability::MemberChanges, Capability::TakeOver],
    );
    type Config = RaftConfig;

    fn check(&self, config: &RaftConfig) -> Result<(), String> {
        config.check().map(drop).map_err(|error| error.to_string())
    }

    fn open(
        &self,
        config: &RaftConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        Ok(Box::new(RaftEngine::open(config, opening, out).map_err(|error| error.to_string())?))
    }

    fn take_for_decided(&self, _node: NodeId, log: &mut Recovered) -> Result<(), String> {
        switch::commit_whole_log(log).map_err(|error| error.to_string())
    }

    fn inherit(&self, config: &RaftConfig, inherited: &Inherited) -> Result<Founding, String> {
        self.check(config)?;
        Ok(switch::found_group(inherited))
    }
}
