//! The program of the type `Memo`, for `stored_data.sh`.

mod memo;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use quorate::{Config, Cursor, NodeBuilder, ShardKey};
use quorate_node::clap::{self, Subcommand};
use quorate_node::{App, Invocation};

use memo::{Command, Memo};

const WITHIN: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
enum Call {
    /// Add a line
    Add { text: String },
    /// Print all lines
    Lines,
    /// Print the position of the oldest command, from the stream of commands
    Oldest,
}

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|command| command == "history-id") {
        print_history_id().expect("the history has an id");
        return ExitCode::SUCCESS;
    }
    App::new("memo").register::<Memo>().commands(run).run()
}

/// Opens an embedded node with the settings of the environment.
#[tokio::main]
async fn print_history_id() -> Result<(), Box<dyn Error>> {
    let config = Config::builder().environment(std::env::vars_os())?.build()?;
    let node = NodeBuilder::new(config).register::<Memo>().open().await?;
    println!("{}", node.replicator().history_id(WITHIN).await?);
    Ok(node.close().await?)
}

async fn run(command: Call, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let memo = call.state::<Memo>(&ShardKey::new("acme", "memo")?);
    match command {
        Call::Add { text } => drop(memo.propose(Command::add(&text)).await?),
        Call::Lines => println!("{}", memo.read(|it| it.lines.join("\n")).await?),
        Call::Oldest => {
            let mut commands = memo.commands(Cursor::beginning()).await?;
            println!("{}", tokio::time::timeout(WITHIN, commands.next()).await??.position);
        }
    }
    Ok(())
}
