//! Three nodes and a client over QUIC, with certificates generated at startup.
//!
//! This example runs them all in one program. In production each node is a separate process, set up
//! by `quorate init-cluster` and started by `quorate serve`.
//!
//! ```sh
//! cargo run --features raft,quic --example quic_cluster
//! ```

use std::net::UdpSocket;
use std::path::Path;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::tls::{Authority, Subject, Validity};
use quorate::{
    Client, ClientConfig, ClusterId, Config, NetworkConfig, Node, NodeId, RaftConfig, ShardKey,
};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Outcome<()> {
    let dir = tempfile::tempdir()?;
    let addresses = free_addresses()?;
    let cluster = ClusterId::new([7; 16]);
    // The authority's key issues certificates. Nodes and clients need only its certificate.
    let authority = Authority::create("example", Validity::days(1))?;
    authority.save(&dir.path().join("authority.pem"), &dir.path().join("authority.key"))?;
    let issue = |name: &str, subject: Subject| -> Outcome<()> {
        let (certificate, key) = (format!("{name}.pem"), format!("{name}.key"));
        let issued = authority.issue(&subject, Validity::days(1))?;
        Ok(issued.save(&dir.path().join(certificate), &dir.path().join(key))?)
    };

    let mut nodes = Vec::new();
    for id in 1..=3 {
        issue(&format!("n{id}"), Subject::node(cluster, NodeId::new(id)))?;
        nodes.push(node(dir.path(), id, &addresses)?);
    }
    // All founders must be online together at the first start, so open them concurrently.
    let [one, two, three] = nodes.try_into().map_err(|_| "expected three nodes")?;
    let (one, two, three) = tokio::try_join!(Node::open(one), Node::open(two), Node::open(three))?;
    let nodes = [one, two, three];
    for node in &nodes {
        node.serve_clients()?;
    }

    issue("client", Subject::client(cluster, "example")?)?;
    let mut config = ClientConfig::default();
    config.authority_file = dir.path().join("authority.pem");
    config.certificate_file = dir.path().join("client.pem");
    config.key_file = dir.path().join("client.key");
    config.nodes = (1..).map(NodeId::new).zip(addresses).collect();
    let client = Client::connect(config).await?;

    // A client has the same KV API as an embedded node.
    let colours = ShardKey::new("acme", "colours")?;
    let put = client.kv().put(&colours, b"sky", b"blue", PutOptions::default()).await?;
    println!("written at revision {}", put.revision);

    let led = nodes[0].status().groups[0].leader.ok_or("no leader")?;
    println!("led by {led}, which now stops");
    for node in nodes.iter().filter(|node| node.status().node == led) {
        node.close().await?;
    }
    // The client fails over to another node, and may have to wait for an election.
    let patient = PutOptions::default().within(std::time::Duration::from_secs(20));
    let put = client.kv().put(&colours, b"grass", b"green", patient).await?;
    let got = client.kv().get(&colours, b"sky", ReadOptions::default()).await?;
    println!("continued at revision {}; the sky is {:?}", put.revision, got.entry.map(|e| e.value));

    client.close().await;
    for node in &nodes {
        node.close().await?;
    }
    Ok(())
}

/// Returns three free addresses on this machine.
fn free_addresses() -> Outcome<Vec<String>> {
    // Keep all sockets open until the last one is bound, so that the ports differ.
    let sockets = [
        UdpSocket::bind("127.0.0.1:0")?,
        UdpSocket::bind("127.0.0.1:0")?,
        UdpSocket::bind("127.0.0.1:0")?,
    ];
    sockets.iter().map(|socket| Ok(socket.local_addr()?.to_string())).collect()
}

fn node(dir: &Path, id: u64, addresses: &[String]) -> Outcome<Config> {
    let mut quic = NetworkConfig::listening(addresses[id as usize - 1].parse()?);
    quic.authority_file = dir.join("authority.pem");
    quic.certificate_file = dir.join(format!("n{id}.pem"));
    quic.key_file = dir.join(format!("n{id}.key"));
    quic.peers = (1..).map(NodeId::new).zip(addresses.to_vec()).collect();

    let mut config = Config::in_dir(dir.join(format!("data{id}")));
    config.node.id = id;
    config.node.founders = vec![1, 2, 3];
    config.set_driver(&RaftConfig::default())?;
    config.set_transport(&quic)?;
    Ok(config)
}
