//! Receives bulk bodies from a peer. A *body* is a large, resumable transfer, such as a snapshot.
//! The receiver writes it to a *sink*.
//!
//! ```text
//!   sender                      receiver
//!     BulkOffer  --------------->            Inbound::bulk
//!                <---------------  BulkAccept { resume_at }, or BulkRefuse { reason }
//!     BulkChunk  --------------->            BulkSink::write
//!                <---------------  BulkTaken { offset }
//!     (the end)  --------------->            BulkSink::finish
//!                <---------------  BulkDone, or BulkRefuse { reason }
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_replicator::{BulkSink, Inbound, NodeId};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, oneshot};

use crate::body_locks::Body;
use crate::codec::{FrameError, Kind};
use crate::frame_stream::{FrameStream, StreamError};
use crate::node::{Node, TransferGuard};
use crate::protocol::SendStream;
use crate::status::{Direction, TransferProgress};
use crate::wire;

/// The exclusive right to receive one body.
#[derive(Debug)]
struct Turn {
    node: Arc<Node>,
    body: Body,
    held: Option<OwnedMutexGuard<()>>,
    /// Counts the body against its sender's limit of concurrent transfers.
    sink: Option<OwnedSemaphorePermit>,
}

impl Turn {
    /// Waits for exclusive access to the body, and for one of the sender's transfer permits.
    /// Returns `None` if the sender is no longer a peer.
    async fn wait(node: &Arc<Node>, body: Body) -> Option<Self> {
        let sinks = node.with_peer(body.0, |peer| Arc::clone(&peer.sinks))?;
        let lock = node.body_locks.lock_of(body);
        // Create the guard first, so that a cancelled wait also cleans up.
        let mut turn = Self { node: Arc::clone(node), body, held: None, sink: None };
        turn.held = Some(lock.lock_owned().await);
        turn.sink = sinks.acquire_owned().await.ok();
        Some(turn)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.node.body_locks.release(self.body, self.held.take());
    }
}

/// Receives one body, or part of it, on a bidirectional stream.
pub(crate) async fn receive(
    node: &Arc<Node>,
    from: NodeId,
    inbound: &Arc<dyn Inbound>,
    send: Box<dyn SendStream>,
    frames: FrameStream,
) -> Result<(), StreamError> {
    // The sender cancels a transfer by stopping the stream. This drops the sink, even mid-write.
    let stopped = send.stopped();
    tokio::select! {
        biased;
        result = take(node, from, inbound, send, frames) => result,
        () = stopped => Err(StreamError::GivenUp),
    }
}

async fn take(
    node: &Arc<Node>,
    from: NodeId,
    inbound: &Arc<dyn Inbound>,
    mut send: Box<dyn SendStream>,
    mut frames: FrameStream,
) -> Result<(), StreamError> {
    let offer = wire::read_offer(frames.expect().await?.expect(Kind::BulkOffer)?)?;
    let turn = Turn::wait(node, (from, offer.id)).await.ok_or(StreamError::GivenUp)?;
    let bytes = offer.bytes;
    let progress = TransferProgress::new(from, Direction::Receiving, offer.id, bytes);
    let transfer = node.track_transfer(progress);
    transfer.progress.attempts.store(1, Ordering::Relaxed);
    let accepted = inbound.bulk(from, offer).and_then(|sink| {
        let at = sink.resume_at();
        if at > bytes {
            return Err(format!("resume offset {at} exceeds the body size of {bytes} bytes"));
        }
        Ok((sink, at))
    });
    let (sink, mut offset) = match accepted {
        Ok(accepted) => accepted,
        Err(reason) => return refuse(send, &reason).await,
    };
    transfer.progress.done.store(offset, Ordering::Relaxed);
    write(&mut send, wire::offset_frame(Kind::BulkAccept, offset)).await?;
    let mut sink = Some(sink);
    while let Some(frame) = frames.next().await? {
        let (at, chunk) = wire::read_chunk(frame.expect(Kind::BulkChunk)?)?;
        let taken = chunk.len() as u64;
        if at != offset || taken > bytes - offset {
            return Err(StreamError::Frame(FrameError::Body(Kind::BulkChunk)));
        }
        let open = sink.as_mut().expect("the sink is taken only after the last chunk");
        if let Err(reason) = open.write(chunk).await {
            return refuse(send, &reason).await;
        }
        offset += taken;
        transfer.progress.done.store(offset, Ordering::Relaxed);
        transfer.progress.moved.fetch_add(taken, Ordering::Relaxed);
        write(&mut send, wire::offset_frame(Kind::BulkTaken, offset)).await?;
    }
    // The stream also ends when the sender goes away, so check that the body is complete.
    let whole = sink.take().filter(|_| offset == bytes);
    let Some(sink) = whole else { return Err(StreamError::GivenUp) };
    match finish(node, sink, turn, transfer).await {
        Ok(()) => {
            write(&mut send, crate::codec::frame(Kind::BulkDone, &[])).await?;
            send.finish();
            Ok(())
        }
        Err(error) => refuse(send, &error.to_string()).await,
    }
}

/// Why a complete body is refused.
#[derive(Debug, thiserror::Error)]
enum FinishError {
    /// [`BulkSink::finish`] has returned this error.
    #[error("{reason}")]
    Sink { reason: String },
    #[error("the receiver is shutting down")]
    ShuttingDown,
}

/// Finishes a complete body in a separate task, because `BulkSink::finish` must run to its end even
/// if the connection is lost.
///
/// Until then, the task holds `turn`, the exclusive right to receive this body, and `transfer`, its
/// entry in the status.
async fn finish(
    node: &Arc<Node>,
    sink: Box<dyn BulkSink>,
    turn: Turn,
    transfer: TransferGuard,
) -> Result<(), FinishError> {
    let (done, result) = oneshot::channel();
    node.spawn(async move {
        let result = sink.finish().await.map_err(|reason| FinishError::Sink { reason });
        drop((turn, transfer));
        // The caller may have been cancelled.
        let _ = done.send(result);
    });
    result.await.unwrap_or(Err(FinishError::ShuttingDown))
}

async fn refuse(mut send: Box<dyn SendStream>, reason: &str) -> Result<(), StreamError> {
    write(&mut send, wire::refuse(reason)).await?;
    send.finish();
    Ok(())
}

async fn write(send: &mut Box<dyn SendStream>, frame: bytes::Bytes) -> Result<(), StreamError> {
    Ok(send.write_all(&mut [frame]).await?)
}
