//! Programs whose nodes form a cluster from a secret.

use std::net::UdpSocket;
use std::time::{Duration, SystemTime};

use quorate::kv::{PutOptions, ReadOptions};
use quorate::tls::{Authority, ClusterSecret, Validity};
use quorate::{ClusterId, Config, Node, NodeError, NodeId, ShardKey};

use crate::ports::free_address;

#[tokio::test]
async fn founder_waits_for_the_others_and_a_node_joins_the_one_that_was_reopened() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), [free_address(), free_address()]);
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    let config = |founders: usize, machine: usize| {
        let secret =
            ClusterSecret::generate(ClusterId::new([5; 16]), &[&authority], &addresses[..founders]);
        let secret = secret.unwrap().permit_founding(SystemTime::now() + Duration::from_secs(600));
        let mut config = Config::in_dir(dir.path().join(machine.to_string()));
        config.cluster.set_secret(secret.text().expose());
        config.cluster.listen.clone_from(&addresses[machine]);
        config.log.segment_bytes = 8 << 20;
        config
    };
    assert!(!format!("{:?}", config(1, 0)).contains("PRIVATE"));
    let mut impatient = config(2, 0);
    impatient.node.open_within = Duration::from_millis(1);
    let error = Node::open(impatient).await.unwrap_err();
    assert!(matches!(error, NodeError::NotReady { .. }), "{error}");

    // A cancelled wait leaves no directory, and releases the port.
    let other_founder = tokio::net::UdpSocket::bind(&addresses[1]).await.unwrap();
    tokio::select! {
        opened = Node::open(config(2, 0)) => panic!("{:?}", opened.map(drop)),
        asked = other_founder.peek_sender() => assert_eq!(asked.unwrap().to_string(), addresses[0]),
    }
    drop(other_founder);
    let released = async {
        while UdpSocket::bind(&addresses[0]).is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), released).await.unwrap();
    assert!(!dir.path().join("0").exists());

    let shard = ShardKey::new("a", "b").unwrap();
    let first = Node::open(config(1, 0)).await.unwrap();
    first.kv().put(&shard, b"k", b"v", PutOptions::default()).await.unwrap();
    first.close().await.unwrap();
    let first = Node::open(config(1, 0)).await.unwrap();
    let second = Node::open(config(1, 1)).await.unwrap();
    assert_eq!(first.status().node, NodeId::new(1));
    let got = second.kv().get(&shard, b"k", ReadOptions::default()).await.unwrap();
    assert_eq!(got.entry.unwrap().value, "v");
    for node in [second, first] {
        node.close().await.unwrap();
    }
}
