//! Carries out [`NodeBuilder::accept_other_outcomes`](crate::NodeBuilder::accept_other_outcomes).

use quorate_host::{SwitchError, SwitchOptions, data_dir_info};
use quorate_replicator::OpenError;
use quorate_shard::ShardsBuilder;

use crate::{Config, Drivers, NodeError};

pub(crate) async fn accept(
    mut config: Config,
    drivers: Drivers,
    types: Vec<fn(ShardsBuilder) -> ShardsBuilder>,
    difference: String,
) -> Result<(), NodeError> {
    let runtime = tokio::runtime::Handle::try_current().map_err(|_| OpenError::NoRuntime)?;
    // The call may stay in a program, so all that is no difference is left to the usual start.
    let Ok(Some(stored)) = data_dir_info(&config.node.data_dir) else { return Ok(()) };
    config.follow_secret();
    if config.cluster.has_secret() {
        config.node.id = stored.node.number();
    }
    let mut options = SwitchOptions::default();
    (options.accept_other_outcomes, options.allow_same_driver) = (Some(difference), true);
    let switched = runtime.spawn_blocking(move || {
        let register = |shards| types.iter().fold(shards, |shards, register| register(shards));
        drivers.switch_extended(&config, &stored.driver, &options, &register)
    });
    match switched.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
        Ok(report) => {
            let copy = report.backup.display();
            tracing::warn!(
                "accepted other outcomes; effects are held, and the old data is in {copy}"
            );
        }
        Err(NodeError::Switch(SwitchError::SameOutcomes | SwitchError::InMemory)) => {}
        Err(NodeError::Switch(error)) if !matches!(error, SwitchError::HasOtherMembers) => {
            return Err(error.into());
        }
        Err(error) => tracing::warn!("accepted no other outcomes: {error}"),
    }
    Ok(())
}
