//! Three editions of one type, for `stored_data.sh`. The variable `EDITION` selects one.

use std::error::Error;
use std::process::ExitCode;

use quorate::state::{Context, Replicated};
use quorate::{Config, NodeBuilder, ShardKey};
use quorate_node::clap::{self, Subcommand};
use quorate_node::{App, Invocation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

type First = Users<WithMail, 1, 0>;
/// Gives old commands other replies.
type Renumbered = Users<WithMail, 1, 100>;
/// Drops the field `mail`, and can remove users.
type Second = Users<WithoutMail, 2, 0>;

trait User: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn new(name: String) -> Self;
}

#[derive(Default, Serialize, Deserialize)]
struct WithMail {
    name: String,
    mail: Option<String>,
}

impl User for WithMail {
    fn new(name: String) -> Self {
        Self { mail: Some(format!("{name}@acme.example")), name }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct WithoutMail {
    name: String,
}

impl User for WithoutMail {
    fn new(name: String) -> Self {
        Self { name }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Users<U: User, const VERSION: u32, const OFFSET: usize> {
    all: Vec<U>,
}

/// The tag hides the variants from the nodes, so only `since` can hold one back.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Command {
    Add { name: String },
    RemoveOldest,
}

impl<U: User, const VERSION: u32, const OFFSET: usize> Replicated for Users<U, VERSION, OFFSET> {
    const NAME: &str = "users";
    const VERSION: u32 = VERSION;
    const REMOVED: &[(u32, &str)] = if VERSION > 1 { &[(2, "all.*.mail")] } else { &[] };
    type Command = Command;
    type Reply = usize;

    fn apply(&mut self, command: Command, _: &Context) -> usize {
        match command {
            Command::Add { name } => self.all.push(U::new(name)),
            Command::RemoveOldest => drop(self.all.drain(..self.all.len().min(1))),
        }
        OFFSET + self.all.len()
    }

    fn since(command: &Command) -> u32 {
        match command {
            Command::Add { .. } => 1,
            Command::RemoveOldest => 2,
        }
    }
}

#[derive(Subcommand)]
enum Call {
    /// Add a user
    Add {
        name: String,
        /// Exit without closing the node, so that the command is only in the log
        #[arg(long)]
        crash: bool,
    },
    /// Remove the oldest user
    RemoveOldest,
    /// Print all users
    List,
}

fn main() -> ExitCode {
    match std::env::var("EDITION").as_deref() {
        Ok("first") => app::<First>(),
        Ok("renumbered") => match std::env::var("ACCEPT") {
            Ok(difference) => accept(&difference),
            Err(_) => app::<Renumbered>(),
        },
        _ => app::<Second>(),
    }
}

fn app<T: Replicated<Command = Command>>() -> ExitCode {
    App::new("users").register::<T>().commands(run::<T>).run()
}

async fn run<T>(command: Call, call: &Invocation) -> Result<(), Box<dyn Error>>
where
    T: Replicated<Command = Command>,
{
    let users = call.state::<T>(&ShardKey::new("acme", "users")?);
    match command {
        Call::Add { name, crash } => {
            users.propose(Command::Add { name }).await?;
            if crash {
                std::process::exit(0);
            }
        }
        Call::RemoveOldest => drop(users.propose(Command::RemoveOldest).await?),
        Call::List => println!("{}", users.read(|it| serde_json::to_string(it)).await??),
    }
    Ok(())
}

/// Opens the directory `data` as an embedded node, and accepts the other replies.
#[tokio::main]
async fn accept(difference: &str) -> ExitCode {
    let mut config = Config::in_dir("data");
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    let builder = NodeBuilder::new(config).register::<Renumbered>();
    let node = builder.accept_other_outcomes(difference).open().await.expect("the node opens");
    node.close().await.expect("the node closes");
    ExitCode::SUCCESS
}
