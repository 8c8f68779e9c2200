//! Sends a bulk body in chunks, at a limited rate, from the offset that the receiver requests.
//!
//! A *body* is a large, resumable transfer, such as a snapshot. Its *offer* announces it, with a
//! short *head* that describes it to the receiver.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::limits::BULK_HEAD_BYTES_MAX;
use quorate_replicator::support::Backoff;
use quorate_replicator::{BulkError, BulkOffer, BulkSource};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::Kind;
use crate::frame_stream::{FrameStream, StreamError};
use crate::node::{Node, TransferGuard};
use crate::peer::{ConnectionState, Link, Peer};
use crate::protocol::{ConnectionError, SendStream};
use crate::status::{Direction, TransferProgress};
use crate::{explain, wire};

/// The minimum window of unacknowledged bytes. The window bounds both the data lost in an
/// interruption and the data sent per round trip.
const AHEAD_BYTES_MIN: u64 = 256 << 10;

/// The window of a large body is its size divided by this value. Ten interruptions then cost less
/// than 5% of the body.
const AHEAD_PART: u64 = 256;

/// The backoff between attempts on an established connection.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Bulk data has a lower priority than all messages.
const PRIORITY: i32 = -1;

/// An attempt that ended without a result.
struct Interrupted {
    /// Whether the receiver acknowledged new data. Accepting the offer is not enough.
    reached: bool,
    reason: String,
}

/// Sends the body in `source` to `peer`, and resumes after each interruption. Fails if the receiver
/// acknowledges no new data for `bulk_give_up_after`.
pub(crate) async fn send(
    node: &Arc<Node>,
    peer: &Peer,
    offer: BulkOffer,
    source: &dyn BulkSource,
) -> Result<(), BulkError> {
    let head_bytes = offer.head.len();
    if head_bytes > BULK_HEAD_BYTES_MAX {
        let reason =
            format!("the head has {head_bytes} bytes, at most {BULK_HEAD_BYTES_MAX} are allowed");
        return Err(BulkError::Source(reason));
    }
    let transfer = node.track_transfer(TransferProgress::new(
        peer.id,
        Direction::Sending,
        offer.id,
        offer.bytes,
    ));
    let give_up_after = node.limits.bulk_give_up_after;
    let mut reached_at = Instant::now();
    let mut backoff = BACKOFF;
    loop {
        let left = give_up_after.saturating_sub(reached_at.elapsed());
        let interrupted = match tokio::time::timeout(left, connected(peer)).await {
            Ok(Some(link)) => {
                transfer.progress.attempts.fetch_add(1, Ordering::Relaxed);
                match attempt(node, &link, &offer, source, &transfer).await {
                    Ok(result) => return result,
                    Err(interrupted) => interrupted,
                }
            }
            Ok(None) => return Err(BulkError::UnknownPeer(peer.id)),
            Err(_) => Interrupted { reached: false, reason: disconnect_reason(peer) },
        };
        // `reached` means that the receiver acknowledged new data, which restarts the deadline.
        if interrupted.reached {
            (backoff, reached_at) = (BACKOFF, Instant::now());
        } else if reached_at.elapsed() >= give_up_after {
            return Err(BulkError::Unreachable(interrupted.reason));
        }
        tokio::time::sleep(backoff.jittered(fastrand::f64())).await;
    }
}

/// Waits for a connection to the peer. Returns `None` if the peer is removed.
async fn connected(peer: &Peer) -> Option<Arc<Link>> {
    let mut connection_state = peer.connection_state();
    let settled = connection_state
        .wait_for(|connection_state| !matches!(connection_state, ConnectionState::Connecting(_)))
        .await;
    match &*settled.ok()? {
        ConnectionState::Connected(link) => Some(Arc::clone(link)),
        ConnectionState::Connecting(_) | ConnectionState::Removed => None,
    }
}

fn disconnect_reason(peer: &Peer) -> String {
    match &*peer.connection_state().borrow() {
        ConnectionState::Connecting(Some(reason)) => reason.clone(),
        _ => format!("{} is not connected", peer.id),
    }
}

async fn attempt(
    node: &Node,
    link: &Link,
    offer: &BulkOffer,
    source: &dyn BulkSource,
    transfer: &TransferGuard,
) -> Result<Result<(), BulkError>, Interrupted> {
    let interrupted = |reached: bool, error: StreamError| Interrupted {
        reached,
        reason: match error {
            StreamError::Lost(error) => explain::lost("the receiver", &error),
            other => other.to_string(),
        },
    };
    let lost = |error: ConnectionError| interrupted(false, StreamError::Lost(error));
    let (mut send, recv) = link.connection.open_bi().await.map_err(lost)?;
    send.set_priority(PRIORITY);
    let mut send = ResetOnDrop(send);
    let mut frames = FrameStream::new(&link.connection, recv, node.limits.stall_timeout);
    // If the write fails, the following read reports the cause.
    let _ = send.0.write_all(&mut [wire::offer(offer)]).await;
    let answer = frames.expect().await.map_err(|error| interrupted(false, error))?;
    let start = match answer.kind {
        Kind::BulkRefuse => {
            return Ok(Err(BulkError::Refused(wire::read_reason(&answer.body))));
        }
        _ => answer
            .expect(Kind::BulkAccept)
            .and_then(|body| wire::read_offset(Kind::BulkAccept, &body)),
    };
    let start = start.map_err(|error| interrupted(false, error.into()))?;
    if start > offer.bytes {
        let reason =
            format!("resume offset {start} exceeds the body size of {} bytes", offer.bytes);
        return Ok(Err(BulkError::Refused(reason)));
    }
    transfer.progress.done.store(start, Ordering::Relaxed);
    let taken = watch::Sender::new(start);
    let sending = push(node, &mut send.0, offer, source, start, taken.subscribe(), transfer);
    let answered = read_acks(&mut frames, &taken, offer, transfer);
    tokio::select! {
        biased;
        result = answered => match result {
            Ok(result) => Ok(result),
            Err(error) => Err(interrupted(*taken.borrow() > start, error)),
        },
        problem = sending => Ok(Err(BulkError::Source(problem))),
    }
}

/// Resets an unfinished stream on drop, so that the receiver cannot mistake a partial body for a
/// complete one.
struct ResetOnDrop(Box<dyn SendStream>);

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        self.0.reset();
    }
}

/// Reads the receiver's acknowledgements until it reports the result.
async fn read_acks(
    frames: &mut FrameStream,
    taken: &watch::Sender<u64>,
    offer: &BulkOffer,
    transfer: &TransferGuard,
) -> Result<Result<(), BulkError>, StreamError> {
    loop {
        let frame = frames.expect().await?;
        match frame.kind {
            Kind::BulkDone => {
                transfer.progress.done.store(offer.bytes, Ordering::Relaxed);
                return Ok(Ok(()));
            }
            Kind::BulkRefuse => {
                return Ok(Err(BulkError::Refused(wire::read_reason(&frame.body))));
            }
            _ => {
                let body = frame.expect(Kind::BulkTaken)?;
                let offset = wire::read_offset(Kind::BulkTaken, &body)?.min(offer.bytes);
                transfer.progress.done.store(offset, Ordering::Relaxed);
                taken.send_replace(offset);
            }
        }
    }
}

/// Sends the body from offset `start`. Returns only if the source fails, with its error message.
async fn push(
    node: &Node,
    send: &mut Box<dyn SendStream>,
    offer: &BulkOffer,
    source: &dyn BulkSource,
    start: u64,
    mut taken: watch::Receiver<u64>,
    transfer: &TransferGuard,
) -> String {
    let window = u64::from(node.limits.stream_window());
    let ahead = (offer.bytes / AHEAD_PART).clamp(AHEAD_BYTES_MIN, window.max(AHEAD_BYTES_MIN));
    let chunk_max = node.limits.bulk_chunk_bytes.min(usize::try_from(ahead).unwrap_or(usize::MAX));
    let mut offset = start;
    while offset < offer.bytes {
        let left = usize::try_from(offer.bytes - offset).unwrap_or(usize::MAX);
        let bytes_max = chunk_max.min(left);
        let room = |taken: &u64| offset + bytes_max as u64 <= taken.saturating_add(ahead);
        if taken.wait_for(room).await.is_err() {
            break;
        }
        let chunk = match source.read(offset, bytes_max).await {
            Ok(chunk) if (1..=bytes_max).contains(&chunk.len()) => chunk,
            Ok(chunk) => {
                let found = chunk.len();
                return format!(
                    "the source returned {found} bytes at offset {offset}; expected 1 to \
                     {bytes_max}"
                );
            }
            Err(reason) => return reason,
        };
        let bytes = chunk.len();
        let mut pieces: [Bytes; 2] = [wire::chunk_head(offset, &chunk), chunk];
        match send.write_all(&mut pieces).await {
            Ok(()) => {}
            // The reading half gets the cause from the receiver or from the connection error.
            Err(_) => break,
        }
        offset += bytes as u64;
        transfer.progress.moved.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    if offset == offer.bytes {
        send.finish();
    }
    std::future::pending().await
}
