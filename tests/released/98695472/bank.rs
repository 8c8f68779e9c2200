//! A replicated bank with all of quorate: three durable processes, remote clients, HTTP, backups.
//!
//! docs/tutorial.md explains it. With the program as `bank`:
//!
//! ```sh
//! bank transfer mint ann 100                  # one node, in this process
//! bank dev --nodes 3                          # three processes; then, in another terminal:
//! bank --connect quorate-dev/client/client.toml transfer mint ann 100
//! bank --connect quorate-dev/client/client.toml backup backups
//! ```

use std::collections::BTreeMap;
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

async fn send(command: Command, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let bank = call.state::<Bank>(&ShardKey::new("acme", "accounts")?);
    bank.propose(command).await??;
    println!("{:?}", bank.read(|bank| bank.balances.clone()).await?);
    Ok(())
}

fn main() -> ExitCode {
    App::new("bank").register::<Bank>().commands(send).run()
}
