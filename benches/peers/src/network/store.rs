//! A key-value store as the load generator sees it.

use std::sync::Arc;

use anyhow::Result;
use async_trait::async_trait;
use bytes::Bytes;

use crate::server::Server;

/// A connection to one server. It carries the requests of many clients at a time.
#[async_trait]
pub(crate) trait Connection: Send + Sync {
    /// Returns once the value is durable on a majority.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// Reads linearizably.
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>>;

    /// Returns whether the server is the leader.
    async fn leads(&self) -> Result<bool>;
}

/// A running cluster, and connections to its leader.
pub(super) struct Store {
    pub(super) connections: Vec<Arc<dyn Connection>>,
    pub(super) servers: Vec<Server>,
}
