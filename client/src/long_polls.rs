//! The long polls of watches and waiting queries: their encoding, and the node's side.
//!
//! A long poll is sent as a [query](crate::protocol::Request::Query). The client cancels a poll
//! with another query, which frees the poll's slot on the node.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::{ReadError, Resource, ShardKey};
use quorate_services::watch::{WatchOptions, sleep};
use quorate_shard::kv::{KvReadError, LongPoll, ReadOptions, Reads as _, WaitingQuery};
use quorate_shard::limits::KEY_BYTES_MAX;
use quorate_shard::{Refusal, envelope};
use tokio::sync::{Semaphore, oneshot};

use crate::authorizer::AuthorizedReads;
use crate::protocol::{self, Request};

/// Maximum number of long polls on one lane. It leaves half of the lane's calls to other reads.
const LANE_POLLS_MAX: usize = 2048;

/// How long before its call's deadline a poll ends, so that the answer arrives in time.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Maximum size of a waiting query, which a node keeps outside of its budget for requests.
const QUERY_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;

/// The query kind of a cancellation, whose body is the poll's call number. It is a spare kind of
/// the key-value store, so released nodes refuse it, and keep the lane.
const CANCEL_KIND: u16 = 97;

/// A decoded long poll.
pub(crate) enum Poll {
    Changes(LongPoll),
    Query(WaitingQuery),
}

/// The body of a watch's query: the first revision, the prefix, and the wait.
type Body = (u64, Bytes, Duration);

/// Encodes a long poll as a query. The body of its reply is a `Changes`.
pub(crate) fn encode(poll: &LongPoll) -> Bytes {
    let body: Body = (poll.from, poll.prefix.clone(), poll.wait);
    envelope::encode_op(LongPoll::KIND, &body)
}

/// Returns whether a query is a long poll, or the cancellation of one.
pub(crate) fn is_poll(query: &[u8]) -> bool {
    matches!(envelope::open_op(query), Ok((LongPoll::KIND | WaitingQuery::KIND | CANCEL_KIND, _)))
}

/// Returns the namespace of a request that is a long poll.
pub(crate) fn polled(request: &Request) -> Option<&ShardKey> {
    match request {
        Request::Query { shard, question, .. } if is_poll(question) => Some(shard),
        _ => None,
    }
}

/// Returns the request that ends the poll with this call number on the same lane.
pub(crate) fn cancellation(shard: &ShardKey, number: u64) -> Request {
    let question = envelope::encode_op(CANCEL_KIND, &number);
    Request::Query { shard: shard.clone(), question, options: ReadOptions::local() }
}

pub(crate) fn decode(query: &[u8]) -> Result<Poll, Refusal> {
    let (kind, body) = envelope::open_op(query)?;
    if kind == WaitingQuery::KIND {
        let bytes = query.len() as u64;
        Refusal::at_most("number of bytes of a waiting query", bytes, QUERY_BYTES_MAX as u64)?;
        return WaitingQuery::decode(query, sleep).map(Poll::Query);
    }
    let (from, prefix, wait): Body = protocol::decode(body)
        .map_err(|_| Refusal::malformed("its body is not that of a long poll"))?;
    if prefix.len() > KEY_BYTES_MAX {
        return Err(Refusal::KeyTooLarge { bytes: prefix.len() as u64 });
    }
    Ok(Poll::Changes(LongPoll::new(from, prefix, wait, sleep)))
}

/// Answers the long polls of one lane.
#[derive(Debug)]
pub(crate) struct LongPolls<'a> {
    reads: &'a AuthorizedReads,
    slots: Semaphore,
    /// The running polls by call number. Dropping a sender cancels its poll.
    running: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

impl<'a> LongPolls<'a> {
    pub(crate) fn new(reads: &'a AuthorizedReads) -> Self {
        Self { reads, slots: Semaphore::new(LANE_POLLS_MAX), running: Mutex::default() }
    }

    /// Returns the reply to a query. The future does not keep the query, which may be large.
    pub(crate) fn answer<'b>(
        &'b self,
        number: u64,
        shard: ShardKey,
        query: &[u8],
        options: ReadOptions,
    ) -> impl Future<Output = Result<Bytes, KvReadError>> + use<'a, 'b> {
        // Not in the future, which may first run after the cancellation was read.
        let poll = self.register(number, query);
        async move {
            let Some((poll, cancelled)) = poll.map_err(KvReadError::Refused)? else {
                return Ok(Bytes::new());
            };
            let reply = tokio::select! {
                biased;
                _ = cancelled => Err(ReadError::Timeout.into()),
                reply = self.run(&shard, poll, options) => reply,
            };
            self.running.lock().remove(&number);
            reply
        }
    }

    /// Returns the poll of a query, with the signal of its cancellation. Returns `None` if the
    /// query has cancelled another poll.
    fn register(
        &self,
        number: u64,
        query: &[u8],
    ) -> Result<Option<(Poll, oneshot::Receiver<()>)>, Refusal> {
        if let (CANCEL_KIND, body) = envelope::open_op(query)? {
            self.running.lock().remove(&envelope::decode_body::<u64>(body)?);
            return Ok(None);
        }
        let (poll, (cancel, cancelled)) = (decode(query)?, oneshot::channel());
        self.running.lock().insert(number, cancel);
        Ok(Some((poll, cancelled)))
    }

    async fn run(
        &self,
        shard: &ShardKey,
        mut poll: Poll,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let (Poll::Changes(LongPoll { wait, .. }) | Poll::Query(WaitingQuery { wait, .. })) =
            &mut poll;
        // A call that has failed over has less time left than its wait.
        let left = options.within.saturating_sub(ANSWER_TIME);
        *wait = left.min(*wait).min(WatchOptions::INTERVAL_MAX);
        // A poll that does not wait needs no slot, so that the watches above the limit advance.
        let slots = u32::from(!wait.is_zero());
        let Ok(_slot) = self.slots.try_acquire_many(slots) else {
            let (resource, limit) = (Resource::Subscriptions, LANE_POLLS_MAX as u64);
            return Err(ReadError::Overloaded { resource, limit }.into());
        };
        match poll {
            Poll::Query(query) => self.reads.waiting_query(shard, &query, options).await,
            Poll::Changes(poll) => {
                let changes = self.reads.next_changes(shard, &poll, options).await?;
                let mut reply = Vec::new();
                envelope::begin_answer(&mut reply);
                envelope::write_body(&mut reply, &changes);
                Ok(reply.into())
            }
        }
    }
}
