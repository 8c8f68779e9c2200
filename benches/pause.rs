//! Measures how long checkpoints delay applying, with a million keys that all go into the first
//! checkpoint. It does so for the key-value store, and for the map of a replicated type.
//!
//! Prints the longest gap between consecutive batches with and without a checkpoint in progress,
//! under the same load, and the time needed to start a checkpoint. The benchmark does not use
//! criterion, because the worst case matters here.

#[path = "common/typed.rs"]
mod typed;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{
    Backend, Batch, CheckpointPairs, CheckpointReader, Decision, Driver, Env, Event, Frame,
    FrameId, MonotonicClock, NodeId, Outcomes, RestoreError, SessionId, ShardKey, StateMachine,
};
use quorate_shard::{Shards, kv::Op};

const KEYS: u64 = 1_000_000;
const CLIENTS: u64 = 64;
const CHECKPOINTS: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Measurements taken on the engine thread.
#[derive(Debug, Default)]
struct Measurements {
    running: AtomicBool,
    gaps: Mutex<Gaps>,
}

#[derive(Debug, Default)]
struct Gaps {
    during: Vec<Duration>,
    between: Vec<Duration>,
    begin: Vec<Duration>,
    /// The time spent applying each batch during a checkpoint. The rest of a gap is spent waiting
    /// for frames, the disk or a CPU core.
    apply: Vec<Duration>,
}

#[derive(Debug)]
struct Watched {
    machine: Box<dyn StateMachine>,
    measurements: Arc<Measurements>,
    applied: Option<Instant>,
}

impl StateMachine for Watched {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        let begun = Instant::now();
        self.machine.apply(batch, outcomes);
        let now = Instant::now();
        if self.measurements.running.load(Ordering::SeqCst) {
            self.measurements.gaps.lock().expect("no thread panicked").apply.push(now - begun);
        }
        if let Some(before) = self.applied.replace(now) {
            let mut gaps = self.measurements.gaps.lock().expect("no thread panicked");
            let running = self.measurements.running.load(Ordering::SeqCst);
            if running { &mut gaps.during } else { &mut gaps.between }.push(now - before);
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let begun = Instant::now();
        let pairs = self.machine.begin_checkpoint();
        self.measurements.gaps.lock().expect("no thread panicked").begin.push(begun.elapsed());
        self.measurements.running.store(true, Ordering::SeqCst);
        pairs
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.machine.restore(reader)
    }
}

fn main() {
    // `cargo test --benches` only checks that each benchmark starts.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_time()
        .build()
        .expect("threads can be started");
    println!("\nThe key-value store:\n");
    runtime.block_on(measure(|key, value| Op::put(&key, &value).encode()));
    println!("\nA replicated type:\n");
    runtime.block_on(measure(typed::put));
}

/// Encodes the put of a key and a value.
type Put = fn([u8; 16], Bytes) -> Bytes;

async fn measure(put: Put) {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let directory = tempfile::tempdir_in(target).expect("a directory for the data");
    let measurements = Arc::<Measurements>::default();
    let machine = Box::new(Shards::builder().register::<typed::Table>().build().0);
    let machine = Watched { machine, measurements: Arc::clone(&measurements), applied: None };
    let mut config = HostConfig::default();
    // Delay the first checkpoint until all keys have been written.
    config.checkpoint.log_bytes = 120 << 20;
    let env = Env::new(NodeId::new(1), directory.path(), Arc::new(MonotonicClock::new()), 1);
    let hosted = Hosted::new(Local, config);
    let opened = hosted.open(LocalConfig::default(), env, Box::new(machine)).await;
    let node = opened.expect("a node opens on an empty directory");
    let mut events = node.admin().events();

    let mut filler = Client::open(&node, put, 0).await;
    filler.propose(vec![typed::activation()]).await;
    for _ in 0..KEYS / 1000 {
        filler.put(1000).await;
    }
    *measurements.gaps.lock().expect("no thread panicked") = Gaps::default();
    for number in 1..=CLIENTS {
        let mut client = Client::open(&node, put, number * (KEYS / CLIENTS)).await;
        tokio::spawn(async move { while client.put(1).await {} });
    }
    let mut stored = 0;
    while stored < CHECKPOINTS {
        let event = std::future::poll_fn(|context| events.as_mut().poll_next(context)).await;
        if let Some(Event::Checkpoint { .. }) = event {
            measurements.running.store(false, Ordering::SeqCst);
            stored += 1;
        }
    }
    node.close().await.expect("a node closes");
    let mut gaps = measurements.gaps.lock().expect("no thread panicked");
    let Gaps { during, between, begin, apply } = &mut *gaps;
    println!("| | count | p50 | p99.9 | longest |");
    println!("|---|--:|--:|--:|--:|");
    for (what, times) in [
        ("between two batches, during a checkpoint", during),
        ("between two batches, otherwise", between),
        ("applying one batch, during a checkpoint", apply),
        ("beginning a checkpoint", begin),
    ] {
        times.sort_unstable();
        let at =
            |share: f64| times.get((times.len() as f64 * share) as usize).or_else(|| times.last());
        let shown = [at(0.5), at(0.999), times.last()]
            .map(|time| format!("{:?}", time.copied().unwrap_or_default()));
        println!("| {what} | {} | {} |", times.len(), shown.join(" | "));
    }
}

/// Puts one key after the other.
struct Client {
    node: Arc<dyn Backend>,
    put: Put,
    shard: ShardKey,
    session: SessionId,
    serial: u64,
    number: u64,
}

impl Client {
    async fn open(node: &Arc<dyn Backend>, put: Put, number: u64) -> Self {
        let session = SessionId::random().expect("the system has a random source");
        let shard = ShardKey::new("org", "ns").expect("the shard key is valid");
        let opened = node.propose(Frame::open_session(session, shard.clone()), CALL_TIMEOUT).await;
        assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
        Self { node: Arc::clone(node), put, shard, session, serial: 1, number }
    }

    /// Puts `count` keys. Returns `false` once the node is closed.
    async fn put(&mut self, count: u64) -> bool {
        let payloads = (0..count).map(|_| {
            let spread = (self.number % KEYS).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut key = [0; 16];
            key[..8].copy_from_slice(&spread.to_be_bytes());
            self.number += 1;
            (self.put)(key, Bytes::from_static(&[7; 64]))
        });
        let payloads = payloads.collect();
        self.propose(payloads).await
    }

    async fn propose(&mut self, payloads: Vec<Bytes>) -> bool {
        let settled = self.serial;
        let frames = payloads.into_iter().map(|payload| {
            let id = FrameId { session: self.session, serial: self.serial };
            self.serial += 1;
            Frame { settled, ..Frame::new(id, self.shard.clone(), payload) }
        });
        self.node.propose_many(frames.collect(), CALL_TIMEOUT).await.is_ok()
    }
}
