//! Measures what it costs that `Stateless` keeps its frames, on one durable node. It needs Linux.
//!
//! Prints the rate and the bytes written with regular releases, beside a node at protocol version 6
//! that keeps nothing. Then prints the start and a late subscriber with a backlog. The benchmark
//! does not use criterion, because the growth of memory and disk matters here.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate::{Config, Cursor, Node, Position, Proposal, Scope, ShardKey, Stateless};

const CALLERS: usize = 64;
const MIB: u64 = 1 << 20;
const BACKLOG_BYTES: u64 = 1024 * MIB;

/// The program releases after this many bytes of payloads.
const RELEASE_BYTES: u64 = 32 * MIB;

async fn open(directory: &Path, protocol: u8) -> Node<()> {
    let mut config = Config::in_dir(directory);
    (config.node.protocol_max, config.node.open_within) = (protocol, Duration::from_secs(600));
    Node::open_with(config, Stateless).await.expect("the node opens")
}

/// Proposes `bytes` in payloads of `size`, and returns the last position.
async fn write(node: &Node<()>, bytes: u64, size: usize) -> Position {
    let namespace = ShardKey::new("acme", "bench").expect("the name is valid");
    let payload = bytes::Bytes::from(vec![7; size]);
    let caller = async |_| {
        let mut last = None;
        for _ in 0..bytes as usize / size / CALLERS {
            let decision = node.propose(&Proposal::new(&namespace, payload.clone())).await;
            last = decision.expect("the node has space").accepted().map(|it| it.position);
        }
        last.expect("the frame is accepted")
    };
    join_all((0..CALLERS).map(caller)).await.into_iter().max().expect("there are callers")
}

/// Returns the number after `key` in a file of this process.
fn of_process(file: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).expect("this is Linux");
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
    value.and_then(|it| it.parse().ok()).expect("the file has the key")
}

fn memory_mib() -> u64 {
    of_process("status", "VmRSS:") >> 10
}

async fn steady(protocol: u8, size: usize, total: u64) {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let node = open(directory.path(), protocol).await;
    let view = node.subscribe(Scope::All, Cursor::beginning(), |_, _| Ok(())).await;
    let view = view.expect("the node has no frames yet");
    let (began, before, mut levels) = (Instant::now(), of_process("io", "wchar:"), String::new());
    for _quarter in 0..4 {
        let (mut memory, mut disk) = (0, 0);
        for _ in 0..total / 4 / RELEASE_BYTES {
            let last = write(&node, RELEASE_BYTES, size).await;
            view.wait_handled(last).await.expect("the handler keeps up");
            let metrics = node.metrics();
            memory = memory.max(memory_mib());
            disk = disk.max((metrics.log_bytes + metrics.space.checkpoint_bytes) / MIB);
            if metrics.groups[0].kept_bytes > 0 {
                node.release(&view.cursor()).await.expect("the cursor is valid");
            }
        }
        levels += &format!(" {memory}/{disk}");
    }
    let rate = (total / size as u64) as f64 / began.elapsed().as_secs_f64();
    let written = (of_process("io", "wchar:") - before) as f64 / total as f64;
    println!("{protocol:>8} {size:>7} {rate:>9.0} {written:>16.2} {levels}");
    node.close().await.expect("the node closes");
}

async fn backlog() {
    let directory = tempfile::tempdir().expect("a directory can be created");
    let node = open(directory.path(), 7).await;
    let last = write(&node, BACKLOG_BYTES, 1024).await;
    node.close().await.expect("the node closes");
    drop(node);

    let began = Instant::now();
    let node = open(directory.path(), 7).await;
    let (start, file) = (began.elapsed(), node.metrics().space.checkpoint_bytes / MIB);
    let view = node.subscribe(Scope::All, Cursor::beginning(), |_, _| Ok(())).await;
    view.expect("all frames are kept").wait_handled(last).await.expect("all are delivered");
    println!(
        "a backlog of {} MiB: the checkpoint has {file} MiB, the start takes {start:.1?}, a late \
         handler {:.1?}, and the process then has {} MiB",
        BACKLOG_BYTES / MIB,
        began.elapsed() - start,
        memory_mib(),
    );
    node.close().await.expect("the node closes");
}

#[tokio::main]
async fn main() {
    println!("protocol payload  frames/s  written/payload  most MiB of memory/disk, by quarter");
    for (size, total) in [(64, 128 * MIB), (1024, 1024 * MIB), (64 << 10, 2048 * MIB)] {
        for protocol in [6, 7] {
            steady(protocol, size, total).await;
        }
    }
    backlog().await;
}
