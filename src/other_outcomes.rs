//! Carries out [`NodeBuilder::accept_other_outcomes`](crate::NodeBuilder::accept_other_outcomes).

use quorate_host::{SwitchError, SwitchOptions, data_dir_info};
use quorate_replicator::{Durability, OpenError};
use quorate_shard::ShardsBuilder;

use crate::services::offline_shards;
use crate::{Config, Drivers, NodeError};

/// Returns the overrides for replay differences from all three sources: `given` by the builder, the
/// setting `node.consent`, and the file `CONSENT`.
///
/// The host reads that file, too, and reports a failure to do so.
pub(crate) fn consents(config: &Config, given: Option<String>) -> Option<String> {
    let is_stored = config.node.durability == Durability::Disk;
    let file =
        is_stored.then(|| std::fs::read(config.node.data_dir.join("CONSENT")).ok()).flatten();
    // Without these bytes, UTF-16 has the same text.
    let text = String::from_iter(file.into_iter().flatten().filter(|it| *it != 0).map(char::from));
    let text = format!("{text},{}", config.node.consent);
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '/');
    let ids = words.filter(|it| it.contains('/')).map(String::from);
    given.into_iter().chain(ids).reduce(|all, next| all + "," + &next)
}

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
        let machine = |_| {
            let shards = types.iter().fold(offline_shards(&config), |it, register| register(it));
            shards.build().0.into()
        };
        drivers.switch(&config, &stored.driver, &options, Some(&machine))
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
