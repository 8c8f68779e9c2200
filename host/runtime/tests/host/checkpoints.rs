//! Checkpoints are written in the background and never block other work.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_conformance::until;
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::HostConfig;
use quorate_replicator::{
    Backend, Batch, CheckpointPairs, CheckpointReader, Decision, Durability, Event, Frame, GroupId,
    NodeId, Outcomes, Pair, RestoreError, SessionId, ShardKey, StateMachine,
};
use quorate_storage::SimDisk;
use tokio::sync::oneshot;

use crate::cluster::Nodes;
use crate::counter::{Counter, frame, shard};
use crate::single::{Storage, open_single};

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const SESSION: SessionId = SessionId::new([1; 16]);

#[tokio::test]
async fn closing_node_stores_a_cheap_checkpoint_and_no_other() {
    for (payload_bytes, frames, is_stored) in [(100, 1, true), (512 << 10, 3, false)] {
        let (local, counter) = ((Local, LocalConfig::default()), || Box::<Counter>::default() as _);
        let cluster =
            Nodes::with_driver(local, 1, Durability::Disk, Box::new(counter)).open().await;
        let (id, payload) = (NodeId::new(1), vec![7; payload_bytes]);
        let node = cluster.node(id);
        let _ = node.propose(Frame::open_session(SESSION, shard()), LONG).await.unwrap();
        for serial in 1..=frames {
            let _ =
                node.propose(frame(SESSION, serial, serial, payload.clone()), LONG).await.unwrap();
        }
        let applied = node.status().groups[0].applied;
        cluster.stop(id).await;
        let stored = cluster.start(id).await.unwrap().status().groups[0].checkpoint;
        assert_eq!(stored, if is_stored { applied } else { 0 });
        cluster.close().await;
    }
}

/// Blocks a checkpoint's iterator until the test releases it.
#[derive(Debug)]
struct Gate {
    /// Reports the name of the thread that reads the first pair.
    reached: Option<oneshot::Sender<String>>,
    passed: Receiver<()>,
}

/// A counter whose first checkpoint takes as long as the test wants.
#[derive(Debug)]
struct Slow {
    counter: Counter,
    gate: Mutex<Option<Gate>>,
    begun: Arc<Mutex<Vec<String>>>,
}

fn this_thread() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}

impl StateMachine for Slow {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.counter.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.begun.lock().unwrap().push(this_thread());
        let pairs = self.counter.begin_checkpoint();
        let Some(Gate { mut reached, passed }) = self.gate.lock().unwrap().take() else {
            return pairs;
        };
        Box::new(pairs.inspect(move |_| {
            if let Some(reached) = reached.take() {
                reached.send(this_thread()).unwrap();
                passed.recv().unwrap();
            }
        }))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.counter.restore(reader)
    }
}

fn gate() -> (Gate, oneshot::Receiver<String>, Sender<()>) {
    let ((reached, at_gate), (pass, passed)) = (oneshot::channel(), mpsc::channel());
    (Gate { reached: Some(reached), passed }, at_gate, pass)
}

async fn accept(node: &dyn Backend, frame: Frame) {
    let decision = node.propose(frame, LONG).await.unwrap();
    assert!(matches!(decision, Decision::Accept(_)), "{decision:?}");
}

#[tokio::test]
async fn frames_are_applied_while_a_checkpoint_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let begun = Arc::<Mutex<Vec<String>>>::default();
    let (gate, at_gate, pass) = gate();
    let machine = Slow {
        counter: Counter::default(),
        gate: Mutex::new(Some(gate)),
        begun: Arc::clone(&begun),
    };
    let mut config = HostConfig::default();
    config.checkpoint.log_bytes = 1;
    let node = open_single(Local, Storage::Directory(directory.path()), config, machine).await;
    let mut events = node.admin().events();

    // The first batch makes a checkpoint due.
    accept(&*node, Frame::open_session(SESSION, shard())).await;
    let reader = at_gate.await.unwrap();
    assert_eq!(reader, "quorate-checkpoint");

    // The checkpoint is blocked at its first pair, but frames are still accepted.
    for serial in 1..=1000 {
        accept(&*node, frame(SESSION, serial, serial, vec![1])).await;
    }
    assert_eq!(node.status().groups[0].checkpoint, 0);
    assert_eq!(*begun.lock().unwrap(), ["quorate-apply"], "one at a time");

    pass.send(()).unwrap();
    let stored = loop {
        let next = std::future::poll_fn(|context| events.as_mut().poll_next(context));
        if let Some(Event::Checkpoint { index, .. }) = next.await {
            break index;
        }
    };
    assert_eq!(stored, 1, "it holds what was applied when it began");
    node.close().await.unwrap();
}

/// A counter whose checkpoint does not fit on the disk. Its siblings are plain counters.
#[derive(Debug, Default)]
struct Bulky(Counter);

impl StateMachine for Bulky {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.0.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let bulk = (0..40).map(|key: u32| Pair::put(key.to_le_bytes().to_vec(), vec![7; 1 << 20]));
        Box::new(self.0.begin_checkpoint().chain(bulk))
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        unreachable!("none was stored")
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        self.0.sibling(group)
    }
}

/// The jobs of other groups may free space, or install a snapshot that a group waits for.
#[tokio::test]
async fn checkpoint_waiting_for_space_blocks_no_other_group() {
    let disk = SimDisk::new(1);
    let mut config = HostConfig::default();
    (config.groups, config.checkpoint.log_bytes) = (2, 1);
    config.log.segment_bytes = 8 << 20;
    config.log.block_bytes_max = 64 << 10;
    disk.set_capacity(Some(48 << 20));
    let node = open_single(Local, Storage::Simulated(&disk), config, Bulky::default()).await;
    let of_group = |group| {
        let mut names = (0..).map(|name: u32| ShardKey::new("org", &name.to_string()).unwrap());
        names.find(|shard| GroupId::of(shard, 2).number() == group).unwrap()
    };
    for group in [0, 1] {
        accept(&*node, Frame::open_session(SESSION, of_group(group))).await;
    }
    let checkpoint = |group: usize| node.status().groups[group].checkpoint;
    until("the other is stored", LONG / 10, || checkpoint(1), |index| *index > 0).await;
    assert_eq!(checkpoint(0), 0);
    disk.set_capacity(None);
    until("there is room", LONG / 10, || checkpoint(0), |index| *index > 0).await;
    node.close().await.unwrap();
}

/// A pin can outlive its node, and another node may have opened the directory meanwhile.
#[tokio::test]
async fn pin_that_outlives_its_node_does_not_touch_the_files() {
    let disk = SimDisk::new(1);
    let open = async || {
        let mut config = HostConfig::default();
        config.checkpoint.log_bytes = 1;
        open_single(Local, Storage::Simulated(&disk), config, Counter::default()).await
    };
    let node = open().await;
    accept(&*node, Frame::open_session(SESSION, shard())).await;
    let checkpoint = |node: &dyn Backend| node.status().groups[0].checkpoint;
    until("the first is stored", LONG / 10, || checkpoint(&*node), |index| *index == 1).await;
    let pinned = node.admin().pinned(&shard()).await.unwrap();
    node.close().await.unwrap();

    let node = open().await;
    for serial in 1..=100 {
        accept(&*node, frame(SESSION, serial, serial, vec![1])).await;
    }
    until("others are stored", LONG / 10, || checkpoint(&*node), |index| *index > 50).await;
    node.close().await.unwrap();
    drop(pinned);

    let node = open().await;
    let decision = node.propose(frame(SESSION, 101, 101, vec![1]), LONG).await.unwrap();
    let Decision::Accept(accepted) = decision else { panic!("{decision:?}") };
    assert_eq!(accepted.reply.bytes().unwrap()[..], 101_u64.to_le_bytes(), "all are counted");
    node.close().await.unwrap();
}
