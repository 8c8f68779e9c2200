//! `examples/bank.rs` with a new field, a new command, and a fee for each transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::process::ExitCode;

use quorate::ShardKey;
use quorate::state::{Context, Replicated};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, i64>,
    #[serde(default)]
    frozen: BTreeSet<String>,
}

#[derive(Serialize, Deserialize, clap::Subcommand)]
enum Command {
    // Commands are stored by name, so a new one may come first.
    Freeze { account: String },
    Transfer { from: String, to: String, amount: u32 },
}

/// Replies are hashed, so they hold facts. Their wording can then change at any time.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("{account} lacks {amount}")]
    Lacks { account: String, amount: i64 },
    #[error("{account} is frozen")]
    Frozen { account: String },
}

impl Replicated for Bank {
    const NAME: &str = "bank";
    const VERSION: u32 = 2;
    type Command = Command;
    type Reply = Result<(), Refusal>;

    fn apply(&mut self, command: Command, context: &Context) -> Self::Reply {
        match command {
            Command::Freeze { account } => drop(self.frozen.insert(account)),
            Command::Transfer { from, .. } if self.frozen.contains(&from) => {
                return Err(Refusal::Frozen { account: from });
            }
            Command::Transfer { from, to, amount } => {
                let fee = i64::from(context.version() >= 2);
                let left = self.balances.get(&from).unwrap_or(&0) - i64::from(amount) - fee;
                if left < 0 && from != "mint" {
                    return Err(Refusal::Lacks { account: from, amount: -left });
                }
                self.balances.insert(from, left);
                *self.balances.entry(to).or_default() += i64::from(amount);
                if fee > 0 {
                    *self.balances.entry("fees".into()).or_default() += fee;
                }
            }
        }
        Ok(())
    }
}

async fn send(command: Command, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let bank = call.state::<Bank>(&ShardKey::new("acme", "accounts")?);
    bank.propose(command).await??;
    println!("{:?}", bank.read(|bank| bank.balances.clone()).await?);
    Ok(())
}

fn main() -> ExitCode {
    App::new("bank").register::<Bank>().commands(send).run()
}
