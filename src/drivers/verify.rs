//! Verifies a data directory with the driver that wrote it.

use quorate_host::{MakeMachine, VerifyReport};

use super::Drivers;
use crate::revocations::Revocations;
use crate::{Config, NodeError, services};

impl Drivers {
    /// Like [`builtin::verify`](crate::builtin::verify), for a directory of any driver in the list.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and how to fix it.
    pub fn verify(&self, config: &Config) -> Result<Vec<VerifyReport>, NodeError> {
        self.verify_with(config, &|_| Box::new(services::offline_shards(config).build().0))
    }

    /// Like [`verify`](Self::verify), for a custom state machine or custom shard services.
    ///
    /// `machine` creates an empty state machine for a group.
    ///
    /// # Errors
    ///
    /// See [`verify`](Self::verify).
    pub fn verify_with(
        &self,
        config: &Config,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, NodeError> {
        self.checked_registry(config)?;
        let reports = self.entry(&config.driver.kind).verify(config, machine)?;
        Revocations::load(config, None, None)?;
        #[cfg(feature = "quic")]
        crate::life::Stored::read(config)?;
        #[cfg(all(feature = "raft", feature = "quic"))]
        crate::forming::stored(config)?;
        Ok(reports)
    }
}
