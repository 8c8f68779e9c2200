//! `quorate release`: lets the nodes delete old frames (accepted writes).
//!
//! The state machine `Stateless` keeps every frame for subscribers until it is *released*. A
//! *cursor* is a subscriber's bookmark: one log position for each consensus group.

use std::time::Duration;

use quorate::plugin::{Backend, BackendExt as _};
use quorate::{Consistency, Cursor};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::operating::release_args::ReleaseArgs;
use crate::terminal::output::print_as;

/// Runs `quorate release` on the running cluster or the existing data directory that `spec` names.
pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &ReleaseArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let target = spec.open_any_existing().await?;
    let result = release(&*target.backend(), arguments.cursor.clone(), within.time(), output).await;
    target.close(result).await
}

/// Releases the frames up to `cursor`, and prints where subscribers can still resume.
///
/// `None` stands for `--all`, and releases every frame that has been accepted so far.
async fn release(
    backend: &dyn Backend,
    cursor: Option<Cursor>,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let cursor = match cursor {
        Some(cursor) => cursor,
        None => applied(backend, within).await?,
    };
    backend.admin().release(&cursor, within).await.map_err(Failure::service)?;
    let as_json = || json!({ "cursor": cursor.to_string() });
    print_as(output, as_json, || format!("released; subscribers can resume {cursor}"))?;
    Ok(Exit::Done)
}

/// Returns the cursor after all frames that were accepted before this call. Unlike `Cursor::now`,
/// it has explicit positions, which show the operator where subscribers can resume.
async fn applied(backend: &dyn Backend, within: Duration) -> Result<Cursor, Failure> {
    let mut positions = Vec::new();
    // A linearizable read barrier returns the applied position of one group. It takes a namespace
    // (`shard`) instead of a group, so use any one namespace of each group.
    for shard in backend.shard_of_each_active_group() {
        let barrier = backend.read_barrier(&shard, Consistency::Linearizable, within);
        positions.push(barrier.await.map_err(Failure::service)?);
    }
    Ok(Cursor::after(positions))
}
