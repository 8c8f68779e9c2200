//! `quorate events archive`, and reading an archive.

use std::sync::Arc;
use std::time::Duration;

use quorate::ShardKey;
use quorate::events::limits::PAGE_ITEMS_MAX;
use quorate::events::{Archive as _, ArchiveError, Archiver, Removed, Streams};
use serde_json::json;

use super::arguments::{EventsArchiveArgs, EventsReadArgs};
use super::calls::{Calls, REPEAT, problem};
use super::lines::Lines;
use super::object_archive::ObjectArchive;
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::terminal::escape::last_argument;
use crate::terminal::output::{print_done, text_column};
use crate::terminal::stderr::eprint_line;

/// How long `--follow` pauses after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn archive(
    calls: &Calls<'_>,
    arguments: &EventsArchiveArgs,
) -> Result<Exit, Failure> {
    let EventsArchiveArgs { shard, streams, status, to, follow, lease } = arguments;
    // Closing cannot be undone, so a mistake in the location must be found first.
    let archive = to.as_deref().map(ObjectArchive::open).transpose()?;
    if let Some(archive) = archive.as_ref().filter(|_| !streams.is_empty() || status.is_some()) {
        archive.check_writable().await?;
    }
    let mut exit = Exit::Done;
    for stream in streams {
        if !close(calls, arguments, stream, None).await? {
            eprint_line(&format!("warning: no stream {stream:?} in {shard}\n"));
            exit = Exit::Problems;
        }
    }
    if let Some(status) = status {
        close_by_status(calls, arguments, status).await?;
    }
    let Some(archive) = archive else { return Ok(exit) };
    let archiver =
        Archiver::new(calls.store.clone(), shard.clone(), Arc::new(archive)).lease(*lease);
    if *follow && calls.is_remote() {
        return keep_moving(calls, &archiver).await;
    }
    move_ready(calls, &archiver).await?;
    check_queue_is_empty(calls, shard).await?;
    Ok(exit)
}

/// Closes a stream. Returns `false` if it is missing, or its last event is not `expected`.
async fn close(
    calls: &Calls<'_>,
    EventsArchiveArgs { shard, to, .. }: &EventsArchiveArgs,
    stream: &str,
    expected: Option<u64>,
) -> Result<bool, Failure> {
    let closed = calls.write(calls.store.archive(shard, stream, expected), REPEAT).await?;
    let Removed::Done { last } = closed else { return Ok(false) };
    if to.is_none() {
        report(calls.output, "closed", stream, last);
    }
    Ok(true)
}

async fn close_by_status(
    calls: &Calls<'_>,
    arguments: &EventsArchiveArgs,
    status: &str,
) -> Result<(), Failure> {
    let (which, options, mut token) = (Streams::Status(status), calls.options(false), None);
    loop {
        let read =
            calls.store.streams(&arguments.shard, which, token.as_ref(), PAGE_ITEMS_MAX, options);
        let page = calls.read(false, read).await?;
        for stream in page.items.iter().filter(|stream| stream.head.closed_revision().is_none()) {
            // A stream that got more events meanwhile may not be finished, and stays open.
            close(calls, arguments, &stream.name, Some(stream.head.last)).await?;
        }
        token = page.next;
        if token.is_none() {
            return Ok(());
        }
    }
}

/// Moves the closed streams that no consumer group needs.
async fn move_ready(calls: &Calls<'_>, archiver: &Archiver) -> Result<(), Failure> {
    let failure = |error| match error {
        ArchiveError::Read(error) => calls.read_failure(error),
        ArchiveError::Write(error) => calls.write_failure(error, REPEAT),
        error => Failure::service(error),
    };
    loop {
        let next = calls.within.unless_majority_lost(calls.target, Duration::ZERO, archiver.next());
        let Some(stream) = next.await.map_err(Failure::service)?.map_err(failure)? else {
            return Ok(());
        };
        report(calls.output, "archived", &stream.name, stream.head.last);
    }
}

/// Moves streams as they are closed, and outlasts failures of the cluster and of the archive.
async fn keep_moving(calls: &Calls<'_>, archiver: &Archiver) -> Result<Exit, Failure> {
    loop {
        let round = async {
            move_ready(calls, archiver).await?;
            archiver.wait().await.map_err(|error| calls.read_failure(error))
        };
        match round.await {
            Ok(_) => {}
            Err(Failure { exit: Exit::Service, message }) => {
                eprint_line(&format!("warning: {message}\n"));
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
            Err(failure) => return Err(failure),
        }
    }
}

async fn check_queue_is_empty(calls: &Calls<'_>, shard: &ShardKey) -> Result<(), Failure> {
    let queue = calls.read(false, calls.store.archive_queue(shard, calls.options(false))).await?;
    // Streams that are ready or leased were closed by others in the meantime.
    if queue.streams == 0 || queue.is_ready || queue.leased > 0 {
        return Ok(());
    }
    Err(problem(format!(
        "closed streams stay in the cluster until all consumer groups have handled them ({} now); \
         `quorate events groups {}` lists the groups",
        queue.streams,
        last_argument(shard.as_str())
    )))
}

fn report(output: Output, state: &str, stream: &str, last: u64) {
    let json = || json!({ "stream": stream, "last": last, "state": state });
    print_done(output, json, || format!("{state}\t{}\t{last}", text_column(stream)));
}

/// Prints all archived streams of a name, the oldest first.
pub(super) async fn read(
    location: &str,
    arguments: &EventsReadArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let EventsReadArgs { shard, stream, after, long, .. } = arguments;
    let streams =
        ObjectArchive::open(location)?.load(shard, stream).await.map_err(Failure::data)?;
    if streams.is_empty() {
        return Err(problem(format!("the archive has no stream {stream:?} of {shard}")));
    }
    let mut lines = Lines::new(output, *long);
    for archived in streams {
        let snapshot = archived.snapshot.filter(|snapshot| snapshot.upto > *after);
        let first = archived.events.partition_point(|event| event.number <= *after);
        lines.history(stream, snapshot.as_ref(), &archived.events[first..])?;
    }
    lines.flush()?;
    Ok(Exit::Done)
}
