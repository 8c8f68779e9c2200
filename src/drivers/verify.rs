//! Verifies a data directory with the driver that wrote it.

use quorate_host::{MakeMachine, VerifyReport};

use super::{Drivers, or_built_in};
use crate::revocations::Revocations;
use crate::{Config, NodeError};

impl Drivers {
    /// Verifies a data directory without modifying it or starting the node.
    ///
    /// Checks every log record and checkpoint pair, and that replaying the log reproduces the
    /// recorded history hashes.
    ///
    /// `machine` creates an empty state machine for a group. `None` stands for the built-in store
    /// with the standard services.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and how to fix it.
    pub fn verify(
        &self,
        config: &Config,
        machine: Option<MakeMachine<'_>>,
    ) -> Result<Vec<VerifyReport>, NodeError> {
        self.checked_registry(config)?;
        let machine = or_built_in(machine, config);
        let reports = self.entry(&config.driver.kind).verify(config, &machine)?;
        Revocations::load(config, None, None)?;
        #[cfg(feature = "quic")]
        crate::stage_task::Stored::read(config)?;
        #[cfg(all(feature = "raft", feature = "quic"))]
        crate::forming::stored(config)?;
        Ok(reports)
    }
}
