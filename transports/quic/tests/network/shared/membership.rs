//! Peer changes at runtime, and node identity across restarts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use quorate_replicator::{
    BulkError, BulkId, BulkOffer, BulkSink, BulkSource, Bytes, Channel, Inbound, Member,
    MemberRole, NodeId, PeerState, SendError, Transport,
};
use quorate_transport_quic::Direction;
use tokio::sync::watch;

use crate::cluster::receiver::{Receiver, connected, explained, refused, until};
use crate::cluster::{Cluster, Relay, TestedTransport, limits};

const TWO: NodeId = NodeId::new(2);

fn hello() -> Bytes {
    Bytes::from_static(b"hello")
}

async fn close(nodes: &[Arc<TestedTransport>]) {
    for node in nodes {
        node.close().await;
        assert_eq!(node.status().tasks, 0, "tasks of {} are left", node.local_id());
    }
}

test_on_protocols!(removed_peer_disconnects_and_added_peer_connects);
async fn removed_peer_disconnects_and_added_peer_connects() {
    let cluster = Cluster::new(limits());
    let nodes = cluster.nodes(3);
    let receivers: Vec<_> = nodes.iter().map(|node| Receiver::at(node)).collect();
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        connected(&nodes[a], &nodes[b]).await;
    }
    nodes[0].remove_peer(TWO);
    assert_eq!(nodes[0].send(TWO, Channel::Control, hello()), Err(SendError::UnknownPeer(TWO)));
    assert_eq!(nodes[0].peers().len(), 1);
    explained(&nodes[1], 1, "n2 is not a peer of n1").await;
    refused(&nodes[0], "n2 is not a peer of n1; add it to the members first").await;
    // The other connections stay open.
    assert_eq!(crate::cluster::receiver::state(&nodes[0], 3), Some(PeerState::Connected));
    assert_eq!(crate::cluster::receiver::state(&nodes[1], 3), Some(PeerState::Connected));

    let all: BTreeMap<_, _> =
        nodes.iter().map(|node| (node.local_id(), node.local_addr().to_string())).collect();
    nodes[0].set_peers(all);
    assert_eq!(nodes[0].peers().len(), 2, "the node's own entry is ignored");
    connected(&nodes[0], &nodes[1]).await;
    let before = receivers[1].count();
    nodes[0].send(TWO, Channel::Control, hello()).unwrap();
    until("a message arrives", || receivers[1].count() == before + 1).await;
    let last = receivers[1].last.lock().unwrap().clone();
    assert_eq!(last, Some((NodeId::new(1), Channel::Control, hello())));
    close(&nodes).await;
}

test_on_protocols!(restarted_node_replaces_its_previous_incarnation);
async fn restarted_node_replaces_its_previous_incarnation() {
    let cluster = Cluster::new(limits());
    let nodes = cluster.nodes(2);
    let _one = Receiver::at(&nodes[0]);
    let first = Receiver::at(&nodes[1]);
    connected(&nodes[0], &nodes[1]).await;
    let at = nodes[1].local_addr();
    nodes[1].close().await;
    drop(first);
    // Closing released the address, so it can be reused immediately.
    let again = cluster.node_at(2, 2, at);
    again.add_peer(NodeId::new(1), nodes[0].local_addr().to_string());
    let receiver = Receiver::at(&again);
    connected(&nodes[0], &again).await;
    assert_eq!(nodes[0].status().peers[0].incarnation, Some(2));
    nodes[0].send(TWO, Channel::Entries, hello()).unwrap();
    until("a message arrives", || receiver.count() == 1).await;
    close(&[Arc::clone(&nodes[0]), again]).await;
}

test_on_protocols!(crashed_node_resets_old_connections_after_restart);
async fn crashed_node_resets_old_connections_after_restart() {
    let mut limits = limits();
    // Rule out detection by the idle timeout.
    limits.idle_timeout = Duration::from_secs(60 * 60);
    let cluster = Cluster::new(limits);
    let (one, identity) = (cluster.node(1, 1), cluster.identity(2));
    let two = cluster.instance(identity.clone(), 1, "127.0.0.1:0".parse().unwrap());
    let at = two.local_addr();
    let relay = Relay::to(at).await;
    one.add_peer(TWO, relay.at.to_string());
    // Both incarnations of node 2 dial a dead address, so only node 1 can connect.
    let nowhere = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let nowhere = nowhere.local_addr().unwrap().to_string();
    two.add_peer(NodeId::new(1), &nowhere);
    let _receivers = (Receiver::at(&one), Receiver::at(&two));
    connected(&one, &two).await;
    // Drop the close packet to simulate a crash.
    relay.set_open(false);
    two.close().await;
    let again = cluster.instance(identity, 2, at);
    again.add_peer(NodeId::new(1), &nowhere);
    let _again = Receiver::at(&again);
    relay.set_open(true);
    until("the new incarnation is connected", || one.status().peers[0].incarnation == Some(2))
        .await;
    close(&[one, again]).await;
}

test_on_protocols!(second_process_of_a_node_waits_until_the_first_has_stopped);
async fn second_process_of_a_node_waits_until_the_first_has_stopped() {
    let cluster = Cluster::new(limits());
    let (one, first, second) = (cluster.node(1, 1), cluster.node(2, 5), cluster.node(2, 6));
    one.add_peer(TWO, first.local_addr().to_string());
    first.add_peer(NodeId::new(1), one.local_addr().to_string());
    let _receivers = (Receiver::at(&one), Receiver::at(&first));
    connected(&one, &first).await;
    second.add_peer(NodeId::new(1), one.local_addr().to_string());
    let _second = Receiver::at(&second);
    explained(&second, 1, "another process of n2 is connected from 127.0.0.1:").await;
    let reports = |node: &TestedTransport| node.status().duplicate.is_some();
    until("both ends report the copy", || reports(&one) && reports(&second)).await;
    assert_eq!(one.status().peers[0].incarnation, Some(5));
    first.close().await;
    connected(&one, &second).await;
    assert!(!reports(&one) && !reports(&second));
    close(&[one, second]).await;
}

/// Blocks its thread on the first message, until the second arrives or a timeout elapses.
#[derive(Debug)]
struct Holding {
    second: Mutex<mpsc::Receiver<()>>,
    came: mpsc::Sender<()>,
    overlapped: watch::Sender<Option<bool>>,
    messages: AtomicU64,
}

#[async_trait::async_trait]
impl Inbound for Holding {
    async fn message(&self, _: NodeId, _: Channel, _: Bytes) {
        if self.messages.fetch_add(1, Ordering::SeqCst) == 0 {
            let waited = self.second.lock().unwrap().recv_timeout(Duration::from_millis(700));
            self.overlapped.send_replace(Some(waited.is_ok()));
        } else {
            let _ = self.came.send(());
        }
    }

    fn peer(&self, _: NodeId, _: PeerState) {}

    fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        Err("nothing is wanted here".into())
    }
}

test_on_protocols!(a_new_connection_delivers_after_the_old_one_has_ended, threads = 4, quic, tcp);
async fn a_new_connection_delivers_after_the_old_one_has_ended() {
    let cluster = Cluster::new(limits());
    let (two, incarnations) = (cluster.node(2, 1), [cluster.node(1, 1), cluster.node(1, 2)]);
    let (came, second) = mpsc::channel();
    let overlapped = watch::Sender::new(None);
    let holding = Arc::new(Holding {
        second: Mutex::new(second),
        came,
        overlapped: overlapped.clone(),
        messages: AtomicU64::new(0),
    });
    two.receive(Arc::clone(&holding) as _);
    two.add_peer(NodeId::new(1), incarnations[0].local_addr().to_string());
    let mut receivers = Vec::new();
    for instance in &incarnations {
        instance.add_peer(TWO, two.local_addr().to_string());
        receivers.push(Receiver::at(instance));
        until("the incarnation connects", || {
            crate::cluster::receiver::state(instance, 2) == Some(PeerState::Connected)
        })
        .await;
        instance.send(TWO, Channel::Control, hello()).unwrap();
        if instance.status().incarnation == 1 {
            until("the first message arrives", || holding.messages.load(Ordering::SeqCst) == 1)
                .await;
            instance.close().await;
        }
    }
    let mut told = overlapped.subscribe();
    let told = *told.wait_for(Option::is_some).await.unwrap();
    assert_eq!(told, Some(false), "deliveries from the old and the new connection overlapped");
    close(&[two]).await;
    close(&incarnations).await;
}

test_on_protocols!(the_wrong_node_at_an_address_is_named);
async fn the_wrong_node_at_an_address_is_named() {
    let cluster = Cluster::new(limits());
    let (one, three) = (cluster.node(1, 1), cluster.node(3, 1));
    one.add_peer(TWO, three.local_addr().to_string());
    three.add_peer(NodeId::new(1), one.local_addr().to_string());
    let _receivers = (Receiver::at(&one), Receiver::at(&three));
    explained(&one, 2, "where n2 should be; check the table of peers").await;
    explained(&three, 1, "n3 is not a peer of n1").await;
    one.add_peer(TWO, "no such host:1");
    explained(&one, 2, "\"no such host:1\" (the address of n2) cannot be found").await;
    close(&[one, three]).await;
}

test_on_protocols!(unanswered_dial_does_not_delay_the_dial_of_the_peer);
async fn unanswered_dial_does_not_delay_the_dial_of_the_peer() {
    let cluster = Cluster::new(limits());
    // The lower id, whose dials have priority, cannot reach the other node. A dial that began while
    // the peer was restarting looks the same.
    let (one, two) = (cluster.node(1, 1), cluster.node(2, 1));
    let nowhere = Relay::to(two.local_addr()).await;
    nowhere.set_open(false);
    let _receivers = (Receiver::at(&one), Receiver::at(&two));
    one.add_peer(TWO, nowhere.at.to_string());
    until("n1 dials", || one.status().peers[0].dials > 0).await;
    two.add_peer(NodeId::new(1), one.local_addr().to_string());
    connected(&one, &two).await;
    assert_eq!(two.status().peers[0].dials, 1);
    close(&[one, two]).await;
}

/// Members 1 and 2 at these addresses.
fn members(addresses: [&str; 2]) -> [Member; 2] {
    [1, 2].map(|node| Member {
        node: NodeId::new(node),
        role: MemberRole::Voter,
        address: addresses[node as usize - 1].to_owned(),
    })
}

test_on_protocols!(nodes_meet_if_either_the_configuration_or_the_members_list_has_their_address);
async fn nodes_meet_if_either_the_configuration_or_the_members_list_has_their_address() {
    let cluster = Cluster::new(limits());
    let nowhere = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let nowhere = nowhere.local_addr().unwrap().to_string();
    for configuration_is_right in [true, false] {
        let nodes = [cluster.node(1, 1), cluster.node(2, 1)];
        let at = [0, 1].map(|node: usize| nodes[node].local_addr().to_string());
        for node in &nodes {
            for (id, at) in [1, 2].into_iter().zip(&at) {
                let configured = if configuration_is_right { at } else { &nowhere };
                node.add_peer(NodeId::new(id), configured);
            }
            let told = if configuration_is_right { [&*nowhere; 2] } else { [&*at[0], &*at[1]] };
            node.members(&members(told));
        }
        let _receivers = [Receiver::at(&nodes[0]), Receiver::at(&nodes[1])];
        connected(&nodes[0], &nodes[1]).await;
        close(&nodes).await;
    }
}

test_on_protocols!(readded_member_without_address_uses_configured_address);
async fn readded_member_without_address_uses_configured_address() {
    let node = Cluster::new(limits()).node(1, 1);
    node.add_peer(TWO, "b.example:7410");
    node.members(&members(["", ""])[..1]);
    assert!(node.peers().is_empty());
    node.members(&members(["", ""]));
    assert_eq!(node.status().peers[0].address, "b.example:7410");
    close(&[node]).await;
}

/// A body whose bytes do not matter.
#[derive(Debug)]
struct Zeros;

#[async_trait::async_trait]
impl BulkSource for Zeros {
    async fn read(&self, _: u64, bytes_max: usize) -> Result<Bytes, String> {
        Ok(Bytes::from(vec![0; bytes_max]))
    }
}

fn offer(bytes: u64) -> BulkOffer {
    BulkOffer { id: BulkId(9), bytes, head: Bytes::new() }
}

/// Zeros that end after a mebibyte, until the semaphore is closed.
#[derive(Debug)]
struct Halting(tokio::sync::Semaphore);

#[async_trait::async_trait]
impl BulkSource for Halting {
    async fn read(&self, offset: u64, bytes_max: usize) -> Result<Bytes, String> {
        if offset >= 1 << 20 {
            self.0.acquire().await.unwrap_err();
        }
        Zeros.read(offset, bytes_max).await
    }
}

test_on_protocols!(transfer_is_listed_in_status);
async fn transfer_is_listed_in_status() {
    let nodes = Cluster::new(limits()).nodes(2);
    let _receivers: Vec<_> = nodes.iter().map(|node| Receiver::at(node)).collect();
    connected(&nodes[0], &nodes[1]).await;
    let source = Arc::new(Halting(tokio::sync::Semaphore::new(0)));
    let sending = {
        let (node, source) = (Arc::clone(&nodes[0]), Arc::clone(&source));
        tokio::spawn(async move { node.send_bulk(TWO, offer(2 << 20), source).await })
    };
    for (node, direction) in [(0, Direction::Sending), (1, Direction::Receiving)] {
        until("the transfer is shown, and moves", || {
            nodes[node].status().transfers.iter().any(|transfer| {
                transfer.direction == direction
                    && transfer.bytes == 2 << 20
                    && transfer.id == BulkId(9)
                    && (1..2 << 20).contains(&transfer.done)
            })
        })
        .await;
    }
    source.0.close();
    sending.await.unwrap().unwrap();
    until("a transfer that is over is not shown", || {
        nodes.iter().all(|node| node.status().transfers.is_empty())
    })
    .await;
    close(&nodes).await;
}

test_on_protocols!(a_transfer_to_a_peer_that_is_gone_ends_with_the_reason);
async fn a_transfer_to_a_peer_that_is_gone_ends_with_the_reason() {
    let mut limits = limits();
    limits.bulk_give_up_after = Duration::from_millis(300);
    let cluster = Cluster::new(limits);
    let nodes = cluster.nodes(2);
    let _receivers: Vec<_> = nodes.iter().map(|node| Receiver::at(node)).collect();
    connected(&nodes[0], &nodes[1]).await;
    nodes[1].close().await;
    let result = nodes[0].send_bulk(TWO, offer(10), Arc::new(Zeros)).await;
    assert!(matches!(result, Err(BulkError::Unreachable(_))), "{result:?}");
    let removed = {
        let node = Arc::clone(&nodes[0]);
        tokio::spawn(async move { node.send_bulk(TWO, offer(10), Arc::new(Zeros)).await })
    };
    until("the transfer waits", || !nodes[0].status().transfers.is_empty()).await;
    nodes[0].remove_peer(TWO);
    let result = removed.await.unwrap();
    assert!(
        matches!(result, Err(BulkError::UnknownPeer(TWO) | BulkError::Unreachable(_))),
        "{result:?}"
    );
    close(&nodes).await;
}
