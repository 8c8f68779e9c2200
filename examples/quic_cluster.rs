//! Three nodes and a client over QUIC, in one program. The client outlasts the leader.
//!
//! ```sh
//! cargo run --features raft,quic --example quic_cluster
//! ```

use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Client, Node, ShardKey, found_cluster};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let cluster = found_cluster(&directory, "raft", &["127.0.0.1:0"; 3])?;
    // All founders must be online together at the first start, so open them concurrently.
    let open = |at: usize| Node::open(cluster.nodes[at].clone());
    let nodes = <[Node; 3]>::from(tokio::try_join!(open(0), open(1), open(2))?);
    nodes.iter().try_for_each(Node::serve_clients)?;

    // A client has the same KV API as an embedded node.
    let client = Client::connect(cluster.client).await?;
    let colours = ShardKey::new("acme", "colours")?;
    let put = client.kv().put(&colours, b"sky", b"blue", PutOptions::default()).await?;
    println!("written at revision {}", put.revision);

    let led = nodes[0].status().groups[0].leader.ok_or("no leader")?;
    println!("led by {led}, which now stops");
    for node in nodes.iter().filter(|node| node.status().node == led) {
        node.close().await?;
    }
    // The client fails over to another node, and may have to wait for an election.
    let patient = PutOptions::default().within(Duration::from_secs(20));
    let put = client.kv().put(&colours, b"grass", b"green", patient).await?;
    let got = client.kv().get(&colours, b"sky", ReadOptions::default()).await?;
    println!("continued at revision {}; the sky is {:?}", put.revision, got.entry.map(|e| e.value));

    client.close().await;
    for node in &nodes {
        node.close().await?;
    }
    Ok(())
}
