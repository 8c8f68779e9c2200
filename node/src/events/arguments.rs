//! The arguments of `quorate events`.

use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args, Subcommand};
use quorate::ShardKey;
use quorate::events::Place;
use quorate::events::limits::{LEASE_MS_MAX, LEASE_MS_MIN};

use crate::duration_error::DurationError;

#[derive(Debug, Subcommand)]
pub(crate) enum EventsCommand {
    /// Append events to a stream atomically, and print the number of its last event
    Append(EventsAppendArgs),
    /// Print the events of a stream: number and data, with a tab between them
    Read(EventsReadArgs),
    /// Print the events of all streams in commit order, and wait for more: position, stream, data
    Follow(EventsFollowArgs),
    /// Print streams: name, number of the last event, status and labels, with tabs between them
    List(EventsListArgs),
    /// Close finished streams, and move closed streams out of the cluster
    Archive(EventsArchiveArgs),
    /// Delete a stream permanently, and print the number of its last event
    Delete(EventsDeleteArgs),
    /// Print consumer groups: name, number of members and position, with tabs between them
    Groups(EventsGroupsArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").args(["events", "status", "label"]).multiple(true).required(true),
    override_usage = "quorate events append [OPTIONS] <ORG/NS> <STREAM> [EVENT]...")]
pub(crate) struct EventsAppendArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The stream
    pub(crate) stream: String,
    /// The data of each event; - reads one from standard input
    #[arg(value_name = "EVENT", allow_negative_numbers = true)]
    pub(crate) events: Vec<String>,
    /// Only if this is the number of the stream's last event; 0 for a stream without events
    #[arg(long, value_name = "N")]
    pub(crate) if_last: Option<u64>,
    /// Set the stream's status; an empty one removes it
    #[arg(long)]
    pub(crate) status: Option<String>,
    /// Set a label of the stream; an empty value removes it. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = label)]
    pub(crate) label: Vec<(String, String)>,
    /// The type of the events
    #[arg(long = "type", value_name = "TYPE", requires = "events")]
    pub(crate) event_type: Option<String>,
    /// The time of the events and the status: now, or UTC as in 2026-01-31T17:05:00Z [default: now
    /// with --type, otherwise none]
    #[arg(long, value_parser = time)]
    pub(crate) time: Option<SystemTime>,
}

#[derive(Debug, Args)]
pub(crate) struct EventsReadArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The stream
    pub(crate) stream: String,
    /// Only events after this number
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) after: u64,
    /// Print the time and the type of each event before its data
    #[arg(long)]
    pub(crate) long: bool,
    /// Read from the archive in this directory or s3://BUCKET/PREFIX; no node is needed
    #[arg(long, value_name = "LOCATION", conflicts_with = "local")]
    pub(crate) from: Option<String>,
    /// Read from one node without consulting the others; the result may be stale
    #[arg(long)]
    pub(crate) local: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventsFollowArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// Only the events of this stream
    #[arg(long)]
    pub(crate) stream: Option<String>,
    /// Only the events of streams whose name starts with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Only events of this type. Can be repeated
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) event_types: Vec<String>,
    /// Only the events of streams with this label
    #[arg(long, value_name = "NAME=VALUE", value_parser = label)]
    pub(crate) label: Option<(String, String)>,
    /// Join this consumer group, whose members share the streams
    ///
    /// The group stores its position in the cluster. --after and --new apply only to a new group.
    #[arg(long)]
    pub(crate) group: Option<String>,
    /// The time after which the group's other members take over if this one stops
    #[arg(long, value_name = "TIME", value_parser = lease, default_value = "10s", requires = "group")]
    pub(crate) lease: Duration,
    /// Print the time and the type of each event before its data
    #[arg(long)]
    pub(crate) long: bool,
    /// Resume after this position, which the first column shows [default: from the first event]
    #[arg(long, value_name = "POSITION", value_parser = feed_position)]
    pub(crate) after: Option<Place>,
    /// Only events that are appended from now on
    #[arg(long, conflicts_with = "after")]
    pub(crate) new: bool,
    /// Exit after this many events
    #[arg(long, value_name = "EVENTS")]
    pub(crate) limit: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct EventsListArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// Only streams whose name starts with this prefix
    #[arg(long, group = "filter")]
    pub(crate) prefix: Option<String>,
    /// Only streams with this status, in the order in which they got it
    #[arg(long, group = "filter")]
    pub(crate) status: Option<String>,
    /// Only streams with this label
    #[arg(long, value_name = "NAME=VALUE", value_parser = label, group = "filter")]
    pub(crate) label: Option<(String, String)>,
    /// Maximum number of streams
    #[arg(long, value_name = "STREAMS")]
    pub(crate) limit: Option<u64>,
    /// Read from one node without consulting the others; the result may be stale
    #[arg(long)]
    pub(crate) local: bool,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("work").args(["streams", "status", "to"]).multiple(true).required(true),
    override_usage = "quorate events archive [OPTIONS] <ORG/NS> [STREAM]...")]
pub(crate) struct EventsArchiveArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The streams to close
    #[arg(value_name = "STREAM")]
    pub(crate) streams: Vec<String>,
    /// Close all streams with this status
    #[arg(long)]
    pub(crate) status: Option<String>,
    /// Move all closed streams of the namespace to this directory or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    pub(crate) to: Option<String>,
    /// Keep running, and move streams as they are closed
    #[arg(long, requires = "to")]
    pub(crate) follow: bool,
    /// The time after which another archiver takes a stream over
    #[arg(long, value_name = "TIME", value_parser = lease, default_value = "30s", requires = "to")]
    pub(crate) lease: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct EventsDeleteArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The stream
    pub(crate) stream: String,
    /// Only if this is the number of the stream's last event
    #[arg(long, value_name = "N")]
    pub(crate) if_last: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct EventsGroupsArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// Remove this group and its position
    #[arg(long, value_name = "GROUP")]
    pub(crate) remove: Option<String>,
}

fn label(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}

fn feed_position(text: &str) -> Result<Place, &'static str> {
    let place = text.split_once(':').and_then(|(revision, number)| {
        Some(Place { revision: revision.parse().ok()?, number: number.parse().ok()? })
    });
    place.ok_or("expected REVISION:NUMBER, as `events follow` prints it")
}

fn time(text: &str) -> Result<SystemTime, &'static str> {
    if text == "now" {
        return Ok(SystemTime::now());
    }
    humantime::parse_rfc3339(text).map_err(|_| "expected now, or UTC as in 2026-01-31T17:05:00Z")
}

fn lease(text: &str) -> Result<Duration, DurationError> {
    let lease = humantime::parse_duration(text)?;
    let allowed = Duration::from_millis(LEASE_MS_MIN)..=Duration::from_millis(LEASE_MS_MAX);
    allowed.contains(&lease).then_some(lease).ok_or(DurationError::LeaseOutOfRange)
}
