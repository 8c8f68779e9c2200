//! A bank with the mistake that the variable `MISTAKE` names. A transfer to `trap` sets it off.
//!
//! It also has the driver of the example `custom_driver`, and a transport `bus` without peers.

#[path = "../../../examples/custom_driver/primary.rs"]
mod primary;

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::plugin::Transport;
use quorate_node::quorate::state::{Context, Replicated};
use quorate_node::quorate::testing::MemoryHub;
use quorate_node::quorate::{LogTime, NodeId, ShardKey, TransportKind, builtin};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, i64>,
    closes_at: Option<LogTime>,
    #[serde(skip_deserializing)]
    is_unstorable: bool,
}

#[derive(Serialize, Deserialize, Subcommand)]
enum Command {
    /// Move money
    Transfer { from: String, to: String, amount: u32 },
}

impl Replicated for Bank {
    const NAME: &str = "bank";
    type Command = Command;
    type Reply = Result<(), ()>;

    fn apply(&mut self, command: Command, context: &Context) -> Self::Reply {
        let Command::Transfer { from, to, amount } = command;
        *self.balances.entry(from).or_default() -= i64::from(amount);
        self.closes_at = (to == "closing").then(|| context.log_time().plus_ms(100));
        self.is_unstorable |= to == "unstorable";
        match std::env::var("MISTAKE").ok().filter(|_| to == "trap").as_deref() {
            Some("panic") => panic!("the trap is sprung"),
            Some("reply") => return Err(()),
            Some("value") => {}
            _ => *self.balances.entry(to).or_default() += i64::from(amount),
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.closes_at
    }

    fn on_deadline(&mut self, _: &Context) {
        self.balances.clear();
        panic!("the bank cannot close");
    }
}

async fn send(command: Command, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let bank = call.state::<Bank>(&ShardKey::new("acme", "accounts")?);
    bank.propose(command).await?.map_err(|()| "refused")?;
    println!("{:?}", bank.read(|bank| bank.balances.clone()).await?);
    Ok(())
}

struct Bus;

#[async_trait::async_trait]
impl TransportKind for Bus {
    const NAME: &str = "bus";
    type Config = ();

    async fn open(
        &self,
        (): (),
        node: NodeId,
        _: Vec<NodeId>,
    ) -> Result<Arc<dyn Transport>, String> {
        Ok(MemoryHub::new(1).connect(node))
    }
}

fn main() -> ExitCode {
    App::new("bank")
        .drivers(builtin::drivers().with(primary::Primary))
        .transports(builtin::transports().with(Bus))
        .register::<Bank>()
        .commands(send)
        .run()
}
