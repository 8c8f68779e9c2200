//! Writes data of protocol version 3 with each driver, or checks that all of it is still there.
//!
//! ```sh
//! stored_data write|check DIR
//! ```
//!
//! `DIR/quorum` must hold the output of `quorate init-cluster --driver quorum` for four nodes.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate::access::Right;
use quorate::events::{Append, Appended, GroupOptions, Place};
use quorate::kv::{DeleteOptions, PutOptions, ReadOptions};
use quorate::lock::LockOptions;
use quorate::{
    Config, GroupId, MemberChange, Node, NodeBuilder, NodeId, plugin::BackendExt as _, ShardKey,
};
use quorate_conformance::until;
use quorate_transport_memory::MemoryHub;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const WITHIN: Duration = Duration::from_secs(60);
const HOUR_MS: u64 = 60 * 60 * 1000;

/// The first namespace is in a checkpoint. The second is only in the log.
const NAMESPACES: [&str; 2] = ["checkpoint", "log"];

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, action, root] = &arguments[..] else { return Err("expected write|check DIR".into()) };
    for (driver, count) in [("local", 1), ("raft", 3), ("quorum", 4)] {
        let dir = Path::new(root).join(driver);
        match action.as_str() {
            "write" => write(&dir, driver, count).await?,
            "check" => check(&dir, driver, count).await?,
            _ => return Err(format!("unknown action `{action}`; expected write or check").into()),
        }
        println!("{action} {driver}: ok");
    }
    // Leaves the nodes of `write` as a crash would.
    std::process::exit(0)
}

async fn write(dir: &Path, driver: &str, count: u64) -> Result<()> {
    let nodes = open(dir, driver, count, "1s").await?;
    raise_protocol(&nodes[0]).await?;
    fill(&nodes[0], NAMESPACES[0]).await?;
    if driver == "raft" {
        let change = MemberChange::SetData { node: NodeId::new(2), data: "zone b".into() };
        nodes[0].replicator().change_members(change, WITHIN).await?;
    }
    for shard in nodes[0].backend().shard_of_each_group() {
        // A checkpoint follows a write.
        let end = nodes[0]
            .kv()
            .put(&shard, b"key", b"", PutOptions::default().within(WITHIN))
            .await?
            .position;
        for node in &nodes {
            let checkpoint = || node.status().groups[end.group.number() as usize].checkpoint;
            until("the node stores a checkpoint", WITHIN, checkpoint, |at| *at >= end.index).await;
        }
    }
    close(nodes).await?;
    let nodes = open(dir, driver, count, "1h").await?;
    fill(&nodes[0], NAMESPACES[1]).await?;
    fs::write(dir.join("expected.txt"), describe(&nodes[0]).await?)?;
    std::mem::forget(nodes);
    Ok(())
}

async fn check(dir: &Path, driver: &str, count: u64) -> Result<()> {
    let nodes = open(dir, driver, count, "1h").await?;
    let expected = fs::read_to_string(dir.join("expected.txt"))?;
    for node in &nodes {
        assert_eq!(describe(node).await?, expected, "{driver}, {}", node.status().node);
        assert!(node.status().groups[0].protocol >= Some(3));
    }
    fill(&nodes[0], "new").await?;
    close(nodes).await
}

async fn open(
    dir: &Path,
    driver: &str,
    count: u64,
    checkpoint_interval: &str,
) -> Result<Vec<Node>> {
    let hub = MemoryHub::new(1);
    let founders: Vec<_> = (1..=count).collect();
    let mut opening = JoinSet::new();
    for id in 1..=count {
        let home = dir.join(format!("n{id}"));
        let home = home.display();
        let config = Config::from_toml(&format!(
            "node = {{ id = {id}, founders = {founders:?}, data_dir = '{home}/data' }}
             log = {{ segment_bytes = 8388608, block_bytes_max = 4194304, spares = 1 }}
             shard.groups = 2
             checkpoint.interval = '{checkpoint_interval}'
             driver.kind = '{driver}'
             driver.quorum.genesis_file = '{home}/genesis.toml'
             driver.quorum.key_file = '{home}/validator.key'"
        ))?;
        let mut builder = NodeBuilder::new(config);
        if count > 1 {
            builder = builder.transport(hub.connect(NodeId::new(id)));
        }
        opening.spawn(builder.open());
    }
    opening.join_all().await.into_iter().map(|node| Ok(node?)).collect()
}

async fn close(nodes: Vec<Node>) -> Result<()> {
    for node in nodes {
        node.close().await?;
    }
    Ok(())
}

/// Writes until each group has protocol version 3.
async fn raise_protocol(node: &Node) -> Result<()> {
    for shard in node.backend().shard_of_each_group() {
        let group = node.backend().group(&shard).number() as usize;
        while node.status().groups[group].protocol < Some(3) {
            node.kv().put(&shard, b"key", b"", PutOptions::default().within(WITHIN)).await?;
        }
    }
    Ok(())
}

async fn fill(node: &Node, namespace: &str) -> Result<()> {
    let shard = ShardKey::new("acme", namespace)?;
    let put = || PutOptions::default().within(WITHIN);
    node.kv().put(&shard, b"changed", b"first", put()).await?;
    node.kv().put(&shard, b"changed", b"\x00\xff", put()).await?;
    node.kv().put(&shard, b"expiring", b"soon", put().ttl_ms(HOUR_MS)).await?;
    node.kv().put(&shard, b"deleted", b"", put()).await?;
    node.kv().delete(&shard, b"deleted", DeleteOptions::default().within(WITHIN)).await?;
    let lease = node.locks().grant_lease(&shard, Duration::from_millis(HOUR_MS), "worker").await?;
    std::mem::forget(lease.acquire("leased", LockOptions::default()).await?);
    std::mem::forget(lease);
    node.locks().acquire(&shard, "released", LockOptions::default()).await?.release().await?;
    let lock = LockOptions::default().ttl(Duration::from_millis(HOUR_MS));
    std::mem::forget(node.locks().acquire(&shard, "held", lock).await?);
    let events = Append::default().event("100").event("-30").status("open").label("owner", "ann");
    let appended = node.event_store().append(&shard, "account", Some(0), &events).await?;
    assert!(matches!(appended, Appended::Done { .. }));
    let timed = Append::default().typed_event("opened", "{}").at(SystemTime::UNIX_EPOCH);
    for stream in ["timed", "deleted"] {
        let _ = node.event_store().append(&shard, stream, Some(0), &timed).await?;
    }
    let _ = node.event_store().delete(&shard, "deleted", None).await?;
    node.event_store().join(&shard, "mail", GroupOptions::default()).await?.leave().await?;
    let other = GroupId::new(1 - node.backend().group(&shard).number());
    node.moves().move_to(&shard, other, WITHIN).await?;
    // Validators without signed frames refuse rules.
    if node.status().driver != "quorum" {
        node.access().grant(namespace, "*".parse()?, &[Right::Admin], WITHIN).await?;
    }
    Ok(())
}

async fn describe(node: &Node) -> Result<String> {
    let read = ReadOptions::default().within(WITHIN);
    let mut lines = Vec::new();
    for namespace in NAMESPACES {
        let shard = ShardKey::new("acme", namespace)?;
        lines.push(format!("{namespace}: in {}", node.moves().locate(&shard, WITHIN).await?.group));
        for key in ["changed", "expiring", "deleted"] {
            let entry = node.kv().get(&shard, key.as_bytes(), read).await?.entry;
            let entry = entry.map(|it| (it.value, it.created, it.modified, it.expires));
            lines.push(format!("key {key}: {entry:?}"));
        }
        for name in ["held", "leased"] {
            let info = node.locks().inspect(&shard, name, read).await?.ok_or("the lock is gone")?;
            let fields = (info.lock.holder, info.lock.token, info.since, info.lease);
            lines.push(format!("lock {name}: {fields:?}"));
        }
        lines.push(format!("released: {}", node.locks().statistics(&shard, read).await?.released));
        for group in node.event_store().groups(&shard, read).await? {
            lines.push(format!("group {}", group.name));
        }
        let feed = node.event_store().feed(&shard, Place::default(), 100, read).await?;
        for (stream, event) in feed.events {
            let fields =
                (event.number, event.revision, event.data, event.time_ms, event.event_type);
            lines.push(format!("event {stream}: {fields:?}"));
        }
        for policy in node.access().policies(WITHIN).await? {
            let is_admin = policy.allows_all(namespace, Right::Admin);
            lines.push(format!("policy {}: {is_admin}", policy.version()));
        }
    }
    lines.push(format!("member data: {:?}", node.status().groups[0].member_data));
    Ok(lines.join("\n"))
}
