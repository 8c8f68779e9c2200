//! `quorate events`: the streams and the feed of the event store.

use std::io::{self, Write};
use std::time::Duration;

use quorate::events::limits::PAGE_ITEMS_MAX;
use quorate::events::{Append, Appended, Event, EventStore, Place, Stream, Streams};
use quorate::kv::{KvError, KvReadError, ReadOptions};
use quorate::{ReadError, SessionError, ShardKey};
use serde_json::{Value, json};

use crate::cli::{
    EventsAppendArgs, EventsCommand, EventsFollowArgs, EventsListArgs, EventsReadArgs, Output,
};
use crate::cluster_status::status_hint;
use crate::exit::{Exit, Failure};
use crate::kv::{close_session, read_options, set_bytes, standard_input, write_failure};
use crate::output::{output_failure, print_done};
use crate::stderr::eprint_line;
use crate::target::{Target, TargetSpec};
use crate::within::Within;

/// How long `follow` pauses at the end of the feed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(
    spec: TargetSpec,
    command: &EventsCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let (new, target) = match command {
        // Read standard input first, so that the data directory is not locked while the user types.
        EventsCommand::Append(arguments) => (to_append(arguments)?, spec.open().await?),
        _ => (Append::default(), spec.open_existing().await?),
    };
    let store = EventStore::new(target.kv().clone()).within(within.time());
    let events = Events { target: &target, store, within, output };
    let result = match command {
        EventsCommand::Append(arguments) => events.append(arguments, &new).await,
        EventsCommand::Read(arguments) => events.read(arguments).await,
        EventsCommand::Follow(arguments) => events.follow(arguments).await,
        EventsCommand::List(arguments) => events.list(arguments).await,
    };
    close_session(target.kv()).await;
    target.close(result).await
}

fn to_append(arguments: &EventsAppendArgs) -> Result<Append, Failure> {
    if arguments.events.iter().filter(|event| *event == "-").count() > 1 {
        return Err(Failure::usage("standard input is one event; give - only once"));
    }
    let mut append = Append::default();
    for event in &arguments.events {
        append = append.event(if event == "-" { standard_input()? } else { event.clone().into() });
    }
    append.status.clone_from(&arguments.status);
    append.labels.clone_from(&arguments.label);
    Ok(append)
}

struct Events<'a> {
    target: &'a Target,
    store: EventStore,
    within: Within,
    output: Output,
}

impl Events<'_> {
    async fn append(&self, arguments: &EventsAppendArgs, new: &Append) -> Result<Exit, Failure> {
        let EventsAppendArgs { shard, stream, if_last, .. } = arguments;
        let work = self.store.append(shard, stream, *if_last, new);
        let appended = self.within.unless_majority_lost(self.target, Duration::ZERO, work).await;
        let unknown = |reason| {
            Failure::service(format!(
                "{reason}; the events may still be appended, so read the stream to find out"
            ))
        };
        let appended = appended.map_err(unknown)?.map_err(|error| match error {
            KvError::Session(SessionError::Unknown { .. }) => {
                unknown(format!("not decided in time: {}", status_hint(self.store.kv())))
            }
            error => write_failure(self.store.kv(), error),
        });
        match appended? {
            Appended::Done { last, revision } => {
                let json = || json!({ "stream": stream, "last": last, "revision": revision });
                print_done(self.output, json, || last.to_string());
                Ok(Exit::Done)
            }
            Appended::Conflict { last, .. } => Err(problem(format!(
                "the condition does not hold, and nothing was appended: the last event of stream \
                 {stream:?} is {last}"
            ))),
        }
    }

    async fn read(&self, arguments: &EventsReadArgs) -> Result<Exit, Failure> {
        let EventsReadArgs { shard, stream, after, local } = arguments;
        let read = self.store.events(shard, stream, *after, self.options(*local));
        let history = self.answer(*local, read).await?;
        if history.head == Default::default() {
            return Err(problem(format!("no stream {stream:?} in {shard}")));
        }
        let mut out = io::BufWriter::new(io::stdout().lock());
        if let Some(snapshot) = &history.snapshot {
            let json = || json!({ "stream": stream, "snapshot_upto": snapshot.upto });
            let columns = format!("snapshot:{}", snapshot.upto);
            self.write_data(&mut out, json, &columns, &snapshot.data)?;
        }
        for event in &history.events {
            let json = || event_json(stream, event);
            self.write_data(&mut out, json, &event.number.to_string(), &event.data)?;
        }
        out.flush().map_err(output_failure)?;
        Ok(Exit::Done)
    }

    async fn follow(&self, arguments: &EventsFollowArgs) -> Result<Exit, Failure> {
        let EventsFollowArgs { shard, stream: wanted, after, new, limit } = arguments;
        let mut after = if *new { Some(self.end_of_feed(shard).await?) } else { *after };
        let mut left = limit.unwrap_or(u64::MAX);
        let mut out = io::BufWriter::new(io::stdout().lock());
        while left > 0 {
            let from = after.unwrap_or_default();
            let read = self.store.feed(shard, from, PAGE_ITEMS_MAX, self.options(false));
            let feed = self.answer(false, read).await?;
            match (feed.lost, after) {
                (false, _) => {}
                (true, None) => eprint_line("warning: older events were trimmed from the feed\n"),
                (true, Some(_)) => {
                    return Err(problem(
                        "events that were not printed yet have been trimmed; `quorate events read` \
                         prints the snapshots that cover them"
                            .into(),
                    ));
                }
            }
            let is_wanted = |stream: &String| wanted.as_ref().is_none_or(|name| name == stream);
            let events = feed.events.iter().filter(|(stream, _)| is_wanted(stream));
            for (stream, event) in events.take(usize::try_from(left).unwrap_or(usize::MAX)) {
                let columns = format!("{}\t{stream}", position(event));
                self.write_data(&mut out, || event_json(stream, event), &columns, &event.data)?;
                left -= 1;
            }
            out.flush().map_err(output_failure)?;
            after = Some(feed.next);
            match self.target {
                _ if feed.more || left == 0 => {}
                // No other process can append while this one has the data directory.
                Target::Node(_) => break,
                Target::Client(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        Ok(Exit::Done)
    }

    async fn end_of_feed(&self, shard: &ShardKey) -> Result<Place, Failure> {
        let read = self.store.streams(shard, Streams::Prefix(""), None, 1, self.options(false));
        Ok(Place { revision: self.answer(false, read).await?.revision, number: u64::MAX })
    }

    async fn list(&self, arguments: &EventsListArgs) -> Result<Exit, Failure> {
        let EventsListArgs { shard, prefix, status, label, limit, local } = arguments;
        let which = match (status, label) {
            (Some(status), _) => Streams::Status(status),
            (None, Some((label, value))) => Streams::Label(label, value),
            (None, None) => Streams::Prefix(prefix.as_deref().unwrap_or_default()),
        };
        let (mut left, mut token) = (limit.unwrap_or(u64::MAX), None);
        let mut out = io::BufWriter::new(io::stdout().lock());
        while left > 0 {
            let max = usize::try_from(left).unwrap_or(usize::MAX).min(PAGE_ITEMS_MAX);
            let read = self.store.streams(shard, which, token.as_ref(), max, self.options(*local));
            let page = self.answer(*local, read).await?;
            for stream in &page.items {
                writeln!(out, "{}", self.stream_line(stream)).map_err(output_failure)?;
            }
            left = left.saturating_sub(page.items.len() as u64);
            let Some(next) = page.next else { break };
            token = Some(next);
        }
        out.flush().map_err(output_failure)?;
        Ok(Exit::Done)
    }

    fn stream_line(&self, Stream { name, head, .. }: &Stream) -> String {
        let status = head.status.as_ref().map(|status| status.name.as_str());
        match self.output {
            Output::Json => {
                json!({ "stream": name, "last": head.last, "status": status, "labels": head.labels })
                    .to_string()
            }
            Output::Text => {
                let labels = head.labels.iter().map(|(label, value)| format!("\t{label}={value}"));
                let (status, labels) = (status.unwrap_or_default(), labels.collect::<String>());
                format!("{name}\t{}\t{status}{labels}", head.last)
            }
        }
    }

    fn options(&self, local: bool) -> ReadOptions {
        read_options(local).within(self.within.time())
    }

    /// Waits for a read. A local read needs no majority.
    async fn answer<T>(
        &self,
        local: bool,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, Failure> {
        let answer = if local {
            read.await
        } else {
            let answer = self.within.unless_majority_lost(self.target, Duration::ZERO, read).await;
            answer.map_err(Failure::service)?
        };
        answer.map_err(|error| match error {
            KvReadError::Read(ReadError::Timeout) => Failure::service(format!(
                "the nodes did not confirm the read in time: {}",
                status_hint(self.store.kv())
            )),
            KvReadError::Refused(_) | KvReadError::NotReached { .. } => Failure::usage(error),
            error => Failure::service(error),
        })
    }

    /// Writes one line: the JSON object or the columns, with the data added.
    fn write_data(
        &self,
        out: &mut dyn Write,
        json: impl FnOnce() -> Value,
        columns: &str,
        data: &[u8],
    ) -> Result<(), Failure> {
        let written = match self.output {
            Output::Json => {
                let mut json = json();
                set_bytes(&mut json, "text", "val", data);
                writeln!(out, "{json}")
            }
            Output::Text => out.write_all(&[columns.as_bytes(), b"\t", data, b"\n"].concat()),
        };
        written.map_err(output_failure)
    }
}

fn event_json(stream: &str, event: &Event) -> Value {
    json!({
        "stream": stream,
        "number": event.number,
        "revision": event.revision,
        "position": position(event),
    })
}

/// Returns the position in the feed, as `--after` takes it.
fn position(event: &Event) -> String {
    format!("{}:{}", event.revision, event.number)
}

fn problem(message: String) -> Failure {
    Failure { exit: Exit::Problems, message }
}
