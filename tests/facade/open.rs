//! `open` returns a ready node, and closes a node that does not become ready.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use quorate::plugin::{Clock, Driver, Env, Registry};
use quorate::*;
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_raft::RaftDriver;
use quorate_host::{HostConfig, Hosted};
use quorate_transport_memory::MemoryHub;
use tempfile::TempDir;

const FRAMES: u64 = 20;

/// Counts the frames that pass its gate.
#[derive(Debug)]
struct Counter {
    gate: Gate,
    count: Arc<AtomicU64>,
}

/// The action to take before counting a batch.
#[derive(Debug)]
enum Gate {
    Open,
    /// Signals its arrival, then blocks until the test releases it.
    Closed(mpsc::Sender<()>, Mutex<mpsc::Receiver<()>>),
    Panics,
}

impl Counter {
    fn new(gate: Gate) -> (Self, Arc<AtomicU64>) {
        let count = Arc::new(AtomicU64::new(0));
        (Self { gate, count: Arc::clone(&count) }, count)
    }
}

impl StateMachine for Counter {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        match &self.gate {
            Gate::Open => {}
            Gate::Closed(arrived, leave) => {
                let _ = arrived.send(());
                // A dropped sender opens the gate permanently.
                let _ = leave.lock().unwrap().recv();
            }
            Gate::Panics => panic!("planted"),
        }
        self.count.fetch_add(batch.frames.len() as u64, Ordering::Relaxed);
        batch.frames.iter().for_each(|_| outcomes.answer(Bytes::new()));
    }
    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let count = self.count.load(Ordering::Relaxed).to_le_bytes().to_vec();
        Box::new(std::iter::once(Pair::put("count", count)))
    }
    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        let (_, count) = reader.next()?.ok_or_else(|| RestoreError::new("count"))?;
        let count = (*count).try_into().map_err(|_| RestoreError::new("count"))?;
        self.count.store(u64::from_le_bytes(count), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns a gated machine, its arrival signal, the sender that releases it, and its count.
fn gated() -> (Counter, mpsc::Receiver<()>, mpsc::Sender<()>, Arc<AtomicU64>) {
    let (arrived, has_arrived) = mpsc::channel();
    let (leave, may_leave) = mpsc::channel();
    let (counter, count) = Counter::new(Gate::Closed(arrived, Mutex::new(may_leave)));
    (counter, has_arrived, leave, count)
}

/// A data directory with frames in its log.
async fn written() -> Result<TempDir, Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let node = Node::open_with(config(&directory), Counter::new(Gate::Open).0).await?;
    let (session, shard) = (node.session()?, ShardKey::new("o", "n")?);
    for _ in 0..FRAMES {
        session.propose(&shard, "frame", Duration::from_secs(60)).await?;
    }
    node.close().await?;
    Ok(directory)
}

fn config(directory: &TempDir) -> Config {
    let mut config = Config::in_dir(directory.path());
    // Without a closing checkpoint, each start replays the frames.
    config.checkpoint.interval = Duration::from_secs(3600);
    config
}

/// Checks that the directory is unlocked and still has every frame.
async fn check_intact(directory: &TempDir) -> Result<(), Box<dyn std::error::Error>> {
    let (counter, count) = Counter::new(Gate::Open);
    let node = Node::open_with(config(directory), counter).await?;
    assert_eq!(count.load(Ordering::Relaxed), FRAMES);
    Ok(node.close().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn open_returns_when_everything_accepted_before_is_applied()
-> Result<(), Box<dyn std::error::Error>> {
    let directory = written().await?;
    let (counter, has_arrived, leave, count) = gated();
    let opening = tokio::spawn(Node::open_with(config(&directory), counter));
    has_arrived.recv()?;
    assert!(!opening.is_finished(), "open returned before the replay finished");
    drop(leave);
    let node = opening.await??;
    assert_eq!(count.load(Ordering::Relaxed), FRAMES);
    assert_eq!(node.status().health, Health::Ready);
    node.close().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn zero_open_timeout_leaves_waiting_to_ready() -> Result<(), Box<dyn std::error::Error>> {
    let directory = written().await?;
    let (counter, has_arrived, leave, count) = gated();
    let mut config = config(&directory);
    config.node.open_within = Duration::ZERO;
    let node = Node::open_with(config, counter).await?;
    has_arrived.recv()?;
    assert_eq!(count.load(Ordering::Relaxed), 0);
    drop(leave);
    node.ready(Duration::from_secs(60)).await?;
    assert_eq!(count.load(Ordering::Relaxed), FRAMES);
    node.close().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_open_closes_the_node() -> Result<(), Box<dyn std::error::Error>> {
    let directory = written().await?;
    let (counter, has_arrived, leave, _) = gated();
    let opening = tokio::spawn(Node::open_with(config(&directory), counter));
    has_arrived.recv()?;
    opening.abort();
    assert!(opening.await.unwrap_err().is_cancelled());
    drop(leave);
    // The directory is released when the threads exit, and cancelling does not join them.
    loop {
        match check_intact(&directory).await {
            Err(error) if error.to_string().contains("in use") => tokio::task::yield_now().await,
            checked => return checked,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fault_during_replay_closes_the_node_and_reports_the_cause()
-> Result<(), Box<dyn std::error::Error>> {
    let directory = written().await?;
    let error = Node::open_with(config(&directory), Counter::new(Gate::Panics).0).await;
    let error = error.unwrap_err();
    assert!(matches!(error, NodeError::Stopped(_)), "{error:?}");
    assert!(error.to_string().contains("a panic at index"), "{error}");
    check_intact(&directory).await
}

/// Opens the local driver with a clock that makes every timeout expire.
struct TimeoutDriver;

#[derive(Debug, Default)]
struct JumpingClock(AtomicU64);

impl Clock for JumpingClock {
    fn now(&self) -> Duration {
        Duration::from_secs(3600 * self.0.fetch_add(1, Ordering::Relaxed))
    }
}

#[async_trait]
impl Driver for TimeoutDriver {
    const NAME: &'static str = "local";
    type Config = LocalConfig;

    async fn open(
        &self,
        config: LocalConfig,
        mut env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn plugin::Backend>, OpenError> {
        env.clock = Arc::new(JumpingClock::default());
        Hosted::new(Local, HostConfig::default()).open(config, env, machine).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_timeout_closes_the_node_and_reports_progress()
-> Result<(), Box<dyn std::error::Error>> {
    let directory = written().await?;
    let error = NodeBuilder::new(config(&directory))
        .registry(Registry::new().with(TimeoutDriver))
        .open_with(Counter::new(Gate::Open).0)
        .await
        .unwrap_err();
    assert!(matches!(error, NodeError::NotReady { .. }), "{error:?}");
    let message = error.to_string();
    assert!(message.starts_with("the node was not ready within 300s: "), "{message}");
    assert!(message.contains("; it had applied "), "{message}");
    assert!(message.ends_with("; to wait longer, increase node.open_within"), "{message}");
    check_intact(&directory).await
}

/// Replaying the log with a different state machine would silently lose the state.
#[cfg(feature = "raft")]
#[tokio::test(flavor = "multi_thread")]
async fn verify_switch_and_open_require_the_original_state_machine()
-> Result<(), Box<dyn std::error::Error>> {
    use quorate::builtin::{self, SwitchOptions};

    let directory = written().await?;
    let (mut config, options) = (config(&directory), SwitchOptions::default());
    let refusals = [
        builtin::drivers().verify(&config, None).map(drop).unwrap_err(),
        builtin::drivers().switch(&config, "raft", &options, None).map(drop).unwrap_err(),
        Node::open(config.clone()).await.map(drop).unwrap_err(),
    ];
    for refusal in refusals {
        let message = refusal.to_string();
        assert!(
            message.contains("to state machine `custom`, but this program has `kv"),
            "{message}"
        );
    }

    let machine = |_| -> Box<dyn StateMachine> { Box::new(Counter::new(Gate::Open).0) };
    let reports = builtin::drivers().verify(&config, Some(&machine))?;
    assert_eq!(reports[0].log_frames, FRAMES + 1, "including the frame that opened the session");
    builtin::drivers().switch(&config, "raft", &options, Some(&machine))?;
    config.driver.kind = "raft".into();
    let (counter, count) = Counter::new(Gate::Open);
    let node = Node::open_with(config, counter).await?;
    assert_eq!(count.load(Ordering::Relaxed), FRAMES);
    Ok(node.close().await?)
}

#[tokio::test]
async fn open_timeout_names_the_missing_founders() -> Result<(), Box<dyn std::error::Error>> {
    let config = Config::from_toml(
        "node = { founders = [1, 2], durability = \"memory\", open_within = \"10ms\" }\ndriver.kind = \"raft\"",
    )?;
    let error = NodeBuilder::new(config)
        .registry(Registry::new().with(Hosted::new(RaftDriver, HostConfig::default())))
        .transport(MemoryHub::new(1).connect(NodeId::new(1)))
        .open()
        .await
        .unwrap_err();
    assert!(error.to_string().contains("no contact with n2"), "{error}");
    Ok(())
}
