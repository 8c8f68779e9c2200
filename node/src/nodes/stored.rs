//! The configuration of a stopped node, completed from its data directory.

use quorate::config::Durability;
use quorate::{Config, Origin, builtin};

use crate::exit::Failure;
use crate::plug_ins;
use crate::setup::founding::QUORUM;

/// Takes node, groups and driver from the data directory, unless the operator has set them.
///
/// An explicit value stays, so that opening the directory of another node still fails.
pub(crate) fn complete(config: &Config) -> Result<Config, Failure> {
    let mut completed = config.clone();
    let directory = &config.node.data_dir;
    if config.node.durability == Durability::Memory {
        return Ok(completed);
    }
    let Some(dir_info) = builtin::data_dir_info(directory).map_err(Failure::data)? else {
        return Ok(completed);
    };
    let is_unset = |key| config.origin(key) == Origin::Default;
    if is_unset("node.id") {
        completed.node.id = dir_info.node.number();
    }
    if is_unset("shard.groups") {
        completed.shard.groups = dir_info.groups;
    }
    if is_unset("shard.added_groups") {
        completed.shard.added_groups = dir_info.added_groups;
    }
    if is_unset("driver.kind")
        && plug_ins::drivers().registry(config).check(&dir_info.driver).is_ok()
    {
        completed.driver.kind = dir_info.driver;
        if completed.driver.kind == QUORUM
            && let Err(error) = builtin::genesis(&completed)
        {
            return Err(Failure::data(format!(
                "data directory {} has driver {QUORUM}, which needs the node's genesis and key; \
                 pass the configuration of {} with --config ({error})",
                directory.display(),
                dir_info.node
            )));
        }
    }
    Ok(completed)
}
