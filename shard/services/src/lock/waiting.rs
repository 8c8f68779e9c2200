//! The queries that wait for a lock to change hands.

use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::Kv;
use quorate_shard::kv::{ReadOptions, WaitingQuery};
use serde::Serialize;
use tokio::time::sleep;

use crate::lock::protocol;

/// How long a node holds one query. Bounds how late an observer notices that its node is cut off.
const WAIT: Duration = Duration::from_secs(5);

/// How often a waiter polls a node that does not hold its query.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn query(kind: u16, body: &impl Serialize) -> WaitingQuery {
    WaitingQuery::new(kind, body, WAIT, |time| Box::pin(sleep(time)))
}

/// Completes when a node's state shows that `holder` has the lock.
pub(crate) async fn granted(kv: &Kv, shard: &ShardKey, name: &str, holder: &str) {
    let (query, options) = (query(protocol::GRANTED, &(name, holder)), ReadOptions::local());
    loop {
        let is_granted = match kv.ask_waiting(shard, &query, options).await {
            Ok(is_granted) => is_granted,
            // The node may have too many waiting queries, so fall back to polling.
            Err(_) => {
                sleep(POLL_INTERVAL).await;
                let current = kv.ask(shard, protocol::HOLDER, &name, options).await;
                // The next request for the lock reports any error.
                let current: Option<(String, u64)> = current.unwrap_or_default();
                current.is_some_and(|(current, _)| current == holder)
            }
        };
        if is_granted {
            return;
        }
    }
}
