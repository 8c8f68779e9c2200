//! Runs the queries of a database on the node that has it.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::support::frozen_text::TOO_SLOW;
use quorate_replicator::support::own_disk::{Answer, Readers};
use quorate_replicator::{Backend, Bytes, ReadError, ShardKey};
use quorate_shard::kv::ReadOptions;
use tokio::sync::Semaphore;

/// Maximum number of running queries per node whose callers still wait. Further queries are queued.
const QUERIES_MAX: usize = 16;

/// Maximum number of threads for queries. A query keeps its thread until it ends, even if its
/// caller has stopped waiting.
const THREADS_MAX: usize = 64;

/// Answers queries, in this process or through another node.
#[async_trait]
pub trait Queries: Debug + Send + Sync + 'static {
    /// Answers an encoded query from the database of the group of `shard`.
    ///
    /// # Errors
    ///
    /// The freshness was not confirmed in time, or the node has stopped.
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
    backend: Arc<dyn Backend>,
    readers: Arc<dyn Readers>,
    slots: Semaphore,
    threads: Arc<Semaphore>,
}

impl LocalQueries {
    /// Creates a runner of queries. `readers` must belong to the state machine of `backend`.
    pub fn new(backend: Arc<dyn Backend>, readers: Arc<dyn Readers>) -> Self {
        let (slots, threads) = (Semaphore::new(QUERIES_MAX), Arc::new(Semaphore::new(THREADS_MAX)));
        Self { backend, readers, slots, threads }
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
        let group = self.backend.read_barrier(shard, consistency, within).await?.group;
        let mut stage = "it waited while 16 other queries ran";
        let answer = async {
            let _slot = self.slots.acquire().await.ok()?;
            stage = "it waited for queries that still run although their callers have timed out";
            let thread = Arc::clone(&self.threads).acquire_owned().await.ok()?;
            stage = "it still runs";
            let readers = Arc::clone(&self.readers);
            let run = move || (readers.answer(group, &query), thread).0;
            let answered = tokio::task::spawn_blocking(run).await;
            answered.unwrap_or_else(|panic| Some(Answer::Failed(format!("`query`: {panic}"))))
        };
        // Time out a little early, so that a remote caller learns the cause before its own timeout.
        let left = within.saturating_sub(began.elapsed()).mul_f32(0.95);
        match tokio::time::timeout(left, answer).await {
            Ok(answer) => answer.ok_or(ReadError::Closed),
            Err(_) => Ok(Answer::Failed(format!("{TOO_SLOW}: {stage}"))),
        }
    }
}
