//! A shop whose tables are in SQLite, once on each node. docs/database.md explains it.
//!
//! Build it with `cargo build --release -p quorate-example-sqlite --features sqlite`. Then:
//!
//! ```sh
//! shop stock socks 10                  # one node, in this process
//! shop dev --nodes 3                   # three processes; then, in another terminal:
//! export QUORATE_CONNECT=quorate-dev/client/client.toml
//! shop stock socks 10
//! shop order ann socks 2
//! shop sql 'SELECT item, sum(count) FROM orders GROUP BY item'
//! ```

mod shop;

use std::error::Error;
use std::process::ExitCode;

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::ShardKey;
use quorate_node::quorate::database::Machine;
use quorate_node::{App, Invocation};

use shop::{Command, Shop};

/// A shop on replicated SQLite
#[derive(Subcommand)]
enum Call {
    #[command(flatten)]
    Change(Command),
    /// Run a SELECT on the tables `items` and `orders`
    Sql { select: String },
}

async fn run(call: Call, invocation: &Invocation<()>) -> Result<(), Box<dyn Error>> {
    let shop = invocation.database::<Shop>(&ShardKey::new("acme", "shop")?);
    match call {
        Call::Change(command) => println!("{}", shop.propose(command).await??),
        Call::Sql { select } => {
            shop.query(select).await?.iter().for_each(|row| println!("{row:?}"))
        }
    }
    Ok(())
}

fn main() -> ExitCode {
    App::with_machine("shop", || Machine::new(Shop::open)).commands(run).run()
}
