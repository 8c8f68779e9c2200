//! Connections over links that are congested or change their address.
//!
//! The tests run on one thread, so nothing is transmitted between two awaits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use quorate_replicator::{Bytes, Channel, NodeId, Transport};
use quorate_transport_quic::{
    ClientLink, ClientName, Clients, Lane, LaneReceiver, LaneSender, Limits,
};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::cluster::clients::take;
use crate::cluster::receiver::{Receiver, TIMEOUT, connected, explained, until};
use crate::cluster::{Cluster, Relay, TestedClient, TestedTransport};

const N1: NodeId = NodeId::new(1);
const N2: NodeId = NodeId::new(2);

/// How long a congested link drops packets. The tests hold for any duration.
const OUTAGE: Duration = Duration::from_millis(100);

/// A cluster in which no timeout, keep-alive or second dial can make a test pass.
fn cluster() -> Cluster {
    let hour = Duration::from_secs(3600);
    let mut limits = Limits::default();
    limits.idle_timeout = 2 * hour;
    limits.keep_alive = hour;
    limits.handshake_timeout = hour;
    limits.stall_timeout = hour;
    (limits.backoff_min, limits.backoff_max) = (hour, hour);
    limits.queue_bytes_max = 64 << 20;
    Cluster::new(limits)
}

/// More than a new connection's congestion window, and less than a stream window.
fn large() -> Bytes {
    vec![7; 512 << 10].into()
}

/// Two nodes, of which the first has dialled the second through `relay`.
struct Pair {
    first: Arc<TestedTransport>,
    second: Arc<TestedTransport>,
    received: Arc<Receiver>,
    relay: Relay,
    _dead_end: Relay,
}

impl Pair {
    async fn new() -> Self {
        Self::with_windows(1 << 20, 1 << 20).await
    }

    async fn with_windows(first_bytes: u32, second_bytes: u32) -> Self {
        let mut cluster = cluster();
        let [first, second] = [(1, first_bytes), (2, second_bytes)].map(|(node, bytes)| {
            cluster.limits.stream_window_bytes = bytes;
            cluster.node(node, 1)
        });
        let relay = Relay::to(second.local_addr()).await;
        let dead_end = Relay::to(first.local_addr()).await;
        dead_end.set_open(false);
        first.add_peer(N2, relay.at.to_string());
        second.add_peer(N1, dead_end.at.to_string());
        Receiver::at(&first);
        let received = Receiver::at(&second);
        connected(&first, &second).await;
        // Exceeds the initial window, so the full window is known afterwards.
        first.send(N2, Channel::Entries, vec![0; 8 << 10].into()).unwrap();
        until("the first message arrives", || received.count() == 1).await;
        Self { first, second, received, relay, _dead_end: dead_end }
    }

    /// The number of messages that the first node has written to its streams.
    fn written(&self) -> u64 {
        self.first.status().peers[0].sent
    }

    async fn congest(&self) {
        congest(&self.relay, async {
            self.first.send(N2, Channel::Entries, large()).unwrap();
            until("the message is written", || self.written() == 2).await;
        })
        .await;
    }
}

/// Drops all packets during `write`, so that the writer's congestion window fills up.
async fn congest(relay: &Relay, write: impl Future<Output = ()>) {
    relay.set_open(false);
    write.await;
    // The pacer needs up to a round trip to fill the window.
    tokio::time::sleep(OUTAGE).await;
    relay.set_open(true);
}

/// Hands the lanes of clients to the test.
#[derive(Debug)]
struct Lanes(mpsc::Sender<Lane>);

#[async_trait]
impl Clients for Lanes {
    async fn serve(&self, _: &ClientName, lane: Lane) {
        self.0.send(lane).await.unwrap();
    }
}

/// A client that has dialled a node through `relay`.
struct Served {
    node: Arc<TestedTransport>,
    client: TestedClient,
    link: ClientLink,
    relay: Relay,
    lanes: mpsc::Receiver<Lane>,
}

impl Served {
    async fn new() -> Self {
        let cluster = cluster();
        let (node, client) = (cluster.node(1, 1), cluster.client("ops"));
        let (sender, lanes) = mpsc::channel(1);
        node.serve_clients(Arc::new(Lanes(sender)));
        Receiver::at(&node);
        let relay = Relay::to(node.local_addr()).await;
        let link = client.connect(&relay.at.to_string()).await.unwrap();
        Self { node, client, link, relay, lanes }
    }

    /// Opens a lane, and uses it in both directions. Each pair has the client's half first.
    async fn open_lane(&mut self) -> ([LaneSender; 2], [LaneReceiver; 2]) {
        let (mut from_client, mut to_client) = self.link.open_lane().await.unwrap().split();
        from_client.send(vec![vec![0; 8 << 10].into()]).await.unwrap();
        let (mut from_node, mut to_node) = self.lanes.recv().await.unwrap().split();
        from_node.send(take(&mut to_node, 1).await).await.unwrap();
        take(&mut to_client, 1).await;
        ([from_client, from_node], [to_client, to_node])
    }

    async fn congest(&self, sender: &mut LaneSender) {
        congest(&self.relay, async { sender.send(vec![large()]).await.unwrap() }).await;
    }
}

/// Reads a lane until its connection ends, and checks the reason.
async fn ends_with(mut receiver: LaneReceiver, reason: &str) {
    let next = timeout(TIMEOUT, receiver.next()).await.expect("the close arrives");
    let error = next.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[tokio::test]
async fn congested_node_notifies_its_peer_of_shutdown() {
    let pair = Pair::new().await;
    pair.congest().await;
    pair.first.close().await;
    explained(&pair.second, 1, "is shutting down").await;
}

#[tokio::test]
async fn congested_node_notifies_its_peer_of_removal() {
    let pair = Pair::new().await;
    pair.congest().await;
    pair.first.remove_peer(N2);
    explained(&pair.second, 1, "is not a peer of n1 any more").await;
}

#[tokio::test]
async fn congested_node_notifies_its_client_of_shutdown() {
    let mut served = Served::new().await;
    let ([_from_client, mut from_node], [to_client, _to_node]) = served.open_lane().await;
    served.congest(&mut from_node).await;
    served.node.close().await;
    ends_with(to_client, "is shutting down").await;
}

#[tokio::test]
async fn congested_client_notifies_the_node_of_shutdown() {
    let mut served = Served::new().await;
    let ([mut from_client, _from_node], [_to_client, to_node]) = served.open_lane().await;
    served.congest(&mut from_client).await;
    served.client.close().await;
    ends_with(to_node, "client ops is shutting down").await;
}

#[tokio::test]
async fn congested_client_notifies_the_node_of_a_dropped_link() {
    let mut served = Served::new().await;
    let ([mut from_client, _from_node], [to_client, to_node]) = served.open_lane().await;
    served.congest(&mut from_client).await;
    drop((served.link, from_client, to_client));
    ends_with(to_node, "client ops closed the connection").await;
}

#[tokio::test]
async fn entries_leave_room_for_votes_to_a_peer_with_a_larger_window() {
    const ENTRIES: u64 = 64;
    const VOTES: u64 = 2 * ENTRIES;
    for (own_bytes, peer_bytes) in [(16 << 10, 4 << 20), (1 << 20, 256 << 20)] {
        let pair = Pair::with_windows(own_bytes, peer_bytes).await;
        // Without acknowledgements, nothing leaves the send buffer.
        pair.relay.set_open(false);
        let entry = large();
        for channel in [Channel::Entries, Channel::Requests] {
            for _ in 0..ENTRIES / 2 {
                pair.first.send(N2, channel, entry.clone()).unwrap();
            }
        }
        yield_now().await;
        for _ in 0..VOTES {
            pair.first.send(N2, Channel::Control, "vote".into()).unwrap();
        }
        until("the votes are written", || pair.written() > VOTES).await;
        pair.relay.set_open(true);
        until("the votes arrive", || pair.received.count() > VOTES).await;
    }
}

#[tokio::test]
async fn client_connection_survives_nat_rebinding() {
    let mut served = Served::new().await;
    served.open_lane().await;
    let before = served.node.status().clients[0].address;
    served.relay.rebind();
    timeout(TIMEOUT, served.open_lane()).await.expect("the node answers at the new address");
    assert_ne!(served.node.status().clients[0].address, before);
}

#[tokio::test]
async fn peer_connection_survives_nat_rebinding() {
    let pair = Pair::new().await;
    pair.relay.rebind();
    pair.first.send(N2, Channel::Entries, large()).unwrap();
    until("the message arrives", || pair.received.count() == 2).await;
}

test_on_protocols!(client_waits_longer_for_a_silent_node_after_a_timeout, threads = 1, tcp);
async fn client_waits_longer_for_a_silent_node_after_a_timeout() {
    let cluster = Cluster::new(crate::cluster::limits());
    let (node, client) = (cluster.node(1, 1), cluster.client("ops"));
    node.serve_clients(Arc::new(Lanes(mpsc::channel(1).0)));
    Receiver::at(&node);
    let (relay, began) = (Relay::to(node.local_addr()).await, Instant::now());
    for _ in 0..2 {
        relay.set_open(true);
        let link = client.connect(&relay.at.to_string()).await.unwrap();
        relay.set_open(false);
        link.closed().await;
    }
    assert!(began.elapsed() > Duration::from_secs(5) + cluster.limits.idle_timeout / 2);
}
