//! Carries out [`NodeBuilder::accept_other_outcomes`](crate::NodeBuilder::accept_other_outcomes).
//!
//! After a code change, replaying the log can give *other outcomes* than were recorded, and the
//! node refuses to start. The operator can override that refusal with the id that the error names.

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

/// Lets a single node start although its changed code replays the log with other results than were
/// recorded. Before the node opens, this rewrites its data directory with the new results. Does
/// nothing if the replay shows no difference.
///
/// The error that refuses such a start names an id. `difference` lists the ids that the operator
/// has passed to override it. `types` registers the program's replicated types.
pub(crate) async fn accept(
    mut config: Config,
    drivers: Drivers,
    types: Vec<fn(ShardsBuilder) -> ShardsBuilder>,
    difference: String,
) -> Result<(), NodeError> {
    let runtime = tokio::runtime::Handle::try_current().map_err(|_| OpenError::NoRuntime)?;
    // The program may pass the override at every start. Leave a missing or unreadable directory to
    // the usual start, which creates or reports it.
    let Ok(Some(stored)) = data_dir_info(&config.node.data_dir) else { return Ok(()) };
    config.follow_secret();
    if config.cluster.has_secret() {
        config.node.id = stored.node.number();
    }
    // Reuse the code that converts a directory to another driver. With the same driver as its
    // target, it backs up the directory, replays the log, and stores the result.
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
        // There is nothing to accept.
        Err(NodeError::Switch(SwitchError::SameOutcomes | SwitchError::InMemory)) => {}
        Err(NodeError::Switch(error)) if !matches!(error, SwitchError::HasOtherMembers) => {
            return Err(error.into());
        }
        // The override does not apply, for example in a cluster. The usual start decides.
        Err(error) => tracing::warn!("accepted no other outcomes: {error}"),
    }
    Ok(())
}
