//! Keeps an empty group from founding a second cluster.

use quorate_engine::GroupStores;
use quorate_replicator::{Env, OpenError};

use crate::HostConfig;

/// Returns why the group with this `stored` data must wait to be added, although `env` lists its
/// node as a founder. `directory` is the id of the data directory.
pub(crate) fn refusal(
    config: &HostConfig,
    env: &Env,
    directory: [u8; 16],
    stored: &GroupStores,
) -> Result<Option<String>, OpenError> {
    let (log, node) = (&stored.recovered, env.node);
    let is_empty =
        log.state.is_none() && log.entries.is_empty() && stored.checkpoints.latest().is_none();
    let Some(founder) = config.founder.as_ref().filter(|_| is_empty && env.members.contains(&node))
    else {
        return Ok(None);
    };
    let founds = match env.members.iter().all(|member| *member == node) {
        true => founder.founds_with(&directory),
        false => founder.founds_with_others(),
    };
    if founds.map_err(|error| OpenError::Config { problem: error.to_string() })? {
        return Ok(None);
    }
    let cause = founder.missing_permission().unwrap_or_else(|| {
        "another data directory has founded it; for a new cluster, run `quorate init-cluster` again"
            .into()
    });
    Ok(Some(format!(
        "{node} has no data, and waits to be added: mount its disk, or list the members as its \
         peers, and run `quorate member remove {node}` and `quorate member add {node}=HOST:PORT`. \
         It does not found the cluster, because {cause}"
    )))
}
