//! Runs the queries of replicated types on threads that may block.

use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{ReadError, ShardKey};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::local::Local;

/// Each running query of this process takes a thread, and the others wait.
static THREADS: Semaphore = Semaphore::const_new(64);

impl Local {
    /// Like [`query`](Self::query), but delays neither the runtime nor consensus. A query that has
    /// begun runs to its end.
    pub(super) async fn slow_query(
        &self,
        shard: &ShardKey,
        query: Bytes,
    ) -> Result<Bytes, ReadError> {
        let gate = Arc::clone(&self.shards.world_of(shard)?.read_gate);
        let runtime = Handle::try_current().ok().filter(|_| gate.has_threads());
        let reading = gate.read().await;
        let Some(runtime) = runtime else { return self.query(shard, &query) };
        let (this, shard, thread) = (self.clone(), shard.clone(), THREADS.acquire().await);
        let answer =
            runtime.spawn_blocking(move || (this.query(&shard, &query), reading, thread).0);
        answer.await.unwrap_or(Err(ReadError::Closed))
    }
}
