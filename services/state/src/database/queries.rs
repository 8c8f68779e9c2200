//! Runs the queries of a database on the node that has it.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::own_disk::{Answer, Readers};
use quorate_replicator::{Bytes, ReadError, Replicator, ShardKey};
use quorate_shard::kv::ReadOptions;
use tokio::sync::Semaphore;

/// The most queries that run at once on a node. Each takes a thread, and the others wait.
const QUERIES_MAX: usize = 16;

/// Answers queries, in this process or through another node.
#[async_trait]
pub trait Queries: Debug + Send + Sync + 'static {
    /// Answers an encoded query from the database of the group of `shard`.
    ///
    /// # Errors
    ///
    /// The freshness was not confirmed in time, the query took too long, or the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect. A query that has begun runs to its end.
    async fn ask(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Answer, ReadError>;
}

/// The databases in this process.
#[derive(Debug)]
pub struct LocalQueries {
    replicator: Arc<dyn Replicator>,
    readers: Arc<dyn Readers>,
    permits: Arc<Semaphore>,
}

impl LocalQueries {
    /// `readers` must belong to the state machine of `replicator`.
    pub fn new(replicator: Arc<dyn Replicator>, readers: Arc<dyn Readers>) -> Self {
        Self { replicator, readers, permits: Arc::new(Semaphore::new(QUERIES_MAX)) }
    }
}

#[async_trait]
impl Queries for LocalQueries {
    async fn ask(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Answer, ReadError> {
        let ReadOptions { consistency, within, .. } = options;
        let began = tokio::time::Instant::now();
        let group = self.replicator.read_barrier(shard, consistency, within).await?.group;
        let answer = async {
            let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
            let readers = Arc::clone(&self.readers);
            let run = move || (readers.answer(group, &query), permit).0;
            let answered = tokio::task::spawn_blocking(run).await;
            answered.unwrap_or_else(|panic| Some(Answer::Failed(format!("`query`: {panic}"))))
        };
        let answer = tokio::time::timeout(within.saturating_sub(began.elapsed()), answer).await;
        answer.map_err(|_| ReadError::Timeout)?.ok_or(ReadError::Closed)
    }
}
