//! Sets the state of a stopped node aside, if its driver can fetch a snapshot from the peers.

use std::path::PathBuf;

use quorate_host::{MakeMachine, data_dir_info};
use quorate_replicator::{GroupId, OpenError};

use super::Drivers;
use crate::{Config, NodeError};

impl Drivers {
    /// Sets the state of a stopped node aside, so that it gets a snapshot at its next start.
    ///
    /// Repairs `group`, or else all groups that the node has found to differ. Their logs and votes
    /// stay. Returns the groups, and the directory with their old states. The driver is read from
    /// the data directory, and `machine` creates an empty state machine for a group.
    ///
    /// # Errors
    ///
    /// The node is running, no group differs, or the disk fails. If the driver cannot repair this
    /// node, nothing is changed.
    pub fn repair(
        &self,
        config: &Config,
        group: Option<GroupId>,
        machine: MakeMachine<'_>,
    ) -> Result<(Vec<GroupId>, PathBuf), NodeError> {
        let mut config = config.clone();
        if let Some(info) = data_dir_info(&config.node.data_dir)? {
            self.registry(&config).check(&info.driver).map_err(|error| OpenError::Directory {
                directory: config.node.data_dir.display().to_string(),
                problem: format!("it has an {error}"),
            })?;
            config.node.id = info.node.number();
            (config.shard.groups, config.shard.added_groups) = (info.groups, info.added_groups);
            self.entry(&info.driver).check_repair(&config, machine, group)?;
        }
        Ok(quorate_host::repair(&config.node.data_dir, group)?)
    }
}
