//! A Raft cluster answers correctly while disks and links fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_conformance::until;
use quorate_driver_api::Message;
use quorate_host_core::{CheckpointPolicy, Packet};
use quorate_replicator::{
    Backend, Batch, Bytes, Channel, CheckpointPairs, CheckpointReader, Consistency, Decision,
    Durability, Frame, GroupId, Health, NodeId, Outcomes, ProposeError, ReadError, RestoreError,
    SessionId, ShardKey, StateMachine, Transport,
};
use quorate_storage::{Fault, SimDisk};
use quorate_transport_memory::LinkFaults;

use crate::counter::{Counter, frame, shard};
use crate::raft_cluster::RaftCluster;

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(120);

/// Shorter than an election.
const SHORT: Duration = Duration::from_millis(100);

const SESSION: SessionId = SessionId::new([1; 16]);

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

/// Three nodes on simulated disks.
async fn cluster() -> (RaftCluster, BTreeMap<NodeId, SimDisk>) {
    cluster_with(CheckpointPolicy::default()).await
}

async fn cluster_with(checkpoint: CheckpointPolicy) -> (RaftCluster, BTreeMap<NodeId, SimDisk>) {
    let mut cluster = RaftCluster::new(3, Durability::Disk, Box::new(|| Box::<Counter>::default()));
    cluster.config.checkpoint = checkpoint;
    cluster.config.log.segment_bytes = 8 << 20;
    cluster.config.log.block_bytes_max = 64 << 10;
    let disks: BTreeMap<_, _> = (1..=3).map(|it| (node(it), SimDisk::new(it))).collect();
    for (node, disk) in &disks {
        cluster.set_disk(*node, Arc::new(disk.clone()));
    }
    let cluster = cluster.open().await;
    let opened = cluster.node(node(1)).propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    (cluster, disks)
}

/// Returns the count in a frame's reply.
fn counted(decision: &Decision) -> u64 {
    let Decision::Accept(commit) = decision else { panic!("{decision:?}") };
    u64::from_le_bytes(commit.reply.bytes().unwrap().as_ref().try_into().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_calls_end_at_their_deadline_and_say_why() {
    let (cluster, _) = cluster().await;
    let left = cluster.leader().await;
    for other in (1..=3).map(node).filter(|it| *it != left) {
        cluster.stop(other).await;
    }
    let left = cluster.node(left);
    let proposed = left.propose(frame(SESSION, 1, 0, vec![1]), SHORT).await;
    assert_eq!(proposed, Ok(Decision::Timeout));
    let read = left.read_barrier(&shard(), Consistency::Linearizable, SHORT).await;
    assert_eq!(read, Err(ReadError::Timeout));
    let decision = left.decision(&shard(), frame(SESSION, 1, 0, vec![]).id, SHORT).await;
    assert_eq!(decision, Err(ReadError::Timeout));
    // The leader steps down and reports the unreachable nodes.
    until("a reason", LONG, || left.status(), |left| left.groups[0].reason.is_some()).await;
    let status = left.status();
    let reason = status.groups[0].reason.clone().unwrap();
    assert_eq!(status.health, Health::Waiting { reason }, "it cannot decide, and says so");
    assert_eq!(left.status().groups[0].leader, None);
    // The same frame is decided once the quorum is back.
    let other = (1..=3).map(node).find(|it| *it != left.status().node).unwrap();
    cluster.start(other).await.unwrap();
    let decided = left.propose(frame(SESSION, 1, 0, vec![1]), LONG).await.unwrap();
    assert_eq!(counted(&decided), 1);
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_proposals_are_decided_by_the_next_leader() {
    let (cluster, _) = cluster().await;
    let leader = cluster.leader().await;
    let follower = (1..=3).map(node).find(|it| *it != leader).unwrap();
    let follower = cluster.node(follower);
    // Forwarded frames are now lost.
    cluster.hub.disconnect(leader);
    let mut waiting = Vec::new();
    for serial in 1..=64 {
        let follower = Arc::clone(&follower);
        waiting.push(tokio::spawn(async move {
            follower.propose(frame(SESSION, serial, 0, vec![1]), LONG).await.unwrap()
        }));
    }
    let mut counts = Vec::new();
    for proposal in waiting {
        counts.push(counted(&proposal.await.unwrap()));
    }
    counts.sort_unstable();
    assert_eq!(counts, (1..=64).collect::<Vec<_>>(), "each once");
    // The old leader catches up when it reconnects.
    let old = cluster.node(leader);
    cluster.hub.reconnect(leader);
    let decided = old.propose(frame(SESSION, 65, 0, vec![1]), LONG).await.unwrap();
    assert_eq!(counted(&decided), 65);
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_failed_disk_stops_and_the_others_continue() {
    let (cluster, disks) = cluster().await;
    let leader = cluster.leader().await;
    let failing = cluster.node(leader);
    let mut serial = 0;
    let mut accepted = 0;
    // Frames accepted before the fault stay valid, and the fault is a typed error.
    let error = loop {
        serial += 1;
        // A fault in a write of the inventory does not stop the node.
        disks[&leader].fail_at(disks[&leader].ops() + 3 + serial % 3, Fault::Eio);
        match failing.propose(frame(SESSION, serial, 0, vec![1]), LONG).await {
            Ok(decision) => accepted = counted(&decision),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, ProposeError::Faulted { .. }), "{error:?}");
    assert_eq!(accepted, serial - 1);
    let Health::Faulted { cause } = failing.status().health else { panic!("it stopped") };
    assert!(cause.contains("disk") || cause.contains("log"), "{cause}");
    cluster.stop(leader).await;
    let other = cluster.nodes().remove(0);
    // The failed frame may have been decided. The retry has the same id, so it counts once.
    let decided = other.propose(frame(SESSION, serial, 0, vec![1]), LONG).await.unwrap();
    assert_eq!(counted(&decided), serial);
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_full_disk_steps_down_and_the_others_continue() {
    // The leader's first checkpoint starts while the disk is full.
    let checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..CheckpointPolicy::default() };
    let (cluster, disks) = cluster_with(checkpoint).await;
    let leader = cluster.leader().await;
    let full = cluster.node(leader);
    disks[&leader].set_capacity(Some(disks[&leader].used()));
    // The leader fills its segments, then refuses with `StorageFull` and transfers leadership.
    let mut serial = 0;
    let payload = vec![7; 512 << 10];
    while full.status().health != Health::StorageFull {
        serial += 1;
        let proposed = full.propose(frame(SESSION, serial, serial, payload.clone()), SHORT).await;
        match proposed {
            Ok(Decision::Accept(_) | Decision::Timeout) | Err(ProposeError::StorageFull) => {}
            other => panic!("{other:?}"),
        }
    }
    let refused = full.propose(frame(SESSION, serial + 1, 0, vec![1]), LONG).await;
    assert_eq!(refused, Err(ProposeError::StorageFull));
    let other = (1..=3).map(node).find(|it| *it != leader).unwrap();
    let other = cluster.node(other);
    let decided =
        other.propose(frame(SESSION, serial + 2, serial + 2, vec![1]), LONG).await.unwrap();
    assert!(matches!(decided, Decision::Accept(_)), "{decided:?}");
    // The node participates again once it has space.
    disks[&leader].set_capacity(None);
    until("room", LONG, || full.status(), |full| full.health == Health::Ready).await;
    until("a checkpoint", LONG, || full.status(), |full| full.groups[0].checkpoint > 0).await;
    let decided =
        full.propose(frame(SESSION, serial + 3, serial + 3, vec![1]), LONG).await.unwrap();
    assert_eq!(counted(&decided), counted(&other_count(&other, serial + 4).await) - 1);
    cluster.close().await;
}

/// Leadership must not keep rotating among full nodes, or no leader may last long enough to answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_answered_while_all_disks_are_full() {
    let (cluster, disks) = cluster().await;
    // Give all disks the same capacity, even if one has preallocated less log. A node that cannot
    // store the batches that the others decide cannot answer reads.
    let room = disks.values().map(SimDisk::used).max();
    for disk in disks.values() {
        disk.set_capacity(room);
    }
    let nodes = cluster.nodes();
    let is_full = |node: &Arc<dyn Backend>| node.status().health == Health::StorageFull;
    let mut serial = 0;
    let payload = vec![7; 512 << 10];
    while !nodes.iter().all(is_full) {
        serial += 1;
        let node = &nodes[serial as usize % 3];
        let _ = node.propose(frame(SESSION, serial, serial, payload.clone()), SHORT).await;
    }
    for node in &nodes {
        let read = node.read_barrier(&shard(), Consistency::Linearizable, LONG).await;
        let status = || nodes.iter().map(|node| node.status()).collect::<Vec<_>>();
        assert!(read.is_ok(), "{read:?}: {:#?}", status());
    }
    cluster.close().await;
}

/// A follower's read takes two round trips: to the leader, and from the leader to its followers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_answered_over_high_latency_links() {
    let (cluster, _) = cluster().await;
    let leader = cluster.leader().await;
    let mut faults = LinkFaults::default();
    // Heartbeats are 60 ms apart, so three are in flight.
    (faults.delay_min, faults.delay_max) = (Duration::from_millis(90), Duration::from_millis(90));
    cluster.hub.set_faults(&faults).unwrap();
    let follower = (1..=3).map(node).find(|it| *it != leader).unwrap();
    let follower = cluster.node(follower);
    follower.read_barrier(&shard(), Consistency::Linearizable, LONG / 4).await.unwrap();
    cluster.close().await;
}

async fn other_count(other: &Arc<dyn Backend>, serial: u64) -> Decision {
    other.propose(frame(SESSION, serial, serial, vec![1]), LONG).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packets_from_a_non_member_are_ignored() {
    let (cluster, _) = cluster().await;
    let before = cluster.node(node(1)).status().groups.remove(0);
    let stranger = cluster.hub.connect(node(99));
    for to in (1..=3).map(node) {
        for bytes in [Bytes::new(), Bytes::from(vec![0xff; 1000]), Bytes::from(vec![1; 1 << 20])] {
            for channel in Channel::ALL {
                let _ = stranger.send(to, channel, bytes.clone());
                let message = Message { head: bytes.clone(), bodies: vec![bytes.clone()] };
                let packet = Packet::Engine(message).encode(GroupId::new(0));
                let _ = stranger.send(to, channel, packet);
                // A packet for a group that does not exist.
                let packet = Packet::Engine(Message::default()).encode(GroupId::new(9));
                let _ = stranger.send(to, channel, packet);
            }
        }
    }
    for serial in 1..=3 {
        let through = cluster.node(node(serial));
        let decided = through.propose(frame(SESSION, serial, 0, vec![1]), LONG).await.unwrap();
        assert_eq!(counted(&decided), serial);
        assert_eq!(through.status().health, Health::Ready);
    }
    let after = cluster.node(node(1)).status().groups.remove(0);
    assert_eq!(after.members, before.members);
    stranger.close().await;
    cluster.close().await;
}

/// A counter that panics in the checkpoint of the first group on the node `fails_at`.
#[derive(Debug)]
struct Failing {
    counter: Counter,
    node: u64,
    fails_at: Arc<AtomicU64>,
}

impl StateMachine for Failing {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.counter.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        assert_ne!(self.fails_at.load(Ordering::Relaxed), self.node, "injected panic");
        self.counter.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.counter.restore(reader)
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        self.counter.sibling(group)
    }
}

/// The process keeps sending liveness packets. Unless it also reports the stopped group, sleeping
/// followers wait for their leader forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_group_fails_over_without_affecting_other_groups() {
    let (fails_at, made) = (Arc::new(AtomicU64::new(0)), AtomicU64::new(0));
    let failing = Arc::clone(&fails_at);
    let machine = move || -> Box<dyn StateMachine> {
        let node = made.fetch_add(1, Ordering::Relaxed) + 1;
        let fails_at = Arc::clone(&failing);
        Box::new(Failing { counter: Counter::default(), node, fails_at })
    };
    let mut cluster = RaftCluster::new(3, Durability::Disk, Box::new(machine));
    cluster.config.groups = 2;
    cluster.config.checkpoint.interval = Duration::from_millis(500);
    let cluster = cluster.open().await;
    let shards = [0, 1].map(|group| {
        let names = (0..).map(|name: u32| ShardKey::new("org", &name.to_string()).unwrap());
        names.into_iter().find(|it| GroupId::of(it, 2).number() == group).unwrap()
    });
    let open = async |at: &Arc<dyn Backend>, shard: &ShardKey, session: u8| {
        let frame = Frame::open_session(SessionId::new([session; 16]), shard.clone());
        let opened = at.propose(frame, LONG).await;
        assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    };
    let leader = cluster.leader().await;
    let stops = cluster.node(leader);
    let other = cluster.node((1..=3).map(node).find(|it| *it != leader).unwrap());
    fails_at.store(leader.number(), Ordering::Relaxed);
    open(&stops, &shards[0], 1).await;
    let has_stopped = |health: &Health| match health {
        Health::Waiting { reason } => reason.starts_with("g0 has stopped on this node"),
        _ => false,
    };
    until("the end of the group", LONG, || stops.status().health, has_stopped).await;
    let led_by = || other.status().groups[0].leader;
    until("another leader", LONG, led_by, |it| it.is_some_and(|it| it != leader)).await;
    open(&other, &shards[0], 2).await;
    open(&stops, &shards[1], 3).await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_call_is_decided_by_several_groups() {
    let mut cluster = RaftCluster::new(3, Durability::Disk, Box::new(|| Box::<Counter>::default()));
    cluster.config.groups = 5;
    let cluster = cluster.open().await;
    // One frame for each of many shards, in one call.
    let shards: Vec<_> =
        (0..40).map(|number| ShardKey::new("org", &number.to_string()).unwrap()).collect();
    let at = cluster.node(node(2));
    for shard in &shards {
        let opened = at.propose(Frame::open_session(SESSION, shard.clone()), LONG).await;
        assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    }
    let frames = shards.iter().zip(1..).map(|(shard, serial)| {
        let id = quorate_replicator::FrameId { session: SESSION, serial };
        Frame::new(id, shard.clone(), vec![1])
    });
    let decisions = at.propose_many(frames.collect(), LONG).await.unwrap();
    for (shard, decision) in shards.iter().zip(&decisions) {
        let Decision::Accept(commit) = decision else { panic!("{decision:?}") };
        assert_eq!(commit.position.group, at.group(shard));
    }
    let groups: std::collections::BTreeSet<_> = shards.iter().map(|it| at.group(it)).collect();
    assert_eq!(groups.len(), 5, "40 names fall into every group");
    // The decisions survive a restart of all nodes.
    for number in 1..=3 {
        cluster.stop(node(number)).await;
    }
    for number in 1..=3 {
        cluster.start(node(number)).await.unwrap();
    }
    let at = cluster.node(node(3));
    for (shard, serial) in shards.iter().zip(1..) {
        let id = quorate_replicator::FrameId { session: SESSION, serial };
        let decision = at.decision(shard, id, LONG).await.unwrap();
        assert!(matches!(decision, Decision::Accept(_)), "{decision:?}");
    }
    cluster.close().await;
}
