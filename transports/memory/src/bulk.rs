//! Resumable bulk transfers. The sender reads the source, and a receiver task writes to the sink.

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::limits::BULK_HEAD_BYTES_MAX;
use quorate_replicator::support::Backoff;
use quorate_replicator::{BulkError, BulkOffer, BulkSink, BulkSource, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::HubConfig;
use crate::link::mix;
use crate::network::Network;
use crate::wire::{Connectivity, Wire};

/// The transfer of one body to one receiver.
pub(crate) struct BulkTransfer<'a> {
    network: &'a Network,
    from: NodeId,
    to: NodeId,
    wire: &'a Wire,
    offer: BulkOffer,
    source: &'a dyn BulkSource,
}

/// An attempt that was interrupted before it had a result.
struct Interrupted {
    /// Whether the receiver was reached, which resets the backoff.
    reached: bool,
    reason: String,
}

impl<'a> BulkTransfer<'a> {
    pub(crate) fn new(
        network: &'a Network,
        from: NodeId,
        to: NodeId,
        wire: &'a Wire,
        offer: BulkOffer,
        source: &'a dyn BulkSource,
    ) -> Self {
        Self { network, from, to, wire, offer, source }
    }

    /// Retries until there is a result, or the receiver has been unreachable for too long.
    pub(crate) async fn run(self) -> Result<(), BulkError> {
        let head_bytes = self.offer.head.len();
        if head_bytes > BULK_HEAD_BYTES_MAX {
            let reason = format!(
                "the head has {head_bytes} bytes, at most {BULK_HEAD_BYTES_MAX} are allowed"
            );
            return Err(BulkError::Source(reason));
        }
        let HubConfig { seed, bulk_pause_min, bulk_pause_max, bulk_give_up_after, .. } =
            self.network.config;
        let mut jitter = fastrand::Rng::with_seed(mix(seed, self.from.number()));
        // Without any pause, paused time would never advance.
        let shortest = Duration::from_millis(1);
        let mut backoff = Backoff::new(bulk_pause_min.max(shortest), bulk_pause_max.max(shortest));
        let mut reached_at = Instant::now();
        loop {
            let interrupted = match self.attempt().await {
                Ok(result) => return result,
                Err(interrupted) => interrupted,
            };
            if interrupted.reached {
                backoff.reset();
                reached_at = Instant::now();
            } else if reached_at.elapsed() >= bulk_give_up_after {
                return Err(BulkError::Unreachable(interrupted.reason));
            }
            tokio::time::sleep(backoff.jittered(jitter.f64())).await;
        }
    }

    async fn attempt(&self) -> Result<Result<(), BulkError>, Interrupted> {
        let mut connectivity = self.wire.connectivity();
        let began = *connectivity.borrow_and_update();
        let receiver = self.network.node(self.to).filter(|_| began.open);
        let Some((receiver, inbound)) = receiver
            .and_then(|node| Some((node.inbound()?, node)))
            .map(|(inbound, node)| (node, inbound))
        else {
            return Err(Interrupted { reached: false, reason: format!("no link to {}", self.to) });
        };
        let interrupted =
            || Interrupted { reached: true, reason: format!("the link to {} was cut", self.to) };

        let sink = match inbound.bulk(self.from, self.offer.clone()) {
            Ok(sink) => sink,
            Err(reason) => return Ok(Err(BulkError::Refused(reason))),
        };
        let mut offset = sink.resume_at();
        if offset > self.offer.bytes {
            let reason =
                format!("resume offset {offset} exceeds the body size {}", self.offer.bytes);
            return Ok(Err(BulkError::Refused(reason)));
        }
        let (chunks, received) = mpsc::channel(1);
        let (done, mut result) = oneshot::channel();
        let left = self.offer.bytes - offset;
        receiver.spawn(receive(sink, left, received, self.wire.connectivity(), began, done));

        while offset < self.offer.bytes {
            let chunk = match self.read(offset).await {
                Ok(chunk) => chunk,
                Err(error) => return Ok(Err(error)),
            };
            offset += chunk.len() as u64;
            tokio::select! {
                biased;
                () = ended(&mut connectivity, began) => return Err(interrupted()),
                // The receiver task has ended, with an error result or because the link was cut.
                sent = chunks.send(chunk) => if sent.is_err() { break },
            }
        }
        tokio::select! {
            // Prefer an available result, even if the link has been cut since.
            biased;
            result = &mut result => match result {
                Ok(result) => Ok(result.map_err(BulkError::Refused)),
                Err(_) => Err(interrupted()),
            },
            () = ended(&mut connectivity, began) => Err(interrupted()),
        }
    }

    /// Reads the next chunk from the source and checks its length.
    async fn read(&self, offset: u64) -> Result<Bytes, BulkError> {
        let left = usize::try_from(self.offer.bytes - offset).unwrap_or(usize::MAX);
        let bytes_max = self.network.config.bulk_chunk_bytes.clamp(1, left);
        let chunk = self.source.read(offset, bytes_max).await.map_err(BulkError::Source)?;
        if chunk.is_empty() || chunk.len() > bytes_max {
            return Err(BulkError::Source(format!(
                "the source returned {} bytes at offset {offset}; expected 1 to {bytes_max}",
                chunk.len()
            )));
        }
        Ok(chunk)
    }
}

/// The receiver's side of one attempt.
async fn receive(
    mut sink: Box<dyn BulkSink>,
    mut left: u64,
    mut chunks: mpsc::Receiver<Bytes>,
    mut connectivity: watch::Receiver<Connectivity>,
    began: Connectivity,
    done: oneshot::Sender<Result<(), String>>,
) {
    while left > 0 {
        let write = async {
            // If the sender is gone, no result is needed.
            let chunk = chunks.recv().await?;
            let bytes = chunk.len() as u64;
            Some(sink.write(chunk).await.map(|()| bytes))
        };
        let written = tokio::select! {
            biased;
            () = ended(&mut connectivity, began) => return,
            written = write => written,
        };
        match written {
            Some(Ok(bytes)) => left -= bytes,
            Some(Err(reason)) => {
                // The sender may have stopped waiting.
                let _ = done.send(Err(reason));
                return;
            }
            None => return,
        }
    }
    // Ignore link failures from here on. The sink relies on `finish` not being cancelled.
    let _ = done.send(sink.finish().await);
}

/// Waits until the wire's state differs from `began`.
async fn ended(connectivity: &mut watch::Receiver<Connectivity>, began: Connectivity) {
    // The wire owns the watch sender, so an error means that the wire itself is gone.
    let _ = connectivity.wait_for(|now| *now != began).await;
}
