use quorate::state::{Context, Replicated};
use quorate::{Config, Cursor, ErrorKind, NodeBuilder, ShardKey};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    const NAME: &str = "counter";
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, step: u64, _: &Context) -> u64 {
        self.0 = self.0.saturating_add(step);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), quorate::Error> {
    // "raft" and "quorum" also need the members of the cluster: see docs/embedding.md.
    let config = Config::from_toml(r#"driver.kind = "local""#)?;
    let node = NodeBuilder::new(config).register::<Counter>().open().await?;
    let visits = node.state::<Counter>(&ShardKey::new("acme", "visits")?);

    let mut commands = visits.commands(Cursor::now()).await?; // those of all nodes
    match visits.propose(2).await {
        Ok(total) => println!("durable and applied, {total} in all: {:?}", commands.next().await?),
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => println!("resume it: {error}"),
        Err(error) => println!("failed: {error}"),
    }
    Ok(node.close().await?)
}
