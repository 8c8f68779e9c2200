//! Replicates the Unicode database with each driver, and kills a node of each cluster halfway.
//!
//! The code is the same for all drivers; only the configuration differs. The nodes run in this
//! process, with a network in memory, and with durable logs in a temporary directory.
//!
//! ```sh
//! cargo run --example replicate
//! cargo run --example replicate -- FILE     # other records, in the format of docs/import.md
//! ```

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use quorate::kv::Op;
use quorate::{
    Config, Consistency, Cursor, Decision, Frame, FrameId, Node, NodeBuilder, NodeId, Replicator,
    Scope, SessionId, ndjson,
};
use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_transport_memory::MemoryHub;
use tokio::time::timeout;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const UNICODE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/data/unicode.ndjson");

/// A session holds at most 1,024 frames that its proposer has not settled.
const FRAMES_PER_CALL: usize = 1000;

/// How long one step may take before the program gives up.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<()> {
    let frames = read_frames(&std::env::args().nth(1).unwrap_or_else(|| UNICODE.into()))?;
    let build = if cfg!(debug_assertions) { "debug" } else { "release" };
    println!("{} frames, durable, {build} build", frames.len());
    println!("driver  nodes  killed  frames/s  longest pause  replicas");
    for (driver, size) in [("local", 1), ("raft", 3), ("quorum", 4)] {
        replicate(driver, size, &frames).await?;
    }
    Ok(())
}

async fn replicate(driver: &str, size: u64, frames: &[Frame]) -> Result<()> {
    let (dir, hub) = (tempfile::tempdir()?, MemoryHub::new(1));
    write_validator_keys(dir.path(), size)?;
    let open = async |id: NodeId| -> Result<Node> {
        let config = configure(driver, id.number(), size, dir.path())?;
        Ok(NodeBuilder::new(config).transport(hub.connect(id)).open().await?)
    };
    let mut nodes = Vec::new();
    for id in 1..=size {
        nodes.push(open(NodeId::new(id)).await?);
    }
    for node in &nodes {
        node.ready(STEP_TIMEOUT).await?;
    }
    let session = Frame::open_session(frames[0].id.session, frames[0].shard.clone());
    propose(nodes[0].replicator(), &[session]).await?;

    let (started, mut pause, mut killed) = (Instant::now(), Duration::ZERO, None);
    let calls = frames.chunks(FRAMES_PER_CALL);
    let halfway = calls.len() / 2;
    for (number, call) in calls.enumerate() {
        let called = Instant::now();
        if number == halfway && size > 1 {
            killed = Some(kill_leader(&mut nodes).await?);
        }
        // Any node takes proposals, also for a session that began on another one.
        propose(nodes[0].replicator(), call).await?;
        pause = pause.max(called.elapsed());
    }
    let rate = frames.len() as f64 / started.elapsed().as_secs_f64();

    if let Some(id) = killed {
        nodes.push(open(id).await?);
    }
    for node in &nodes {
        timeout(STEP_TIMEOUT, compare(node, frames)).await??;
    }
    for node in nodes {
        node.close().await?;
    }
    let (killed, pause) =
        (killed.map_or_else(|| "-".into(), |id| id.to_string()), pause.as_millis());
    println!("{driver:6}  {size:5}  {killed:>6}  {rate:8.0}  {pause:10} ms  all equal");
    Ok(())
}

/// Proposes frames until all of them are accepted.
async fn propose(replicator: &Arc<dyn Replicator>, frames: &[Frame]) -> Result<()> {
    let (mut open, started) = (frames.to_vec(), Instant::now());
    while !open.is_empty() {
        if started.elapsed() > STEP_TIMEOUT {
            return Err(format!("no decision: the node is {}", replicator.health()).into());
        }
        let decisions = replicator.propose_many(open.clone(), Duration::from_secs(1)).await?;
        for (frame, decision) in std::mem::take(&mut open).into_iter().zip(decisions) {
            match decision {
                // Committed, on disk, and applied on this node.
                Decision::Accept(_) => {}
                Decision::Reject(why) => return Err(why.into()),
                // The outcome is unknown. A retry is safe: each frame id is applied only once.
                Decision::Timeout | Decision::Undecided => open.push(frame),
            }
        }
    }
    Ok(())
}

/// Checks that a replica has applied exactly these frames: each once, and in this order.
///
/// The nodes themselves compare hashes of the results, and a node that differs stops.
async fn compare(node: &Node, frames: &[Frame]) -> Result<()> {
    let (sender, applied) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |batch, _cursor| {
        batch.iter().try_for_each(|accepted| Ok(sender.send(accepted.frame.clone())?))
    });
    let level = Consistency::Linearizable;
    let newest = node.replicator().read_barrier(&frames[0].shard, level, STEP_TIMEOUT).await?;
    subscribed.await?.wait_handled(newest).await?;
    if Vec::from_iter(applied.try_iter()) != frames {
        return Err(format!("the replica on {} differs", node.status().node).into());
    }
    Ok(())
}

/// Cuts the leader off before it stops, so that it cannot hand over: the others see a crash.
async fn kill_leader(nodes: &mut Vec<Node>) -> Result<NodeId> {
    let leader = nodes[0].status().groups[0].leader;
    let node =
        nodes.remove(nodes.iter().position(|it| Some(it.status().node) == leader).unwrap_or(0));
    node.transport().ok_or("no transport")?.close().await;
    node.replicator().close().await?;
    Ok(node.status().node)
}

/// Returns the configuration of a node. `driver.kind` selects the protocol.
fn configure(driver: &str, id: u64, size: u64, dir: &Path) -> Result<Config> {
    let founders: Vec<_> = (1..=size).collect();
    let file = dir.join(format!("n{id}.toml"));
    let text = format!(
        "driver.kind = '{driver}'
         driver.quorum = {{ genesis_file = 'genesis.toml', key_file = 'n{id}.key' }}
         node = {{ id = {id}, founders = {founders:?}, data_dir = 'n{id}', open_within = '0s' }}
         retain.age = '1h'
         log = {{ segment_bytes = 8_388_608, spares = 1 }}"
    );
    fs::write(&file, text)?;
    Ok(Config::builder().file(file)?.build()?)
}

/// Writes the files that driver `quorum` reads, as `quorate init-cluster` does for a real cluster.
fn write_validator_keys(dir: &Path, size: u64) -> Result<()> {
    let mut validators = Vec::new();
    for node in 1..=size {
        let key = SigningKey::generate(Scheme::Ed25519)?;
        let path = dir.join(format!("n{node}.key"));
        let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(key.to_text().as_bytes())?;
        validators.push(Validator { node, power: 1, key: key.public().clone() });
    }
    let (cluster, drift_ms) = ([1; 16], 500);
    let genesis =
        Genesis::new(cluster, FaultModel::Byzantine, Scheme::Ed25519, drift_ms, validators);
    Ok(fs::write(dir.join("genesis.toml"), genesis?.to_toml())?)
}

/// Turns each record into a frame for the key-value store. A session and a serial identify it.
///
/// `Node::frame` would number the frames, but only `propose_many` keeps a thousand of them in order
/// with one flush.
fn read_frames(path: &str) -> Result<Vec<Frame>> {
    let text = fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let (session, mut frames) = (SessionId::random()?, Vec::new());
    for (serial, line) in (1..).zip(text.lines()) {
        let ndjson::Line { shard, key, value } = ndjson::parse(line.as_bytes(), serial)?;
        let op = match &value {
            Some(value) => Op::put(key.as_bytes(), value),
            None => Op::delete(key.as_bytes()),
        };
        // The session may forget the replies to earlier calls.
        let settled = serial - (serial - 1) % FRAMES_PER_CALL as u64;
        frames
            .push(Frame { settled, ..Frame::new(FrameId { session, serial }, shard, op.encode()) });
    }
    if frames.is_empty() {
        return Err(format!("{path} has no records").into());
    }
    Ok(frames)
}
