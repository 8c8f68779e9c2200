//! Replicates the Unicode database over QUIC with each driver, and kills each leader halfway.
//! `cargo run --example replicate -- FILE` takes other records, in the format of docs/import.md.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate::{Bytes, Config, Cursor, Node, Scope, ShardKey, found_cluster, kv::Op, ndjson};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const UNICODE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/data/unicode.ndjson");
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let path = std::env::args().nth(1).unwrap_or_else(|| UNICODE.into());
    let text =
        std::fs::read_to_string(&path).map_err(|why| format!("cannot read {path}: {why}"))?;
    let mut records = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let ndjson::Line { shard, key, value } = ndjson::parse(line.as_bytes(), number)?;
        let (key, value) = (key.as_bytes(), value.as_deref());
        records.push((shard, value.map_or_else(|| Op::delete(key), |v| Op::put(key, v)).encode()));
    }
    let build = if cfg!(debug_assertions) { "debug" } else { "release" };
    println!("{} frames, durable, {build} build", records.len());
    println!("driver  nodes  killed  frames/s  longest pause  replicas");
    for (driver, size) in [("local", 1), ("raft", 3), ("quorum", 4)] {
        replicate(driver, size, &records).await?;
    }
    Ok(())
}

async fn replicate(driver: &str, size: usize, records: &[(ShardKey, Bytes)]) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let configs = found_cluster(&directory, driver, &vec!["127.0.0.1:0"; size])?.nodes;
    let mut nodes = try_join_all(configs.iter().map(open)).await?;
    let (started, mut last, mut pause) = (Instant::now(), Instant::now(), Duration::ZERO);
    let mut report = |_, _: &_| (pause, last) = (pause.max(last.elapsed()), Instant::now());
    let (first_half, second_half) = records.split_at(records.len() / 2);
    nodes[0].propose_all(first_half.iter().cloned(), PATIENCE, &mut report).await?;

    // Cut the leader off before it stops, so that it cannot hand over: the others see a crash.
    let leader = nodes[0].status().groups[0].leader.filter(|_| size > 1);
    let killed = nodes.iter().position(|node| Some(node.status().node) == leader);
    if let Some(node) = killed.map(|at| nodes.remove(at)) {
        node.transport().ok_or("no transport")?.close().await;
        node.close().await?;
    }
    nodes[0].propose_all(second_half.iter().cloned(), PATIENCE, &mut report).await?;
    let (rate, pause) = (records.len() as f64 / started.elapsed().as_secs_f64(), pause.as_millis());

    nodes.extend(try_join_all(killed.map(|at| open(&configs[at]))).await?);
    try_join_all(nodes.iter().map(|node| compare(node, records))).await?;
    try_join_all(nodes.iter().map(Node::close)).await?;
    let killed = leader.map_or_else(|| "-".into(), |id| id.to_string());
    println!("{driver:6}  {size:5}  {killed:>6}  {rate:8.0}  {pause:10} ms  all equal");
    Ok(())
}

async fn open(config: &Config) -> Result<Node> {
    let mut config = config.clone();
    // Keep the whole log for `compare`, in small files.
    (config.retain.age, config.log.segment_bytes, config.log.spares) = (60 * PATIENCE, 8 << 20, 1);
    Ok(Node::open(config).await?)
}

/// Checks that a replica has applied exactly these records: each once, and in this order.
async fn compare(node: &Node, records: &[(ShardKey, Bytes)]) -> Result<()> {
    let (sender, applied) = std::sync::mpsc::channel();
    let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |batch, _cursor| {
        Ok(batch.iter().try_for_each(|accepted| sender.send(accepted.frame.clone()))?)
    });
    let (shard, _) = records.first().ok_or("the file has no records")?;
    let newest = node.replicator().read_barrier(shard, Default::default(), PATIENCE).await?;
    subscribed.await?.wait_handled(newest).await?;
    let is_equal =
        applied.try_iter().map(|frame| (frame.shard, frame.payload)).eq(records.iter().cloned());
    Ok(is_equal.then_some(()).ok_or("the replicas differ")?)
}
