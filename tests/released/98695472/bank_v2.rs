//! The next version of `bank.rs`, with a new field, a new command, and a notice for each transfer.
//!
//! It opens the data and the backups of the first version, and runs beside it in a rolling upgrade;
//! see docs/tutorial.md.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::{self, Write as _};
use std::process::ExitCode;

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::ShardKey;
use quorate_node::quorate::state::{Context, Effect, Emits, Replicated};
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
    #[error("the notice cannot be stored")]
    NoNotice,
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
                let left = self.balances.get(&from).unwrap_or(&0) - i64::from(amount);
                if left < 0 && from != "mint" {
                    return Err(Refusal::Lacks { account: from, amount: -left });
                }
                if context.version() >= 2 && context.emit::<Self>(&(to.clone(), amount)).is_err() {
                    return Err(Refusal::NoNotice);
                }
                self.balances.insert(from, left);
                *self.balances.entry(to).or_default() += i64::from(amount);
            }
        }
        Ok(())
    }
}

impl Emits for Bank {
    type Effect = (String, u32);
}

async fn notify(Effect { id, value: (to, amount), .. }: Effect<(String, u32)>) -> io::Result<()> {
    writeln!(io::stderr(), "{to} has received {amount} (notice {id})")
}

async fn send(command: Command, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let bank = call.state::<Bank>(&ShardKey::new("acme", "accounts")?);
    bank.propose(command).await??;
    println!("{:?}", bank.read(|bank| bank.balances.clone()).await?);
    Ok(())
}

fn main() -> ExitCode {
    App::new("bank").version("2").register::<Bank>().effects::<Bank>(notify).commands(send).run()
}
