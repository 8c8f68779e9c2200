//! A single node with the state machine `Stateless`, for `stored_data.sh`.

use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use quorate::{Config, Cursor, Decision, Node, Scope, ShardKey, Stateless};
use quorate_node::App;
use quorate_node::clap::{self, Parser, Subcommand};

#[derive(Parser)]
struct Arguments {
    /// The configuration file of the node
    config: PathBuf,
    #[command(subcommand)]
    call: Call,
}

#[derive(Subcommand)]
enum Call {
    /// Propose a frame for each text
    Append {
        texts: Vec<String>,
        /// Exit without closing the node, so that the frames follow the last checkpoint
        #[arg(long)]
        crash: bool,
    },
    /// Print the frames up to the text `last`, with their positions
    Follow {
        last: String,
        /// Begin after the cursor in this file, instead of at the first frame
        #[arg(long)]
        after: Option<PathBuf>,
        /// Store the last cursor in this file
        #[arg(long)]
        store: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|command| command == "rehearse") {
        return App::with_machine("stateless", || Stateless).run();
    }
    let outcome = run(Arguments::parse()).inspect_err(|error| eprintln!("{error}"));
    if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[tokio::main]
async fn run(Arguments { config, call }: Arguments) -> Result<(), Box<dyn Error>> {
    let node = Node::open_with(Config::builder().file(config)?.build()?, Stateless).await?;
    match call {
        Call::Append { texts, crash } => {
            for text in texts {
                let frame = node.frame(&ShardKey::new("acme", "audit")?, text);
                while matches!(node.propose(&frame).await?, Decision::Timeout) {}
            }
            if crash {
                std::process::exit(0);
            }
        }
        Call::Follow { last, after, store } => {
            let from = match after {
                Some(file) => serde_json::from_slice(&fs::read(file)?)?,
                None => Cursor::beginning(),
            };
            let (sender, mut ends) = tokio::sync::mpsc::unbounded_channel();
            let subscribing = node.subscribe(Scope::All, from, move |frames, cursor| {
                for it in frames {
                    println!("{} {}", it.position, it.frame.payload.escape_ascii());
                    if it.frame.payload == last {
                        sender.send(cursor.clone())?;
                    }
                }
                Ok(())
            });
            let _subscription = subscribing.await?;
            let end = tokio::time::timeout(Duration::from_secs(60), ends.recv()).await?;
            let cursor = end.ok_or("the subscription has ended")?;
            if let Some(file) = store {
                fs::write(file, serde_json::to_vec(&cursor)?)?;
            }
        }
    }
    Ok(node.close().await?)
}
