//! Limits on the concurrency, rate, size and duration of transfers.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use quorate_host::SnapshotsConfig;
use quorate_host_core::SnapshotOffer;
use quorate_replicator::{BulkId, BulkOffer, BulkSink, GroupId, NodeId};
use quorate_storage::{Disk, DiskFile, MemoryDisk, OpenMode, SimDisk};

use super::fixture::{GROUP, Node, assert_same, hub, pairs, write};

fn config(change: impl FnOnce(&mut SnapshotsConfig)) -> SnapshotsConfig {
    let mut config = SnapshotsConfig::default();
    change(&mut config);
    config
}

fn offer(group: u32, id: u128, bytes: u64) -> BulkOffer {
    let head = SnapshotOffer { group: GroupId::new(group), index: 7, head: Bytes::new() };
    BulkOffer { id: BulkId(id), bytes, head: head.encode().unwrap() }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_receives_are_limited_and_interrupted_ones_are_evicted() {
    let hub = hub();
    let disk = Arc::new(MemoryDisk::new());
    let node = Node::on(&hub, 1, disk, 4, config(|it| it.receives_max = 2)).unwrap();
    let peer = NodeId::new(2);
    let mut first = node.snapshots.offer(peer, offer(0, 1, 1000)).unwrap();
    first.write(vec![b'q'; 5].into()).await.unwrap();
    let second = node.snapshots.offer(peer, offer(1, 2, 1000)).unwrap();
    let refused = node.snapshots.offer(peer, offer(2, 3, 1000)).unwrap_err().to_string();
    assert!(refused.contains("already receiving 2 snapshots"), "{refused}");
    // Resuming a transfer needs no further permit.
    drop(first);
    let first = node.snapshots.offer(peer, offer(0, 1, 1000)).unwrap();
    assert_eq!(first.resume_at(), 5);
    drop(second);
    let third = node.snapshots.offer(peer, offer(2, 3, 1000)).unwrap();
    assert_eq!(node.snapshots.progress(GroupId::new(1)), []);
    assert_eq!(node.snapshots.progress(GROUP)[0].done, 5);
    let display = node.snapshots.progress(GROUP)[0].to_string();
    assert_eq!(display, "snapshot at index 7: 5 B of 1000 B received");
    drop((first, third));
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_transfer_expires_unless_resumed() {
    let hub = hub();
    let disk = SimDisk::new(1);
    let hasty = config(|it| it.kept_for = Duration::from_millis(20));
    let node = Node::on(&hub, 1, Arc::new(disk.clone()), 1, hasty).unwrap();
    let peer = NodeId::new(2);
    let first = node.snapshots.offer(peer, offer(0, 1, 1000)).unwrap();
    drop(first);
    let second = node.snapshots.offer(peer, offer(0, 1, 1000)).unwrap();
    tokio::time::sleep(Duration::from_millis(40)).await;
    assert_eq!(node.snapshots.progress(GROUP).len(), 1, "the second attempt is under way");
    drop(second);
    let forgotten = async {
        let is_there = || disk.files().contains_key("checkpoint/g0.stage");
        while is_there() || !node.snapshots.progress(GROUP).is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), forgotten).await.unwrap();
    node.close().await;
}

/// A disk that reports the listed amounts of free space in order, and then repeats the last.
#[derive(Debug)]
struct Tight(MemoryDisk, Mutex<Vec<u64>>);

impl Disk for Tight {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn free_bytes(&self) -> Option<u64> {
        let mut free = self.1.lock().unwrap();
        if free.len() > 1 { Some(free.remove(0)) } else { free.last().copied() }
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn fmt::Debug + Send + Sync>> {
        self.0.lock(path)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_leaves_disk_space_for_the_log() {
    let hub = hub();
    let mut sender = Node::new(&hub, 1);
    sender.write(7, pairs(1, 100, 1000));
    let (least, enough) = (50_000, 1 << 30);
    // Space runs out before the transfer, during it, or never.
    for (receiver, free, arrives) in [
        (2, vec![least + 1000], false),
        (3, vec![enough, enough, least], false),
        (4, vec![enough], true),
    ] {
        let disk = Arc::new(Tight(MemoryDisk::new(), Mutex::new(free)));
        let config = config(|it| it.free_bytes_min = least);
        let node = Node::on(&hub, receiver, disk, 1, config).unwrap();
        sender.send(&node, 7);
        let sent = sender.sent().await;
        assert_eq!(sent.is_ok(), arrives, "{sent:?}");
        let is_told = arrives
            || sender.snapshots.problem(GROUP, node.id).unwrap().contains("too few for the log");
        assert!(is_told, "n{receiver}");
        node.close().await;
    }
    sender.close().await;
}

/// Otherwise a sender could block all snapshots by filling the disk with an unfinished one.
#[tokio::test(flavor = "multi_thread")]
async fn replacement_can_use_the_space_of_the_replaced_snapshot() {
    let (least, enough) = (50_000, 1 << 30);
    let disk = Arc::new(Tight(MemoryDisk::new(), Mutex::new(vec![enough, least])));
    let node = Node::on(&hub(), 1, disk, 1, config(|it| it.free_bytes_min = least)).unwrap();
    drop(node.snapshots.offer(NodeId::new(2), offer(0, 1, 1000)).unwrap());
    let next = node.snapshots.offer(NodeId::new(3), offer(0, 2, 1000));
    assert!(next.is_ok(), "{:?}", next.err());
    drop(next);
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_snapshot_is_refused_at_the_offer() {
    let hub = hub();
    let disk = Arc::new(MemoryDisk::new());
    let node = Node::on(&hub, 1, disk, 1, config(|it| it.bytes_max = 1000)).unwrap();
    let peer = NodeId::new(2);
    let refused = node.snapshots.offer(peer, offer(0, 1, 1001)).unwrap_err().to_string();
    assert!(refused.contains("1001 bytes, but this node accepts at most 1000"), "{refused}");
    let refused = node.snapshots.offer(peer, offer(1, 1, 1000)).unwrap_err().to_string();
    assert!(refused.contains("g1 is not a group"), "{refused}");
    assert!(node.snapshots.offer(peer, offer(0, 1, 1000)).is_ok());
    node.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_take_turns_to_the_same_node() {
    let hub = hub();
    let mut nodes = Vec::new();
    for number in 1..=2 {
        let disk = Arc::new(MemoryDisk::new());
        nodes.push(Node::on(&hub, number, disk, 6, SnapshotsConfig::default()).unwrap());
    }
    let [from, to] = &mut nodes[..] else { unreachable!("there are two") };
    for (group, store) in (0..).zip(&from.opened.stores) {
        write(store, 7, pairs(group, 50, 1000));
        from.snapshots.send(GroupId::new(group as u32), to.id, 7, Bytes::new());
    }
    for _ in 0..6 {
        assert_eq!(to.staged().await, 7);
        assert_eq!(from.sent().await, Ok(()));
    }
    for (group, store) in (0..).zip(&to.opened.stores) {
        drop(to.snapshots.install(GroupId::new(group), 7).unwrap());
        assert_same(&from.opened.stores[group as usize], store);
    }
    for node in nodes {
        node.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sender_respects_the_rate_limit() {
    let hub = hub();
    let disk = Arc::new(MemoryDisk::new());
    let slow = config(|it| it.bytes_per_second = Some(2 << 20));
    let mut from = Node::on(&hub, 1, disk, 1, slow).unwrap();
    let mut to = Node::new(&hub, 2);
    from.write(7, pairs(1, 1000, 1000));
    let begun = Instant::now();
    from.send(&to, 7);
    assert_eq!(to.staged().await, 7);
    assert_eq!(from.sent().await, Ok(()));
    // Check only the lower bound, since a busy machine can be slower.
    let at_least =
        Duration::from_secs_f64(1_000_000.0 / f64::from(2 << 20)) - Duration::from_millis(50);
    assert!(begun.elapsed() >= at_least, "{:?}", begun.elapsed());
    from.close().await;
    to.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_to_a_stalled_receiver_times_out() {
    let hub = hub();
    let disk = Arc::new(MemoryDisk::new());
    let hasty = config(|it| it.stalled_after = Duration::from_millis(100));
    let mut from = Node::on(&hub, 1, disk, 1, hasty).unwrap();
    let to = hub.connect(NodeId::new(2));
    quorate_replicator::Transport::receive(&*to, Arc::new(StalledReceiver));
    from.write(7, pairs(1, 1000, 1000));
    from.snapshots.send(GROUP, NodeId::new(2), 7, Bytes::new());
    let given_up = from.sent().await.unwrap_err();
    assert!(given_up.contains("the transfer made no progress for 100ms"), "{given_up}");
    from.close().await;
}

/// Accepts offers but never completes a write.
#[derive(Debug)]
struct StalledReceiver;

#[async_trait::async_trait]
impl quorate_replicator::Inbound for StalledReceiver {
    async fn message(&self, _: NodeId, _: quorate_replicator::Channel, _: Bytes) {}

    fn peer(&self, _: NodeId, _: quorate_replicator::PeerState) {}

    fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        Ok(Box::new(Self))
    }
}

#[async_trait::async_trait]
impl BulkSink for StalledReceiver {
    fn resume_at(&self) -> u64 {
        0
    }

    async fn write(&mut self, _: Bytes) -> Result<(), String> {
        std::future::pending().await
    }

    async fn finish(self: Box<Self>) -> Result<(), String> {
        Ok(())
    }
}

/// A Byzantine node can always offer a newer snapshot and never finish it.
#[tokio::test(flavor = "multi_thread")]
async fn replacement_is_protected_for_one_turn_only() {
    let hub = hub();
    let open = |turn| {
        let disk = Arc::new(MemoryDisk::new());
        Node::on(&hub, 1, disk, 1, config(|it| it.turn = turn)).unwrap()
    };
    let offers = |node: &Node, from, index| {
        let head = SnapshotOffer { group: GROUP, index, head: Bytes::new() }.encode().unwrap();
        let offer = BulkOffer { id: BulkId(u128::from(index)), bytes: 1000, head };
        node.snapshots.offer(NodeId::new(from), offer)
    };
    let node = open(Duration::from_secs(3600));
    let first = offers(&node, 2, 7).unwrap();
    let next = offers(&node, 3, 8).expect("a newer snapshot replaces the first");
    let refused = offers(&node, 2, 9).unwrap_err().to_string();
    assert!(refused.contains("a snapshot at index 8 is being received from n3"), "{refused}");
    drop((first, next));
    node.close().await;

    let node = open(Duration::ZERO);
    let endless = offers(&node, 3, 1 << 60).unwrap();
    let older = offers(&node, 2, 7).expect("the turn of the other is over");
    drop((endless, older));
    node.close().await;
}
