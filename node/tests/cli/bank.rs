//! The first two steps of `docs/tutorial.md`, and the bank example as real processes.

#![allow(dead_code, reason = "the tutorial's `main` would write to the working directory")]

mod effects;
mod evolution;
mod processes;
mod tellers;
mod ways_out;

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::state::{Context, Replicated};
use quorate_node::quorate::{Config, NodeBuilder, ShardKey};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, i64>,
}

#[derive(Debug, Serialize, Deserialize, Subcommand)]
enum Command {
    /// Move money; only the account `mint` may be overdrawn
    Transfer { from: String, to: String, amount: u32 },
}

/// Replies are hashed, so they hold facts. Their wording can then change at any time.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("{account} lacks {amount}")]
    Lacks { account: String, amount: i64 },
}

impl Replicated for Bank {
    const NAME: &str = "bank";
    type Command = Command;
    type Reply = Result<(), Refusal>;

    fn apply(&mut self, command: Command, _: &Context) -> Self::Reply {
        let Command::Transfer { from, to, amount } = command;
        let left = self.balances.get(&from).unwrap_or(&0) - i64::from(amount);
        if left < 0 && from != "mint" {
            return Err(Refusal::Lacks { account: from, amount: -left });
        }
        self.balances.insert(from, left);
        *self.balances.entry(to).or_default() += i64::from(amount);
        Ok(())
    }
}

async fn pay_ann(data_dir: &Path) -> Result<i64, Box<dyn Error>> {
    let node = NodeBuilder::new(Config::in_dir(data_dir)).register::<Bank>().open().await?;
    let bank = node.state::<Bank>(&ShardKey::new("acme", "accounts")?);
    let transfer = Command::Transfer { from: "mint".into(), to: "ann".into(), amount: 100 };
    bank.propose(transfer).await??;
    let balance = bank.read(|bank| bank.balances["ann"]).await?;
    node.close().await?;
    Ok(balance)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("ann has {}", pay_ann(Path::new("data")).await?);
    Ok(())
}

#[tokio::test]
async fn embedded_bank_continues_with_its_data() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(pay_ann(directory.path()).await.unwrap(), 100);
    assert_eq!(pay_ann(directory.path()).await.unwrap(), 200);
}

#[test]
fn bank_survives_faults() {
    const ACCOUNTS: [&str; 3] = ["mint", "ann", "bob"];
    quorate_sim::Simulation::<Bank>::new(|random, _bank| Command::Transfer {
        from: ACCOUNTS[random.usize(..3)].into(),
        to: ACCOUNTS[random.usize(..3)].into(),
        amount: random.u32(1..100),
    })
    .invariant("money is conserved", |bank| bank.balances.values().sum::<i64>() == 0)
    .seeds(0..10)
    .run();
}
