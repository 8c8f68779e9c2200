use quorate::state::{Context, Replicated};
use quorate::{Config, NodeBuilder, ShardKey};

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
    let node = NodeBuilder::new(Config::in_dir("counter")).register::<Counter>().open().await?;
    let visits = node.state::<Counter>(&ShardKey::new("acme", "visits")?);
    println!("{} in all", visits.propose(2).await?);
    Ok(node.close().await?)
}
