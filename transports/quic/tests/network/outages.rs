//! The log reports peers that stay unreachable.

use std::fs;
use std::net::UdpSocket;
use std::time::Duration;

use quorate_replicator::{NodeId, Transport};
use quorate_transport_quic::Limits;
use tempfile::NamedTempFile;
use tokio::time::{pause, resume, sleep};
use tracing::subscriber::{NoSubscriber, set_default};
use tracing::{Dispatch, Level};

use crate::cluster::Cluster;
use crate::cluster::receiver::{Receiver, connected, explained};

#[tokio::test(start_paused = true)]
async fn unreachable_peer_is_logged_after_ten_seconds_and_every_ten_minutes() {
    // With only one subscriber, tracing lets the thread of another test disable a call site.
    let _second = Dispatch::new(NoSubscriber::new());
    let log = NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_max_level(Level::WARN);
    let _default = set_default(subscriber.with_writer(log.reopen().unwrap()).finish());
    let text = || fs::read_to_string(log.path()).unwrap();
    let warnings_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        text().matches("unreachable for").count()
    };

    let mut limits = Limits::default();
    limits.backoff_max = Duration::from_secs(300);
    let cluster = Cluster::new(limits);
    let (node, peer) = (cluster.node(1, 1), cluster.node(2, 1));
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    node.add_peer(NodeId::new(2), &address);
    Receiver::at(&node);
    assert_eq!(warnings_after(9).await, 0);
    assert_eq!(warnings_after(2).await, 1);
    assert!(text().contains(&format!("10 s: n2 at {address} does not answer")), "{}", text());
    assert_eq!(warnings_after(590).await, 1);
    assert_eq!(warnings_after(10).await, 2);

    // The next outage gets its own warning. Real packets need the real clock.
    resume();
    peer.add_peer(NodeId::new(1), node.local_addr().to_string());
    Receiver::at(&peer);
    connected(&node, &peer).await;
    peer.close().await;
    explained(&node, 2, "n2").await;
    pause();
    assert_eq!(warnings_after(11).await, 3);

    node.remove_peer(NodeId::new(2));
    assert_eq!(warnings_after(3600).await, 3);
}
