//! The client's side of long polls, and a watch's search for a node with a longer history.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_replicator::{NodeId, ReadError, ShardKey};
use quorate_shard::envelope;
use quorate_shard::kv::{Changes, KvReadError, LongPoll, ReadOptions, WaitingQuery};
use quorate_shard::limits::PAGE_KEYS_MAX;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout_at};

use crate::confirm::merge_compacted;
use crate::link::Link;
use crate::long_polls;
use crate::protocol::{self, ReadFailure as _, Request};
use crate::remote::Remote;

/// How long a search waits for nodes that have not said whether they have the changes.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a search asks such a node again.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// Any answer but `Compacted`, which fails to decode, so that a confirming client ignores it.
#[derive(Deserialize)]
#[serde(try_from = "Changes")]
struct Retained(Changes);

impl TryFrom<Changes> for Retained {
    type Error = &'static str;

    fn try_from(page: Changes) -> Result<Self, Self::Error> {
        match page {
            Changes::Compacted { .. } => Err("the changes are compacted"),
            page => Ok(Self(page)),
        }
    }
}

/// Implements [`Reads::next_changes`](quorate_shard::kv::Reads::next_changes).
pub(crate) async fn next_changes(
    remote: &Remote,
    shard: &ShardKey,
    poll: &LongPoll,
    options: ReadOptions,
) -> Result<Changes, KvReadError> {
    let query =
        Request::Query { shard: shard.clone(), question: long_polls::encode(poll), options };
    let within = options.within.saturating_add(poll.wait);
    if remote.awaited_by_all(&query, within).await {
        let page =
            remote.read_merged(plain_read(shard, poll, options), options.within, merge_compacted);
        let page = page.await.map_err(|error| outlast_node(remote, error))?;
        let Changes::Compacted { .. } = page else { return Ok(page) };
        // Slower validators may still have the changes.
        let retained =
            remote.read::<Retained, KvReadError>(plain_read(shard, poll, options), SEARCH_TIMEOUT);
        return Ok(retained.await.map_or(page, |Retained(changes)| changes));
    }
    match long_poll(remote, query, within).await {
        Ok(Changes::Compacted { oldest }) => tokio::select! {
            page = search(remote, shard, poll, options, oldest) => Ok(page),
            () = remote.links().closed() => Err(ReadError::Closed.into()),
        },
        answer => answer.map_err(|error| outlast_node(remote, error)),
    }
}

/// Implements [`Reads::waiting_query`](quorate_shard::kv::Reads::waiting_query).
pub(crate) async fn waiting_query(
    remote: &Remote,
    shard: &ShardKey,
    query: &WaitingQuery,
    options: ReadOptions,
) -> Result<Bytes, KvReadError> {
    let request = |question| Request::Query { shard: shard.clone(), question, options };
    let send = async |request, within| {
        let reply = remote.read::<Bytes, KvReadError>(request, within).await;
        reply.map_err(|error| outlast_node(remote, error))
    };
    let (poll, within) = (request(query.encode()), options.within.saturating_add(query.wait));
    if remote.awaited_by_all(&poll, within).await {
        return send(request(query.query.clone()), options.within).await;
    }
    send(poll, within).await
}

/// Makes the failure of one node transient: a loop of long polls ends only with its client.
fn outlast_node(remote: &Remote, error: KvReadError) -> KvReadError {
    if error.of_node().is_some_and(|it| matches!(it, ReadError::Closed | ReadError::Faulted { .. }))
        && !remote.links().is_closed()
    {
        return ReadError::Unreachable { problem: error.to_string() }.into();
    }
    error
}

async fn long_poll(
    remote: &Remote,
    query: Request,
    within: Duration,
) -> Result<Changes, KvReadError> {
    let reply = remote.read::<Bytes, KvReadError>(query, within).await?;
    let malformed = |problem: String| KvReadError::Answer { problem };
    match envelope::open_answer(&reply).map_err(|error| malformed(error.to_string()))? {
        Ok(body) => protocol::decode(body).map_err(|error| malformed(error.to_string())),
        Err(refusal) => Err(KvReadError::Refused(refusal)),
    }
}

fn plain_read(shard: &ShardKey, poll: &LongPoll, options: ReadOptions) -> Request {
    let (shard, prefix) = (shard.clone(), poll.prefix.clone());
    Request::Changes { shard, from: poll.from, prefix, max: PAGE_KEYS_MAX as u64, options }
}

/// Reads changes that one node lacks from any node that has them. A node that has restarted has a
/// shorter history than the others.
async fn search(
    remote: &Remote,
    shard: &ShardKey,
    poll: &LongPoll,
    options: ReadOptions,
    mut oldest: u64,
) -> Changes {
    // A node that lags would return no changes, although it will have them.
    let request = plain_read(shard, poll, options.at_least(poll.from));
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let known = remote.longer_history().clone();
    if let Some(link) = known
        && let Some(page @ Changes::Changes { .. }) =
            ask(&link, &request, Instant::now() + SEARCH_TIMEOUT / 2).await
    {
        return page;
    }
    // The client may have moved since the first answer, so the connected node is asked, too.
    let answers = remote.links().nodes().map(|node| ask_node(remote, node, &request, deadline));
    let mut answers: FuturesUnordered<_> = answers.collect();
    while let Ok(Some((page, link))) = timeout_at(deadline, answers.next()).await {
        let Changes::Compacted { oldest: other } = page else {
            *remote.longer_history() = Some(link);
            return page;
        };
        oldest = oldest.min(other);
    }
    Changes::Compacted { oldest }
}

/// Asks a node until it answers. It may be restarting, or waiting for an election.
async fn ask_node(
    remote: &Remote,
    node: NodeId,
    request: &Request,
    deadline: Instant,
) -> (Changes, Arc<Link>) {
    loop {
        if let Ok(link) = remote.links().open_secondary(node).await
            && let Some(page) = ask(&link, request, deadline).await
        {
            return (page, link);
        }
        sleep(SEARCH_INTERVAL).await;
    }
}

async fn ask(link: &Link, request: &Request, deadline: Instant) -> Option<Changes> {
    let answer = link.pages.ask(request, deadline).await.ok()?;
    protocol::decode::<Result<Changes, KvReadError>>(&answer).ok()?.ok()
}
