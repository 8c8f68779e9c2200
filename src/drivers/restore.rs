//! Creates a data directory from the chunks of a backup.

use quorate_host::{MakeMachine, RestoreInput, RestoreReport};
use quorate_replicator::{ClusterId, SessionId};

use super::{Drivers, or_built_in};
use crate::{Config, NodeError};

impl Drivers {
    /// Creates the data directory of `config` from a backup, with the configured driver.
    ///
    /// The crate `quorate-backup` reads backups, and calls this. The node becomes the only voter,
    /// and positions start a new epoch. The call blocks until the restore is done.
    ///
    /// `machine` creates an empty state machine for a group. `None` stands for the built-in store
    /// with the standard services.
    ///
    /// If this build replays stored commands with different outcomes, the restore fails and names
    /// the difference. Pass that text as `other_outcomes` to restore anyway.
    ///
    /// # Errors
    ///
    /// The directory has data, the backup is corrupt, or the driver cannot take over its state.
    /// Nothing is restored then.
    pub fn restore(
        &self,
        config: &Config,
        input: RestoreInput<'_>,
        machine: Option<MakeMachine<'_>>,
        other_outcomes: Option<&str>,
    ) -> Result<RestoreReport, NodeError> {
        self.checked_registry(config)?;
        self.check_take_over(&config.driver.kind)?;
        let mut config = config.clone();
        if config.node.cluster.is_empty() {
            // Choose the cluster id now: a generated genesis needs it before the MANIFEST is
            // written.
            let random = SessionId::random().map_err(NodeError::Random)?;
            config.node.cluster = ClusterId::new(random.bytes()).to_string();
        }
        let machine = or_built_in(machine, &config);
        self.entry(&config.driver.kind).restore(&config, &machine, input, other_outcomes)
    }
}
