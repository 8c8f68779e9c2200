//! `quorate serve` processes, and quorate's own client.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_client::{Client, ClientConfig};
use quorate_replicator::{Durability, Health, NodeId, ShardKey};
use quorate_shard::kv::{PutOptions, ReadOptions};
use tokio::runtime::Runtime;

use super::rows::Cluster;
use super::store::{Connection, Store};
use crate::deployment::Deployment;
use crate::server;

/// How long a node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a cluster in `directory`, and opens `connections` to the leader of its first group.
pub(super) fn start(
    runtime: &Runtime,
    program: &Path,
    directory: &Path,
    cluster: Cluster,
    connections: usize,
) -> Result<Store> {
    let options = ["--driver", "raft", "--transport", cluster.transport];
    let deployment = Deployment::create(program, directory, &options, cluster.nodes)?;
    let groups = cluster.groups.to_string();
    let together =
        cluster.are_leaders_together.then_some(("QUORATE_SHARD_LEADERS_TOGETHER", "true"));
    let serve = |n| {
        deployment
            .start(n, |it| it.arg("serve").env("QUORATE_SHARD_GROUPS", &groups).envs(together))
    };
    let mut servers: Vec<_> = (1..=cluster.nodes).map(serve).collect::<Result<_>>()?;
    let mut config = deployment.client_config()?;
    config.groups = Some(cluster.groups.try_into()?);
    // Each attempt opens connections, and a node limits their rate.
    let pause = Duration::from_millis(250);
    let leader = server::wait_for(&mut servers, pause, |_| runtime.block_on(leader(&config)))?;
    config.nodes.retain(|node, _| *node == leader);
    let connect = |_| {
        let client = runtime.block_on(Client::connect(config.clone()))?;
        Ok(Arc::new(Link::new(client, cluster.namespaces)?) as _)
    };
    let connections = (0..connections).map(connect).collect::<Result<_>>()?;
    Ok(Store { connections, servers })
}

/// Returns the leader, if all nodes are ready.
async fn leader(config: &ClientConfig) -> Result<NodeId> {
    let client = Client::connect(config.clone()).await?;
    let leader = leader_among_nodes_of(&client).await;
    client.close().await;
    leader?.context("quorate has no leader")
}

async fn leader_among_nodes_of(client: &Client) -> Result<Option<NodeId>> {
    let mut leader = None;
    for (node, status) in client.statuses(STATUS_TIMEOUT).await {
        let status = status.map_err(|problem| anyhow!(problem))?;
        ensure!(status.health == Health::Ready, "{node} is {}", status.health);
        ensure!(status.durability == Durability::Disk, "{node} is not durable");
        if status.groups[0].leader == Some(node) {
            leader = Some(node);
        }
    }
    Ok(leader)
}

/// A client that spreads its keys over namespaces.
pub(crate) struct Link {
    client: Client,
    shards: Vec<ShardKey>,
}

impl Link {
    pub(crate) fn new(client: Client, namespaces: u64) -> Result<Self> {
        let shard = |number| ShardKey::new("quorate", &format!("bench{number}"));
        Ok(Self { client, shards: (0..namespaces).map(shard).collect::<Result<_, _>>()? })
    }

    /// Returns the namespace of a key, which is a decimal number.
    fn shard(&self, key: &[u8]) -> &ShardKey {
        let number = key.iter().fold(0, |number, digit| 10 * number + usize::from(digit - b'0'));
        &self.shards[number % self.shards.len()]
    }
}

#[async_trait]
impl Connection for Link {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.client.kv().put(self.shard(&key), &key, &value, PutOptions::default()).await?;
        Ok(())
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        let got = self.client.kv().get(self.shard(&key), &key, ReadOptions::default()).await?;
        Ok(got.entry.map(|entry| entry.value))
    }

    async fn leads(&self) -> Result<bool> {
        Ok(leader_among_nodes_of(&self.client).await?.is_some())
    }
}
