//! Executes the calls that arrive on a lane, and sends their answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{ProposeError, Replicator};
use quorate_shard::Shards;
use quorate_shard::kv::{Applied, Reads as _};
use quorate_transport_quic::{LaneReceiver, LaneSender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::proofs::{self, Proofs};
use crate::protocol::{self, Request};

/// Maximum calls in flight on one lane. Further requests stay unread.
const LANE_CALLS_MAX: usize = 4096;

/// Maximum bytes of requests in flight across all clients. Further requests stay unread.
const REQUEST_BYTES_TOTAL: usize = 256 << 20;

/// Bytes of answers after which a write is sent before more are encoded.
const WRITE_BYTES: usize = 1 << 20;

/// Executes the calls of all clients of a node.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    replicator: Arc<dyn Replicator>,
    reads: Applied,
    proofs: Proofs,
    /// The remaining byte budget for requests in flight.
    capacity: Arc<Semaphore>,
}

/// The reason why a lane ended.
pub(crate) type LaneEnd = String;

pub(crate) fn ended(error: impl std::fmt::Display) -> LaneEnd {
    error.to_string()
}

type Numbered = (u64, Duration, Request);

/// Receives the next request on a lane, with its size in bytes.
pub(crate) async fn next(
    receiver: &mut LaneReceiver,
) -> Result<Option<(Numbered, usize)>, LaneEnd> {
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

impl Dispatcher {
    pub(crate) fn new(replicator: Arc<dyn Replicator>, shards: &Shards) -> Self {
        let reads = Applied::new(Arc::clone(&replicator), shards);
        let proofs = Proofs::new(Arc::clone(&replicator));
        Self { replicator, reads, proofs, capacity: Arc::new(Semaphore::new(REQUEST_BYTES_TOTAL)) }
    }

    /// Sets the byte budget, which always has room for the largest request.
    pub(crate) fn set_request_bytes_total(&mut self, bytes: usize) {
        self.capacity = Arc::new(Semaphore::new(bytes.max(MESSAGE_BYTES_MAX)));
    }

    /// Runs calls concurrently, and answers them in completion order.
    pub(crate) async fn calls(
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
