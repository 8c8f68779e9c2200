//! A key-value store as the load generator sees it.

use std::sync::Arc;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;

use crate::server::Server;

/// A connection to one server. It carries the requests of many clients at a time.
#[async_trait]
pub(super) trait Connection: Send + Sync {
    /// Returns once the value is durable on a majority.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// Reads linearizably.
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>>;

    /// Returns whether the server is the leader.
    async fn leads(&self) -> Result<bool>;
}

/// A running cluster, and connections to its leader.
pub(super) struct Store {
    pub(super) name: String,
    pub(super) connections: Vec<Arc<dyn Connection>>,
    pub(super) servers: Vec<Server>,
}

impl Store {
    /// Fails if the leader has changed, because a follower's figures would be worse.
    pub(super) async fn check_leader(&self) -> Result<()> {
        let leads = self.connections[0].leads().await?;
        ensure!(leads, "the leader of {} changed; measure the row again", self.name);
        Ok(())
    }
}
