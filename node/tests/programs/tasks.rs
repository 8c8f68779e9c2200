//! The program of "Several nodes" in `docs/embedding.md`, for `tests/cli/embedding.rs`.

use std::{error::Error, time::Duration};

use quorate::kv::PutOptions;
use quorate::{Client, Cursor, Node, Scope, ShardKey, found_cluster};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = found_cluster("cluster", "raft", &["127.0.0.1:0"; 3])?;
    let argument = std::env::args().nth(1).ok_or("usage: tasks 1|2|3|NAMESPACE")?;
    if let Ok(number @ 1..=3) = argument.parse::<usize>() {
        let node = Node::open(cluster.nodes[number - 1].clone()).await?;
        let printer = node.subscribe(Scope::All, Cursor::now(), |frames, _cursor| {
            for accepted in frames {
                println!("{} in {}", accepted.position, accepted.frame.shard);
            }
            Ok(())
        });
        let _printer = printer.await?;
        node.serve_clients()?;
        println!("ready");
        // The other nodes need this node's vote.
        return std::future::pending().await;
    }
    let (client, namespace) =
        (Client::connect(cluster.client).await?, ShardKey::new("acme", &argument)?);
    let patient = PutOptions::default().within(Duration::from_secs(60));
    println!("put at {}", client.kv().put(&namespace, b"7", b"ship it", patient).await?.position);
    client.close().await;
    Ok(())
}
