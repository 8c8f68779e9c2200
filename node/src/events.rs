//! `quorate events`: the streams, the feed and the archive of the event store.

pub(crate) mod arguments;

mod archive;
mod calls;
mod follow;
mod lines;
mod object_archive;

use quorate::events::limits::PAGE_ITEMS_MAX;
use quorate::events::{Append, Appended, EventStore, Removed, Streams};
use serde_json::json;

use self::arguments::{
    EventsAppendArgs, EventsCommand, EventsDeleteArgs, EventsListArgs, EventsReadArgs,
};
use self::calls::{Calls, problem};
use self::lines::Lines;
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{close_session, standard_input};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::output::print_done;

/// Runs an `events` subcommand on the data directory or cluster that `spec` names. `within` limits
/// how long it waits for the nodes.
pub(crate) async fn run(
    spec: TargetSpec,
    command: &EventsCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    // Open the target. `new` has the events to append, and is empty for other subcommands. Only
    // `append` may create a missing data directory.
    let (new, target) = match command {
        // Read standard input first, so that the data directory is not locked while the user types.
        EventsCommand::Append(arguments) => (to_append(arguments)?, spec.open().await?),
        // Reading from an archive needs no node.
        EventsCommand::Read(arguments @ EventsReadArgs { from: Some(location), .. }) => {
            return archive::read(location, arguments, output).await;
        }
        // With `--local`, one node's answer is enough, so the read works without a quorum.
        EventsCommand::Read(EventsReadArgs { local, .. })
        | EventsCommand::List(EventsListArgs { local, .. }) => {
            (Append::default(), spec.local_if(*local).open_existing().await?)
        }
        _ => (Append::default(), spec.open_existing().await?),
    };
    let store = EventStore::new(target.kv().clone()).within(within.time());
    let calls = &Calls { target: &target, store, within, output };
    let result = match command {
        EventsCommand::Append(arguments) => append(calls, arguments, &new).await,
        EventsCommand::Read(arguments) => read(calls, arguments).await,
        EventsCommand::Follow(arguments) => follow::follow(calls, arguments).await,
        EventsCommand::List(arguments) => list(calls, arguments).await,
        EventsCommand::Archive(arguments) => archive::archive(calls, arguments).await,
        EventsCommand::Delete(arguments) => delete(calls, arguments).await,
        EventsCommand::Groups(arguments) => follow::groups(calls, arguments).await,
    };
    close_session(target.kv()).await;
    target.close(result).await
}

fn to_append(arguments: &EventsAppendArgs) -> Result<Append, Failure> {
    if arguments.events.iter().filter(|event| *event == "-").count() > 1 {
        return Err(Failure::usage("standard input is one event; give - only once"));
    }
    let mut append = arguments.time.map(|time| Append::default().at(time)).unwrap_or_default();
    for event in &arguments.events {
        let data = if event == "-" { standard_input()? } else { event.clone().into() };
        append = match &arguments.event_type {
            Some(event_type) => append.typed_event(event_type, data),
            None => append.event(data),
        };
    }
    append.status.clone_from(&arguments.status);
    append.labels.clone_from(&arguments.label);
    Ok(append)
}

async fn append(
    calls: &Calls<'_>,
    arguments: &EventsAppendArgs,
    new: &Append,
) -> Result<Exit, Failure> {
    let EventsAppendArgs { shard, stream, if_last, .. } = arguments;
    let advice = "the events may still be appended, so read the stream to find out";
    match calls.write(calls.store.append(shard, stream, *if_last, new), advice).await? {
        Appended::Done { last, revision } => {
            let json = || json!({ "stream": stream, "last": last, "revision": revision });
            print_done(calls.output, json, || last.to_string());
            Ok(Exit::Done)
        }
        Appended::Conflict { last, .. } => Err(problem(format!(
            "the condition does not hold, and nothing was appended: the last event of stream \
             {stream:?} is {last}"
        ))),
    }
}

async fn read(calls: &Calls<'_>, arguments: &EventsReadArgs) -> Result<Exit, Failure> {
    let EventsReadArgs { shard, stream, after, local, long, .. } = arguments;
    let read = calls.store.events(shard, stream, *after, calls.options(*local));
    let history = calls.read(*local, read).await?;
    if history.head == Default::default() {
        return Err(problem(format!("no stream {stream:?} in {shard}")));
    }
    let mut lines = Lines::new(calls.output, *long);
    lines.history(stream, history.snapshot.as_ref(), &history.events)?;
    lines.flush()?;
    Ok(Exit::Done)
}

async fn list(calls: &Calls<'_>, arguments: &EventsListArgs) -> Result<Exit, Failure> {
    let EventsListArgs { shard, prefix, status, label, limit, local } = arguments;
    let which = match (status, label) {
        (Some(status), _) => Streams::Status(status),
        (None, Some((label, value))) => Streams::Label(label, value),
        (None, None) => Streams::Prefix(prefix.as_deref().unwrap_or_default()),
    };
    let (mut left, mut token) = (limit.unwrap_or(u64::MAX), None);
    let mut lines = Lines::new(calls.output, false);
    while left > 0 {
        let max = usize::try_from(left).unwrap_or(usize::MAX).min(PAGE_ITEMS_MAX);
        let read = calls.store.streams(shard, which, token.as_ref(), max, calls.options(*local));
        let page = calls.read(*local, read).await?;
        page.items.iter().try_for_each(|stream| lines.stream(stream))?;
        left = left.saturating_sub(page.items.len() as u64);
        let Some(next) = page.next else { break };
        token = Some(next);
    }
    lines.flush()?;
    Ok(Exit::Done)
}

async fn delete(calls: &Calls<'_>, arguments: &EventsDeleteArgs) -> Result<Exit, Failure> {
    let EventsDeleteArgs { shard, stream, if_last } = arguments;
    let advice = "the stream may still be deleted, so read it to find out";
    match calls.write(calls.store.delete(shard, stream, *if_last), advice).await? {
        Removed::Done { last } => {
            print_done(
                calls.output,
                || json!({ "stream": stream, "last": last }),
                || last.to_string(),
            );
            Ok(Exit::Done)
        }
        Removed::Missing => Err(problem(format!("no stream {stream:?} in {shard}"))),
        Removed::Conflict { last } => Err(problem(format!(
            "the condition does not hold, and nothing was deleted: the last event of stream \
             {stream:?} is {last}"
        ))),
    }
}
