//! A client of `shop` that orders with an idempotency key, for `stored_data.sh`.

mod shop;

use std::error::Error;
use std::process::ExitCode;

use quorate::ShardKey;
use quorate::database::Machine;
use quorate_node::clap::{self, Subcommand};
use quorate_node::{App, Invocation};

use shop::{Command, Shop};

#[derive(Subcommand)]
enum Call {
    /// Order an item once, and print the number of the order
    Order { key: String, item: String },
}

async fn run(Call::Order { key, item }: Call, call: &Invocation<()>) -> Result<(), Box<dyn Error>> {
    let shop = call.database::<Shop>(&ShardKey::new("acme", "shop")?).with_key(&key);
    println!("{}", shop.propose(Command::Order { customer: "bob".into(), item, count: 1 }).await??);
    Ok(())
}

fn main() -> ExitCode {
    App::with_machine("shop", || Machine::new(Shop::open)).commands(run).run()
}
