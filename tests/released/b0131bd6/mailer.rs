//! A type whose effect handler reports back with a command, for `stored_data.sh`.

use std::convert::Infallible;
use std::process::ExitCode;

use quorate::state::{Context, Effect, Emits, Replicated, State, WithCommand};
use quorate::{Cursor, Position, ShardKey};
use quorate_node::clap::{self, Subcommand};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// All applied commands.
#[derive(Default, Serialize, Deserialize)]
struct Mailer(Vec<(Position, Command)>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Send(String),
    Delivered { text: String, effect: String },
}

impl Replicated for Mailer {
    const NAME: &str = "mailer";
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, command: Command, context: &Context) {
        if let Command::Send(text) = &command {
            context.emit::<Self>(text).expect("the outbox has room");
        }
        self.0.push((context.position(), command));
    }
}

impl Emits for Mailer {
    type Effect = String;
}

#[derive(Subcommand)]
enum Call {
    /// Emit an effect for each text
    Send { texts: Vec<String> },
    /// Run the effects until the handler has reported the text `last`
    Deliver { last: String },
    /// Print all applied commands
    Lines,
    /// Check that the stream has all applied commands, and print the id of the history
    Follow,
}

fn main() -> ExitCode {
    App::new("mailer").register::<Mailer>().commands(run).run()
}

async fn run(command: Call, call: &Invocation) -> Result<()> {
    let mailer = call.state::<Mailer>(&ShardKey::new("acme", "mail")?);
    let running = async {
        match command {
            Call::Send { texts } => {
                for text in texts {
                    mailer.propose(Command::Send(text)).await?;
                }
            }
            Call::Deliver { last } => deliver(call, &mailer, &last).await?,
            Call::Lines => {
                for (position, command) in mailer.read(|it| it.0.clone()).await? {
                    match command {
                        Command::Send(text) => println!("{position} sent {text}"),
                        Command::Delivered { text, effect } => {
                            println!("{position} delivered {text} {effect}")
                        }
                    }
                }
            }
            Call::Follow => {
                let mut commands = mailer.commands(Cursor::beginning()).await?;
                for expected in mailer.read(|it| it.0.clone()).await? {
                    let applied = commands.next().await?;
                    assert_eq!((applied.position, applied.command), expected);
                }
                let history = call.replicator().history_id(call.within()).await?;
                println!("{history} {}", serde_json::to_string(&history)?);
            }
        }
        Ok(())
    };
    tokio::time::timeout(call.within(), running).await?
}

async fn deliver(call: &Invocation, mailer: &State<Mailer>, last: &str) -> Result<()> {
    let (_, cursor) = mailer.read_with_cursor(|_| ()).await?;
    let mut commands = mailer.commands(cursor).await?;
    let reported = async {
        loop {
            let command = commands.next().await.expect("the stream continues").command;
            if matches!(command, Command::Delivered { text, .. } if text == last) {
                break;
            }
        }
    };
    let handler = WithCommand::<Mailer>::new(|effect: Effect<String>| async move {
        Ok::<_, Infallible>(Some(Command::Delivered { text: effect.value, effect: effect.id }))
    });
    let client = call.client();
    match call.node() {
        Some(node) => node.run_effects_until::<Mailer>(handler, reported).await?,
        None => client.ok_or("no client")?.run_effects_until::<Mailer>(handler, reported).await?,
    }
    Ok(())
}
