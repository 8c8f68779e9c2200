//! The next version of `bank.rs`, with a new field and a new command.
//!
//! It opens the data and the backups of the first version, and runs beside it in a rolling upgrade;
//! see docs/tutorial.md.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::process::ExitCode;

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::ShardKey;
use quorate_node::quorate::state::{Context, Replicated};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, i64>,
    #[serde(default)]
    frozen: BTreeSet<String>,
}

#[derive(Debug, Serialize, Deserialize, Subcommand)]
enum Command {
    /// Move money; only the account `mint` may be overdrawn
    Transfer { from: String, to: String, amount: u32 },
    /// Refuse all further transfers from an account
    Freeze { account: String },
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
    type Command = Command;
    type Reply = Result<(), Refusal>;

    fn apply(&mut self, command: Command, _: &Context) -> Self::Reply {
        match command {
            Command::Freeze { account } => drop(self.frozen.insert(account)),
            Command::Transfer { from, .. } if self.frozen.contains(&from) => {
                return Err(Refusal::Frozen { account: from });
            }
            Command::Transfer { from, to, amount } => {
                let left = self.balances.get(&from).unwrap_or(&0) - i64::from(amount);
                if left < 0 && from != "mint" {
                    return Err(Refusal::Lacks { account: from, amount: -left });
                }
                self.balances.insert(from, left);
                *self.balances.entry(to).or_default() += i64::from(amount);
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
    App::new("bank").version("2").register::<Bank>().commands(send).run()
}
