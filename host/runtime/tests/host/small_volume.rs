//! Nodes on volumes that are smaller than the log they should retain.

use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_certificate::FaultModel;
use quorate_conformance::{until, until_async};
use quorate_driver_api::EngineDriver;
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::Hosted;
use quorate_replicator::{
    Backend, Batch, CheckpointPairs, CheckpointReader, Decision, Driver, Durability, Frame, Health,
    NodeId, Outcomes, ProposeError, Remedy, RestoreError, SessionId, StateMachine,
};
use quorate_storage::{Disk as _, LOG_DIR, OpenMode};

use crate::cluster::{Maker, Nodes};
use crate::counter::{Counter, frame, shard};
use crate::quorum_cluster::QuorumCluster;
use crate::raft_cluster::RaftCluster;
use crate::volume::Volume;

const LONG: Duration = Duration::from_secs(60);
const SESSION: SessionId = SessionId::new([1; 16]);
const OTHER_SESSION: SessionId = SessionId::new([2; 16]);
const N1: NodeId = NodeId::new(1);

const SEGMENT_BYTES: u64 = 5 << 20;
/// Six segments and a checkpoint, like 100 MiB with the default segments.
const VOLUME_BYTES: u64 = 6 * SEGMENT_BYTES + (4 << 20);
const FRAME_BYTES: u64 = 512 << 10;
/// More frames than fit on the volume.
const FRAMES: u64 = VOLUME_BYTES / FRAME_BYTES + 1;

fn counter() -> Maker {
    Box::new(|| Box::<Counter>::default())
}

fn local() -> Nodes<Local> {
    Nodes::with_driver((Local, LocalConfig::default()), 1, Durability::Disk, counter())
}

/// Opens the cluster with n1 on a small volume.
async fn open<D: EngineDriver + Clone>(cluster: Nodes<D>) -> Nodes<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    open_on(cluster, Volume::new(VOLUME_BYTES)).await
}

async fn open_on<D: EngineDriver + Clone>(mut cluster: Nodes<D>, volume: Arc<Volume>) -> Nodes<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    cluster.config.log.segment_bytes = SEGMENT_BYTES;
    cluster.config.log.block_bytes_max = 1 << 20;
    cluster.set_disk(N1, volume);
    let cluster = cluster.open().await;
    let opened = cluster.node(N1).propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    cluster
}

/// Writes a frame and checks that no earlier one was lost; `false` if the disk is full.
async fn try_write(node: &dyn Backend, serial: u64) -> bool {
    let frame = frame(SESSION, serial, serial, vec![7; FRAME_BYTES as usize]);
    match node.propose(frame, LONG).await {
        Ok(Decision::Accept(commit)) => {
            assert_eq!(commit.reply.bytes().unwrap()[..], serial.to_le_bytes());
            true
        }
        Err(ProposeError::StorageFull) => false,
        other => panic!("frame {serial}: {other:?}"),
    }
}

/// Writes a frame, and waits for room if the node has none.
async fn write(node: &dyn Backend, serial: u64) {
    while !try_write(node, serial).await {
        until("room", LONG, || node.status(), |it| it.health == Health::Ready).await;
    }
}

/// Waits until a log of one segment has both of its spares.
async fn await_spares(volume: &Volume) {
    let files = || volume.list(LOG_DIR).unwrap();
    let has_spares = |it: &Vec<String>| it.len() == 3 && !it.iter().any(|it| it.ends_with(".tmp"));
    until("two spares", LONG, files, has_spares).await;
}

async fn write_more_than_fits_and_restart<D: EngineDriver + Clone>(cluster: Nodes<D>)
where
    Hosted<D>: Driver<Config = D::Config>,
{
    let cluster = open(cluster).await;
    for serial in 1..=FRAMES {
        write(&*cluster.node(N1), serial).await;
    }
    cluster.stop(N1).await;
    write(&*cluster.start(N1).await.unwrap(), FRAMES + 1).await;
    cluster.close().await;
}

#[tokio::test]
async fn local_node_keeps_accepting_writes() {
    write_more_than_fits_and_restart(local()).await;
}

#[tokio::test]
async fn raft_node_gives_up_log_kept_for_followers() {
    let mut cluster = RaftCluster::new(2, Durability::Disk, counter());
    cluster.driver_config.catch_up_bytes = 2 * VOLUME_BYTES;
    // The unused group has an entry in the first segment.
    cluster.config.groups = 2;
    write_more_than_fits_and_restart(cluster).await;
}

#[tokio::test]
async fn validator_keeps_accepting_writes() {
    let cluster = QuorumCluster::new(1, FaultModel::Crash, Durability::Disk, counter());
    write_more_than_fits_and_restart(cluster).await;
}

/// A counter whose checkpoints take until the sender of this channel is dropped.
#[derive(Debug)]
struct Gated(Counter, Arc<Mutex<Receiver<()>>>);

impl StateMachine for Gated {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.0.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let gate = Arc::clone(&self.1);
        Box::new(self.0.begin_checkpoint().inspect(move |_| _ = gate.lock().unwrap().recv()))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.0.restore(reader)
    }
}

#[tokio::test]
async fn writer_that_outruns_a_checkpoint_waits_for_it() {
    let (opener, gate) = channel();
    let gate = Arc::new(Mutex::new(gate));
    let machine: Maker = Box::new(move || Box::new(Gated(Counter::default(), Arc::clone(&gate))));
    let driver = (Local, LocalConfig::default());
    let cluster = open(Nodes::with_driver(driver, 1, Durability::Disk, machine)).await;
    let node = cluster.node(N1);
    let opened = node.propose(Frame::open_session(OTHER_SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    let writer = async {
        for serial in 1..=FRAMES {
            let frame = frame(SESSION, serial, serial, vec![7; FRAME_BYTES as usize]);
            let decision = node.propose(frame, LONG).await;
            assert!(matches!(decision, Ok(Decision::Accept(_))), "frame {serial}: {decision:?}");
        }
    };
    // No metric shows each shortage: the log can reach its limit while no bytes are missing.
    let opener = async {
        let mut frames = (1..).map(|serial| frame(OTHER_SESSION, serial, serial, Vec::new()));
        let propose_briefly = || node.propose(frames.next().unwrap(), Duration::from_millis(100));
        let refused = until_async("a refusal", LONG, propose_briefly, Result::is_err).await;
        assert_eq!(refused, Err(ProposeError::StorageFull));
        drop(opener);
    };
    tokio::join!(writer, opener);
    assert_eq!(node.admin().metrics().proposals_failed, 1, "a write that waits has not failed");
    cluster.close().await;
}

#[tokio::test]
async fn log_is_trimmed_before_the_volume_is_full() {
    let cluster = open(local()).await;
    let node = cluster.node(N1);
    for serial in 1..=5 * SEGMENT_BYTES / 2 / FRAME_BYTES {
        assert!(try_write(&*node, serial).await);
    }
    until("a trim", LONG, || node.status(), |it| it.groups[0].log_first > 1).await;
    cluster.close().await;
}

#[tokio::test]
async fn full_volume_recovers_once_trimming_is_allowed() {
    let mut cluster = local();
    cluster.config.trim_on_low_space = false;
    let mut cluster = open(cluster).await;
    let node = cluster.node(N1);
    // The fifth segment leaves no room for the second spare.
    let mut serial = 1;
    while serial <= 4 * SEGMENT_BYTES / FRAME_BYTES && try_write(&*node, serial).await {
        serial += 1;
    }
    let is_full = |it: &Health| *it == Health::StorageFull;
    until("a full disk", LONG, || node.status().health, is_full).await;
    assert_eq!(node.status().groups[0].log_first, 1);
    cluster.stop(N1).await;

    cluster.config.trim_on_low_space = true;
    let node = cluster.start(N1).await.unwrap();
    until("a trim", LONG, || node.status(), |it| it.groups[0].log_first > 1).await;
    write(&*node, serial).await;
    cluster.close().await;
}

#[tokio::test]
async fn full_disk_spares_the_log_that_must_rebuild_a_damaged_checkpoint() {
    async fn check<D: EngineDriver + Clone>(mut cluster: Nodes<D>)
    where
        Hosted<D>: Driver<Config = D::Config>,
    {
        cluster.config.scrub_interval = Duration::from_millis(50);
        // A timed checkpoint would rewrite the only pair, and so end the damage.
        cluster.config.checkpoint.interval = Duration::from_secs(1 << 30);
        let volume = Volume::new(VOLUME_BYTES);
        let cluster = open_on(cluster, Arc::clone(&volume)).await;
        let node = cluster.node(N1);
        write(&*node, 1).await;
        node.admin().checkpoint(LONG).await.unwrap();
        let (file, damaged) = ("checkpoint/g0.redb", node.status().groups[0].applied);
        volume.disk.zero(file, 4096..volume.open(file, OpenMode::Read).unwrap().len().unwrap());
        until("the finding", LONG, || node.admin().metrics().damage, |it| it.is_unmended).await;

        await_spares(&volume).await;
        let other = volume.open("other", OpenMode::Create).unwrap();
        other.set_len(volume.free_bytes().unwrap() - FRAME_BYTES).unwrap();
        // These frames use one of the spares, which the log cannot replace.
        let mut serial = 2;
        while serial <= 2 + SEGMENT_BYTES / FRAME_BYTES && try_write(&*node, serial).await {
            serial += 1;
        }
        let state = || (node.health(), node.status().groups[0].log_first);
        until("a full disk", LONG, state, |it| it.0 == Health::StorageFull || it.1 > 1).await;
        // If the shortage has hurried a checkpoint, that one has rewritten the pair.
        if state().1 > 1 {
            assert!(state().1 > damaged + 1, "the log begins at {}", state().1);
            until("the mending", LONG, || node.admin().metrics().damage, |it| !it.is_unmended)
                .await;
        }
        cluster.stop(N1).await;

        // The start needs room for a new checkpoint.
        cluster.set_disk(N1, Arc::new(volume.disk.clone()));
        volume.disk.set_capacity(None);
        write(&*cluster.start(N1).await.unwrap(), serial).await;
        cluster.close().await;
    }
    check(local()).await;
    check(RaftCluster::new(1, Durability::Disk, counter())).await;
    check(QuorumCluster::new(1, FaultModel::Crash, Durability::Disk, counter())).await;
}

#[tokio::test]
async fn node_without_descriptors_uses_its_spares_and_trims_nothing() {
    let volume = Volume::new(1 << 30);
    let cluster = open_on(local(), Arc::clone(&volume)).await;
    let node = cluster.node(N1);
    await_spares(&volume).await;
    // With a checkpoint, a trim needs no file, and so takes effect at once.
    write(&*node, 1).await;
    node.admin().checkpoint(LONG).await.unwrap();
    volume.disk.set_out_of_files(true);
    let mut serial = 2;
    while try_write(&*node, serial).await {
        serial += 1;
    }
    assert!(serial * FRAME_BYTES > 3 * SEGMENT_BYTES / 2, "frame {serial} is refused");
    let health = node.health();
    assert!(matches!(&health, Health::Waiting { reason } if reason.contains("open")), "{health}");

    volume.disk.set_out_of_files(false);
    write(&*node, serial).await;
    assert_eq!(node.status().groups[0].log_first, 1);
    cluster.close().await;
}

#[tokio::test]
async fn follower_has_room_for_a_snapshot() {
    let mut cluster = RaftCluster::new(3, Durability::Disk, counter());
    cluster.driver_config.catch_up_bytes = 0;
    cluster.config.retain.bytes = 0;
    cluster.config.checkpoint.interval = Duration::from_millis(100);
    cluster.config.log.spares = 1;
    let cluster = open(cluster).await;
    cluster.stop(N1).await;
    let others = cluster.nodes();
    write(&*others[0], 1).await;
    let missed = others[0].status().groups[0].applied;
    for serial in 2..=3 {
        write(&*others[0], serial).await;
    }
    for node in &others {
        until("a trim", LONG, || node.status(), |it| it.groups[0].log_first > missed).await;
    }
    let node = cluster.start(N1).await.unwrap();
    until("a snapshot", LONG, || node.status(), |it| it.groups[0].applied > missed).await;
    cluster.close().await;
}

#[tokio::test]
async fn node_names_set_aside_files_that_take_its_room_and_goes_on_without_them() {
    let (mut cluster, volume) = (local(), Volume::new(VOLUME_BYTES));
    (cluster.config.log.segment_bytes, cluster.config.log.block_bytes_max) =
        (SEGMENT_BYTES, 1 << 20);
    volume.create_dir_all("damaged-1").unwrap();
    volume.open("damaged-1/old", OpenMode::Create).unwrap().set_len(5 * SEGMENT_BYTES).unwrap();
    cluster.set_disk(N1, Arc::<Volume>::clone(&volume));
    let node = cluster.start(N1).await.unwrap();
    let state = || (node.health(), node.admin().metrics().damage.remedy);
    until("the advice", LONG, state, |it| it.1 == Some(Remedy::RemoveSetAside)).await;
    volume.remove("damaged-1/old").unwrap();
    until("room", LONG, state, |it| *it == (Health::Ready, None)).await;
    cluster.close().await;
}
