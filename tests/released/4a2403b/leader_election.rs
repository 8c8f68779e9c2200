//! Two workers elect a leader, which increments a counter in a file. The leader is killed while one
//! of its writes is still on its way. With fencing tokens the counter stays exact; without, it
//! loses increments.
//!
//! ```sh
//! cargo run --example leader_election
//! ```

use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate::lock::LockOptions;
use quorate::{Config, Node, ShardKey};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The number of increments that each leader completes.
const INCREMENTS: u64 = 5;

#[tokio::main]
async fn main() -> Result<()> {
    let node = Node::open(Config::in_memory()).await?;
    let directory = tempfile::tempdir()?;
    for is_fenced in [false, true] {
        println!("{} fencing tokens:", if is_fenced { "with" } else { "without" });
        let mut counter = Counter::create(directory.path().join("counter"), is_fenced)?;
        fail_over(&node, &mut counter).await?;
        let (_, value) = counter.load()?;
        let lost = counter.acknowledged - value;
        println!("  {} increments acknowledged, {value} in the file", counter.acknowledged);
        assert_eq!(lost, if is_fenced { 0 } else { INCREMENTS });
    }
    node.close().await?;
    Ok(())
}

async fn fail_over(node: &Node, counter: &mut Counter) -> Result<()> {
    let election = node.locks().election(&ShardKey::new("acme", "jobs")?, "counter");

    let short_lived = LockOptions::default().ttl(Duration::from_millis(500));
    let ann = election.campaign("ann", short_lived).await?;
    println!("  ann leads with token {}", ann.token());
    for _ in 0..INCREMENTS {
        counter.increment(ann.token())?;
    }

    // Ann sends one more write, which a slow network or disk holds up. Then she is killed: like a
    // killed process, a detached guard neither renews nor resigns.
    let delayed = counter.read(ann.token())? + 1;
    let old_token = ann.detach();
    println!("  ann is killed, and her write of {delayed} is still on its way");

    // Bob wins when Ann's time to live has passed.
    let bob = election.campaign("bob", LockOptions::default()).await?;
    println!("  bob leads with token {}", bob.token());
    for _ in 0..INCREMENTS {
        counter.increment(bob.token())?;
    }

    // No election can stop this write. Only the storage can, by its token.
    let is_accepted = counter.write(old_token, delayed)?;
    println!("  ann's write arrives, and is {}", if is_accepted { "accepted" } else { "rejected" });
    election.resign(bob).await?;
    Ok(())
}

/// The storage that the workers share: a file with the greatest token seen, and the counter.
struct Counter {
    file: PathBuf,
    is_fenced: bool,
    /// The number of accepted writes, which the counter should equal.
    acknowledged: u64,
}

impl Counter {
    fn create(file: PathBuf, is_fenced: bool) -> Result<Self> {
        fs::write(&file, "0 0")?;
        Ok(Self { file, is_fenced, acknowledged: 0 })
    }

    fn load(&self) -> Result<(u64, u64)> {
        let text = fs::read_to_string(&self.file)?;
        let (token, value) = text.split_once(' ').ok_or("the file has no token")?;
        Ok((token.parse()?, value.parse()?))
    }

    /// A read raises the token, too. Otherwise an old write could come between a new leader's first
    /// read and its write.
    fn read(&mut self, token: u64) -> Result<u64> {
        let (greatest, value) = self.load()?;
        fs::write(&self.file, format!("{} {value}", greatest.max(token)))?;
        Ok(value)
    }

    /// Returns whether the write was accepted.
    fn write(&mut self, token: u64, value: u64) -> Result<bool> {
        let (greatest, _) = self.load()?;
        if self.is_fenced && token < greatest {
            return Ok(false);
        }
        fs::write(&self.file, format!("{} {value}", greatest.max(token)))?;
        self.acknowledged += 1;
        Ok(true)
    }

    fn increment(&mut self, token: u64) -> Result<bool> {
        let value = self.read(token)?;
        self.write(token, value + 1)
    }
}
