//! A type with effects and a command that panics, and subscribers that store their cursors, for
//! `stored_data.sh`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use async_trait::async_trait;
use quorate::state::{Context, Effect, Emits, Replicated};
use quorate::{Accepted, Cursor, Handler, HandlerError, Position, Scope, ShardKey, Subscription};
use quorate_node::clap::{self, Subcommand};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Lines by their positions.
type Lines = BTreeMap<Position, String>;

/// Begins each line, so that a handler can tell its frame from those of quorate's own services.
const MARK: &str = "line ";

#[derive(Default, Serialize, Deserialize)]
struct Journal(Vec<(Position, String)>);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
}

impl Replicated for Journal {
    const NAME: &str = "journal";
    type Command = Command;
    type Reply = Position;

    fn apply(&mut self, Command::Add(line): Command, context: &Context) -> Position {
        context.emit::<Self>(&line).expect("the outbox has room");
        self.0.push((context.position(), line.clone()));
        assert!(!line.ends_with("trap"), "the trap is sprung");
        context.position()
    }
}

impl Emits for Journal {
    type Effect = String;
}

#[derive(Subcommand)]
enum Call {
    /// Add a line to each journal; `trap` panics in the first one
    Add { text: String },
    /// Print all journals
    Lines,
    /// Run and print the effects, of which one must wait for each line
    Effects,
    /// Add a line to each journal, and store the cursors after it in a directory of that name
    Follow { text: String },
    /// Check that the cursors of `follow` yield exactly the later lines
    Resume { text: String },
    /// Check that a cursor of `follow` is refused, because the log lacks later lines
    Compacted { text: String },
}

fn main() -> ExitCode {
    App::new("journal").register::<Journal>().commands(run).run()
}

async fn run(command: Call, call: &Invocation) -> Result<()> {
    let running = async {
        match command {
            Call::Add { text } => add(call, &text).await.map(drop),
            Call::Lines => {
                read(call, None).await?.iter().for_each(|(at, line)| println!("{at} {line}"));
                Ok(())
            }
            Call::Effects => effects(call).await,
            Call::Follow { text } => follow(call, &text).await,
            Call::Resume { text } => resume(call, &text).await,
            Call::Compacted { text } => {
                let error = resume(call, &text).await.expect_err("the log is trimmed");
                match error.downcast_ref() {
                    Some(quorate::SubscribeError::Compacted { .. }) => Ok(()),
                    _ => Err(error),
                }
            }
        }
    };
    tokio::time::timeout(call.within(), running).await?
}

fn namespaces() -> [ShardKey; 6] {
    ["a", "b", "c", "d", "e", "f"].map(|name| ShardKey::new("acme", name).expect("it is valid"))
}

fn line(namespace: &ShardKey, text: &str) -> String {
    format!("{MARK}{namespace} {text}")
}

async fn add(call: &Invocation, text: &str) -> Result<BTreeSet<Position>> {
    let mut positions = BTreeSet::new();
    for namespace in namespaces() {
        let command = Command::Add(line(&namespace, text));
        positions.insert(call.state::<Journal>(&namespace).propose(command).await?);
    }
    Ok(positions)
}

/// Returns the lines of all journals, or those that follow the text `after`.
async fn read(call: &Invocation, after: Option<&str>) -> Result<Lines> {
    let mut all = Lines::new();
    for namespace in namespaces() {
        let mut lines =
            call.state::<Journal>(&namespace).read(|it| it.0.clone()).await?.into_iter();
        if let Some(text) = after {
            lines.find(|it| it.1 == line(&namespace, text)).ok_or("the cursor's line is gone")?;
        }
        all.extend(lines);
    }
    Ok(all)
}

async fn effects(call: &Invocation) -> Result<()> {
    let count = read(call, None).await?.len();
    let (sender, mut received) = mpsc::unbounded_channel();
    let handler = move |effect: Effect<String>| std::future::ready(sender.send(effect));
    let client = call.client().ok_or("`effects` needs --connect")?;
    let mut running = std::pin::pin!(client.run_effects::<Journal>(handler));
    let mut effects = Vec::new();
    while effects.len() < count {
        tokio::select! {
            end = &mut running => return Err(format!("the effects have ended: {end:?}").into()),
            // An effect may run again.
            Some(effect) = received.recv() => if !effects.contains(&effect) {
                effects.push(effect);
            }
        }
    }
    // The sort is stable, so it keeps the order within each namespace.
    effects.sort_by_key(|effect| effect.namespace.to_string());
    effects.iter().for_each(|effect| println!("{} {}", effect.id, effect.value));
    Ok(())
}

async fn follow(call: &Invocation, text: &str) -> Result<()> {
    let (subscription, mut frames) = subscribe(call, Cursor::now()).await?;
    let mut commands = call.state::<Journal>(&namespaces()[0]).all_commands(Cursor::now()).await?;
    let added = add(call, text).await?;
    let (mut from_now, mut awaited) = (Cursor::now(), added.clone());
    while !awaited.is_empty() {
        let position = frames.recv().await.ok_or("the subscription has ended")?.position;
        from_now.advance(position);
        awaited.remove(&position);
    }
    subscription.cancel();
    store(&path(text, "handler"), &from_now)?;
    store(&path(text, "subscription"), subscription.ended().await.cursor())?;
    awaited = added;
    while !awaited.is_empty() {
        awaited.remove(&commands.next().await?.position);
    }
    store(&path(text, "commands"), &commands.cursor())
}

async fn resume(call: &Invocation, text: &str) -> Result<()> {
    let expected = read(call, Some(text)).await?;
    let groups: BTreeSet<_> = expected.keys().map(|position| position.group).collect();
    assert!(groups.len() > 1, "several groups must have later lines");
    for owner in ["handler", "subscription"] {
        let (_subscription, mut frames) = subscribe(call, load(&path(text, owner))?).await?;
        let mut awaited = expected.clone();
        while !awaited.is_empty() {
            let accepted = frames.recv().await.ok_or("the subscription has ended")?;
            assert!(contains(&accepted, &take_next(&mut awaited, accepted.position)));
        }
    }
    let from = load(&path(text, "commands"))?;
    let mut commands = call.state::<Journal>(&namespaces()[0]).all_commands(from).await?;
    let mut awaited = expected;
    while !awaited.is_empty() {
        let applied = commands.next().await?;
        assert_eq!(applied.command, Command::Add(take_next(&mut awaited, applied.position)));
    }
    Ok(())
}

/// Removes the line at `position`, which must be the first of its group.
fn take_next(awaited: &mut Lines, position: Position) -> String {
    let first = awaited.keys().find(|it| it.group == position.group);
    assert_eq!(first, Some(&position), "a frame was missed or repeated");
    awaited.remove(&position).expect("it was just found")
}

fn path(text: &str, owner: &str) -> PathBuf {
    Path::new("cursors").join(text).join(owner)
}

/// Stores JSON, and MessagePack without field names.
fn store(path: &Path, cursor: &Cursor) -> Result<()> {
    fs::create_dir_all(path)?;
    fs::write(path.join("json"), serde_json::to_vec(cursor)?)?;
    Ok(fs::write(path.join("msgpack"), rmp_serde::to_vec(cursor)?)?)
}

/// Returns the cursor that both files hold.
fn load(path: &Path) -> Result<Cursor> {
    let (json, msgpack) = (fs::read(path.join("json"))?, fs::read(path.join("msgpack"))?);
    let cursor: Cursor = rmp_serde::from_slice(&msgpack)?;
    assert_eq!(serde_json::from_slice::<Cursor>(&json)?, cursor);
    // Both formats would accept a new field with a default, which others cannot.
    assert_eq!((serde_json::to_vec(&cursor)?, rmp_serde::to_vec(&cursor)?), (json, msgpack));
    Ok(cursor)
}

async fn subscribe(
    call: &Invocation,
    from: Cursor,
) -> Result<(Subscription, mpsc::UnboundedReceiver<Accepted>)> {
    let (sender, frames) = mpsc::unbounded_channel();
    Ok((call.replicator().subscribe(Scope::All, from, Arc::new(Forwarder(sender))).await?, frames))
}

#[derive(Debug)]
struct Forwarder(mpsc::UnboundedSender<Accepted>);

#[async_trait]
impl Handler for Forwarder {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[quorate::Bytes]>,
        _: &Cursor,
    ) -> std::result::Result<(), HandlerError> {
        let mut lines = batch.iter().filter(|accepted| contains(accepted, MARK));
        lines.try_for_each(|accepted| self.0.send(accepted.clone()).map_err(HandlerError::new))
    }
}

fn contains(accepted: &Accepted, text: &str) -> bool {
    accepted.frame.payload.windows(text.len()).any(|window| window == text.as_bytes())
}
