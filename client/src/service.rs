//! The node's side: serves client requests.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{
    Accepted, Cursor, Handler, HandlerError, ProposeError, Replicator, Scope, Status,
};
use quorate_shard::Shards;
use quorate_shard::kv::{Applied, Reads as _};
use quorate_transport_quic::{ClientName, Clients, Lane, LaneError, LaneReceiver, LaneSender};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use crate::proofs::{self, Proofs};
use crate::protocol::{self, Notice, Request, SubscriptionMessage};

/// Maximum calls in flight on one lane. Further requests stay unread.
const LANE_CALLS_MAX: usize = 4096;

/// Maximum bytes of requests in flight across all clients. Further requests stay unread.
const REQUEST_BYTES_TOTAL: usize = 256 << 20;

/// Bytes of answers after which a write is sent before more are encoded.
const WRITE_BYTES: usize = 1 << 20;

/// How often the status is checked, and sent if it has changed.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// How often a subscriber gets its cursor while no frame in its scope is accepted.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Batches that a subscriber may be behind before the node waits for it.
const BATCHES_AHEAD: usize = 8;

/// Serves clients on one node. Pass it to
/// [`QuicTransport::serve_clients`](quorate_transport_quic::QuicTransport::serve_clients).
///
/// Any client TLS certificate of the cluster grants full access, including membership changes.
#[derive(Debug)]
pub struct Service {
    replicator: Arc<dyn Replicator>,
    reads: Applied,
    proofs: Proofs,
    /// The remaining byte budget for requests in flight.
    capacity: Arc<Semaphore>,
}

impl Service {
    /// Creates a service. `shards` must belong to the state machine of `replicator`.
    pub fn new(replicator: Arc<dyn Replicator>, shards: &Shards) -> Self {
        let reads = Applied::new(Arc::clone(&replicator), shards);
        let proofs = Proofs::new(Arc::clone(&replicator));
        Self { replicator, reads, proofs, capacity: Arc::new(Semaphore::new(REQUEST_BYTES_TOTAL)) }
    }

    /// Limits the bytes of requests in flight across all clients. Further requests stay unread.
    ///
    /// The default is 256 MiB. A value below the maximum message size is raised to that size.
    #[must_use]
    pub fn request_bytes_total(mut self, bytes: usize) -> Self {
        self.capacity = Arc::new(Semaphore::new(bytes.max(MESSAGE_BYTES_MAX)));
        self
    }
}

#[async_trait]
impl Clients for Service {
    async fn serve(&self, client: &ClientName, lane: Lane) {
        let (mut sender, mut receiver) = lane.split();
        let served = match next(&mut receiver).await {
            Ok(Some(((_, _, Request::Watch), _))) => self.watch(&mut sender, &mut receiver).await,
            Ok(Some(((number, _, Request::Subscribe { scope, from }), _))) => {
                self.subscribe(number, scope, from, sender, &mut receiver).await
            }
            Ok(Some(request)) => self.calls(request, &mut sender, &mut receiver).await,
            Ok(None) => Ok(()),
            Err(ended) => Err(ended),
        };
        if let Err(ended) = served {
            tracing::debug!(%client, "a lane has ended: {ended}");
        }
    }
}

/// The reason why a lane ended.
type LaneEnd = String;

fn ended(error: impl std::fmt::Display) -> LaneEnd {
    error.to_string()
}

type Numbered = (u64, Duration, Request);

/// Receives the next request on a lane, with its size in bytes.
async fn next(receiver: &mut LaneReceiver) -> Result<Option<(Numbered, usize)>, LaneEnd> {
    let Some(message) = receiver.next().await.map_err(ended)? else { return Ok(None) };
    let bytes = message.len();
    Ok(Some((protocol::read_request(message).map_err(ended)?, bytes)))
}

/// Adds other ready answers to `answers`, until they fill one write.
///
/// An answer uses memory only once it is polled, so the rest are left for later.
fn gather<C>(mut answers: Vec<Bytes>, running: &mut FuturesUnordered<C>) -> Vec<Bytes>
where
    C: Future<Output = Vec<Bytes>>,
{
    let mut bytes: usize = answers.iter().map(Bytes::len).sum();
    while bytes < WRITE_BYTES
        && let Some(Some(answer)) = running.next().now_or_never()
    {
        bytes += answer.iter().map(Bytes::len).sum::<usize>();
        answers.extend(answer);
    }
    answers
}

impl Service {
    /// Runs calls concurrently, and answers them in completion order.
    async fn calls(
        &self,
        (first, bytes): (Numbered, usize),
        sender: &mut LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<(), LaneEnd> {
        let reported = proofs::Lane::default();
        let mut running = FuturesUnordered::new();
        // The last request read, while it waits for capacity. Admitted calls keep running, and free
        // capacity.
        let mut waiting = Some(Box::pin(self.admit(first, bytes)));
        let mut open = true;
        while open || waiting.is_some() || !running.is_empty() {
            tokio::select! {
                Some(answer) = running.next(), if !running.is_empty() => {
                    sender.send(gather(answer, &mut running)).await.map_err(ended)?;
                }
                Some((request, capacity)) = OptionFuture::from(waiting.as_mut()) => {
                    waiting = None;
                    running.push(self.call(request, capacity, &reported));
                }
                next = next(receiver),
                    if open && waiting.is_none() && running.len() < LANE_CALLS_MAX =>
                {
                    match next? {
                        Some((request, bytes)) => {
                            waiting = Some(Box::pin(self.admit(request, bytes)));
                        }
                        None => open = false,
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits for capacity for a request of this size.
    async fn admit(&self, request: Numbered, bytes: usize) -> (Numbered, OwnedSemaphorePermit) {
        let bytes = u32::try_from(bytes).expect("message sizes fit in u32");
        let capacity = Arc::clone(&self.capacity).acquire_many_owned(bytes).await;
        (request, capacity.expect("the semaphore is never closed"))
    }

    /// Executes one call, and returns the messages of its answer.
    async fn call(
        &self,
        (number, within, request): Numbered,
        _permit: OwnedSemaphorePermit,
        lane: &proofs::Lane,
    ) -> Vec<Bytes> {
        let Self { replicator, reads, proofs, .. } = self;
        let size = |max: u64| usize::try_from(max).unwrap_or(usize::MAX);
        match request {
            Request::Propose(frame) => {
                protocol::answer(number, &replicator.propose(frame, within).await)
            }
            Request::ProposeMany(frames) => {
                protocol::answer(number, &replicator.propose_many(frames, within).await)
            }
            Request::ProposeProven(frame) => {
                let mut answer = replicator.propose(frame, within).await;
                let accepted = answer.as_mut().map(std::slice::from_mut).unwrap_or_default();
                let batches = proofs.add(accepted).await;
                // No await from here on: a height must be sent before other answers that need it.
                let mut messages = lane.unsent_heights(&batches);
                messages.extend(protocol::answer(number, &answer));
                messages
            }
            Request::ProposeManyProven(frames) => {
                let mut answer = replicator.propose_many(frames, within).await;
                let accepted = answer.as_mut().map(Vec::as_mut_slice).unwrap_or_default();
                let batches = proofs.add(accepted).await;
                let mut messages = lane.unsent_heights(&batches);
                messages.extend(protocol::answer(number, &answer));
                messages
            }
            Request::MemberBatches { group, after } => {
                protocol::answer(number, &replicator.member_batches(group, after).await)
            }
            Request::Decision { shard, id } => {
                protocol::answer(number, &replicator.decision(&shard, id, within).await)
            }
            Request::Barrier { shard, level } => {
                protocol::answer(number, &replicator.read_barrier(&shard, level, within).await)
            }
            Request::Get { shard, key, options } => {
                protocol::answer(number, &reads.get(&shard, &key, options.within(within)).await)
            }
            Request::Scan { shard, scan, options } => {
                protocol::answer(number, &reads.scan(&shard, &scan, options.within(within)).await)
            }
            Request::Changes { shard, from, prefix, max, options } => {
                let options = options.within(within);
                let changes = reads.changes(&shard, from, &prefix, size(max), options).await;
                protocol::answer(number, &changes)
            }
            Request::Query { shard, question, options } => {
                let answer = reads.query(&shard, question, options.within(within)).await;
                protocol::answer(number, &answer)
            }
            Request::Orgs { after, max, options } => {
                let options = options.within(within);
                let orgs = reads.orgs(after.as_deref(), size(max), options).await;
                protocol::answer(number, &orgs)
            }
            Request::Namespaces { org, after, max, options } => {
                let options = options.within(within);
                let page = reads.namespaces(&org, after.as_deref(), size(max), options).await;
                protocol::answer(number, &page)
            }
            Request::ScanOrg { org, scan, options } => {
                let options = options.within(within);
                protocol::answer(number, &reads.scan_org(&org, &scan, options).await)
            }
            Request::ChangeMembers(change) => {
                protocol::answer(number, &replicator.change_members(change, within).await)
            }
            Request::Transfer { group, to } => {
                protocol::answer(number, &replicator.transfer(group, to, within).await)
            }
            Request::ProtocolVersions => {
                let groups = replicator.status().groups;
                let versions: Vec<_> = groups.iter().map(|group| group.protocol).collect();
                protocol::answer(number, &versions)
            }
            Request::Watch | Request::Subscribe { .. } | Request::Taken => {
                let reason = "this lane accepts only calls; open another lane".into();
                protocol::answer(number, &Err::<(), _>(ProposeError::Invalid { reason }))
            }
        }
    }

    /// Streams the node's events and status changes.
    async fn watch(
        &self,
        sender: &mut LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<(), LaneEnd> {
        let mut events = self.replicator.events();
        let mut ticks = tokio::time::interval(STATUS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut reported: Option<Status> = None;
        let mut more = true;
        loop {
            let mut messages = Vec::new();
            tokio::select! {
                _ = ticks.tick() => {}
                event = events.next(), if more => match event {
                    Some(event) => messages.extend(protocol::answer(0, &Notice::Event(event))),
                    // The status reports that the node is closing.
                    None => more = false,
                },
                // The client sends nothing more on this lane, and only closes it.
                ended = receiver.next() => return ended.map(drop).map_err(self::ended),
            }
            let status = self.replicator.status();
            if reported.as_ref() != Some(&status) {
                let notice = Notice::Status(Box::new(status.clone()));
                messages.extend(protocol::answer(0, &notice));
                reported = Some(status);
            }
            if !messages.is_empty() {
                sender.send(messages).await.map_err(ended)?;
            }
        }
    }

    /// Streams accepted frames until the lane or the subscription ends.
    async fn subscribe(
        &self,
        number: u64,
        scope: Scope,
        from: Cursor,
        sender: LaneSender,
        receiver: &mut LaneReceiver,
    ) -> Result<(), LaneEnd> {
        let frames = Arc::new(FrameSender {
            number,
            sender: Mutex::new(sender),
            ahead: Semaphore::new(BATCHES_AHEAD),
        });
        // Hold the lock so that no frame is sent before the answer.
        let mut held = frames.sender.lock().await;
        let begun = self.replicator.subscribe(scope, from, Arc::clone(&frames) as _).await;
        let (answer, subscription) = match begun {
            // Always a concrete position, even for "now", so that another node can resume from it.
            Ok(subscription) => (Ok(subscription.cursor()), Some(subscription)),
            Err(error) => (Err(error), None),
        };
        held.send(protocol::answer(number, &answer)).await.map_err(ended)?;
        drop(held);
        let Some(subscription) = subscription else { return Ok(()) };
        let mut reported = subscription.cursor();
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                end = subscription.ended() => {
                    return frames.send(&SubscriptionMessage::End(end)).await.map_err(ended);
                }
                message = receiver.next() => match message.map_err(ended)? {
                    None => return Ok(()),
                    Some(message) => match protocol::read_request(message).map_err(ended)? {
                        (_, _, Request::Taken)
                            if frames.ahead.available_permits() < BATCHES_AHEAD =>
                        {
                            frames.ahead.add_permits(1);
                        }
                        _ => return Err("unexpected request on a subscription lane".into()),
                    },
                },
                _ = ticks.tick() => {
                    let cursor = subscription.cursor();
                    if cursor != reported {
                        let progress = SubscriptionMessage::Progress(cursor.clone());
                        frames.send(&progress).await.map_err(ended)?;
                        reported = cursor;
                    }
                }
            }
        }
    }
}

/// Sends accepted frames on a lane, and waits for a lagging subscriber.
#[derive(Debug)]
struct FrameSender {
    number: u64,
    sender: Mutex<LaneSender>,
    ahead: Semaphore,
}

impl FrameSender {
    async fn send(&self, what: &impl serde::Serialize) -> Result<(), LaneError> {
        self.sender.lock().await.send(protocol::answer(self.number, what)).await
    }
}

#[async_trait]
impl Handler for FrameSender {
    async fn handle(&self, batch: &[Accepted]) -> Result<(), HandlerError> {
        let capacity = self.ahead.acquire().await.expect("the semaphore is never closed");
        capacity.forget();
        self.send(&SubscriptionMessage::Batch(batch.to_vec())).await.map_err(HandlerError::new)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn answers_are_gathered_up_to_the_write_limit() {
        let answer = |bytes: usize| vec![Bytes::from(vec![0; bytes])];
        let mut running: FuturesUnordered<_> =
            (0..20).map(|_| ready(answer(WRITE_BYTES / 4))).collect();
        assert_eq!(gather(answer(WRITE_BYTES), &mut running).len(), 1);
        assert_eq!(gather(answer(1), &mut running).len(), 1 + 4);
        assert_eq!(running.len(), 20 - 4);
        let mut running: FuturesUnordered<_> = (0..20).map(|_| ready(answer(1))).collect();
        assert_eq!(gather(answer(1), &mut running).len(), 21);
    }
}
