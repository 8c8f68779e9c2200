//! A program configures a cluster from typed values, without TOML.

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::PutOptions;
use quorate::{Config, HttpTls, NetworkConfig, Node, NodeId, QuorumConfig, RaftConfig, ShardKey};
use quorate_node::quorate_http::Listener;

use crate::common::process::Cluster;
use crate::common::wait::PATIENCE;
use crate::common::writer::connect;

/// Takes only certificates, keys and the genesis from `init-cluster`.
fn configure(cluster: &Cluster, id: u64, driver: &str) -> Config {
    let file = |name: &str| cluster.place.path(&format!("cluster/n{id}/{name}"));
    let mut config = Config::in_dir(file("data"));
    (config.node.id, config.node.founders) = (id, vec![1, 2]);
    config.log.segment_bytes = 8 << 20;
    (config.http.listen, config.http.tls) = ("127.0.0.1:0".into(), HttpTls::Off);

    let mut quic = NetworkConfig::listening(cluster.addresses[id as usize - 1].parse().unwrap());
    quic.authority_file = file("authority.pem");
    (quic.certificate_file, quic.key_file) = (file("node.pem"), file("node.key"));
    quic.peers = (1..).map(NodeId::new).zip(cluster.addresses.clone()).collect();
    config.set_transport(&quic).unwrap();

    if driver == "raft" {
        let mut raft = RaftConfig::default();
        raft.heartbeat_interval = Duration::from_millis(100);
        config.set_driver(&raft).unwrap();
    } else {
        let mut quorum = QuorumConfig::default();
        (quorum.genesis_file, quorum.key_file) = (file("genesis.toml"), file("validator.key"));
        config.set_driver(&quorum).unwrap();
    }
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_quic_and_http_needs_no_toml() {
    for driver in ["raft", "quorum"] {
        let cluster = Cluster::new(2, driver);
        let [first, second] = [1, 2].map(|id| configure(&cluster, id, driver));
        let listener = Listener::bind(&first).unwrap();
        let (first, second) = tokio::try_join!(Node::open(first), Node::open(second)).unwrap();
        let first = Arc::new(first);
        first.serve_clients().and_then(|()| second.serve_clients()).unwrap();
        let server = listener.serve(Arc::clone(&first)).unwrap();
        assert_eq!(first.status().driver, driver);

        let client = connect(&cluster.client_toml()).await;
        let (namespace, options) = (ShardKey::new("o", "n").unwrap(), PutOptions::default());
        client.kv().put(&namespace, b"k", b"v", options.within(PATIENCE)).await.unwrap();
        client.close().await;
        server.close().await;
        first.close().await.and(second.close().await).unwrap();
    }
}

#[tokio::test]
async fn typed_table_hides_that_of_the_file_and_is_checked() {
    let text = "node.durability = 'memory'\n[driver.raft]\nbatches_in_flight = 3\n";
    let mut config = Config::from_toml(text).unwrap();
    let mut raft = RaftConfig::default();
    raft.batches_in_flight = 65;
    config.set_driver(&raft).unwrap();
    let mut lines = config.explain();
    lines.retain(|line| line.key == "driver.raft.batches_in_flight");
    assert_eq!(lines.len(), 1);
    assert_eq!((&*lines[0].value, &lines[0].origin), ("65", &quorate::Origin::Code));
    assert_eq!(config.origin(&lines[0].key), quorate::Origin::Code);
    let checked = quorate::NodeBuilder::new(config.clone()).check().unwrap_err().to_string();
    assert!(checked.contains("batches_in_flight = 65"), "{checked}");
    let opened = Node::open(config.clone()).await.unwrap_err().to_string();
    assert!(opened.contains("batches_in_flight = 65"), "{opened}");

    let mut quic = NetworkConfig::default();
    quic.peers.insert(NodeId::new(2), "no-port".into());
    config.set_transport(&quic).unwrap();
    let problem = quorate::builtin::network(&config).unwrap_err().to_string();
    assert!(problem.contains("transport.quic") && problem.contains("no-port"), "{problem}");

    raft.catch_up_bytes = u64::MAX;
    assert!(config.set_driver(&raft).unwrap_err().to_string().contains("cannot represent"));
}
