//! The sinks into which the transport writes an incoming snapshot.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::BulkSink;

use super::error::TransferError;
use super::group_side::GroupSide;
use super::incoming::{Job, QUEUE_BYTES, Receiving};
use super::shared::Shared;
use super::staged::report_staged;

/// The receiving end of one transfer attempt.
pub(super) struct Sink {
    shared: Arc<Shared>,
    side: Arc<GroupSide>,
    receiving: Arc<Receiving>,
    attempt: u64,
}

impl Sink {
    /// Starts a new attempt of a transfer, which supersedes the previous one.
    pub(super) fn attempt(
        shared: &Arc<Shared>,
        side: &Arc<GroupSide>,
        receiving: &Arc<Receiving>,
        head: Bytes,
    ) -> Box<dyn BulkSink> {
        let attempt = receiving.attempt(head);
        let (shared, side) = (Arc::clone(shared), Arc::clone(side));
        Box::new(Self { shared, side, receiving: Arc::clone(receiving), attempt })
    }
}

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sink").field("attempt", &self.attempt).finish_non_exhaustive()
    }
}

#[async_trait]
impl BulkSink for Sink {
    fn resume_at(&self) -> u64 {
        self.receiving.taken.load(Ordering::Acquire)
    }

    async fn write(&mut self, chunk: Bytes) -> Result<(), String> {
        let receiving = &self.receiving;
        // A chunk that is larger than the queue takes all of it.
        let bytes = chunk.len().min(QUEUE_BYTES) as u32;
        let room = Arc::clone(&receiving.room).acquire_many_owned(bytes);
        let room = tokio::select! {
            biased;
            over = receiving.over(self.attempt) => {
                over?;
                return Err("the snapshot is already complete".to_owned());
            }
            room = room => room.map_err(|error| error.to_string())?,
        };
        // No await follows, so cancellation cannot separate queueing the chunk from counting it.
        Ok(receiving.queue(self.attempt, Job::Bytes(chunk, room))?)
    }

    async fn finish(self: Box<Self>) -> Result<(), String> {
        let receiving = &self.receiving;
        let (taken, bytes) = (self.resume_at(), receiving.offered.bytes);
        if taken != bytes {
            return Err(format!("received {taken} bytes of {bytes}"));
        }
        receiving.queue(self.attempt, Job::Finish)?;
        // The outcome is that of the whole transfer, not only of this attempt.
        Ok(receiving.over(self.attempt).await?)
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let mut was_interrupted = false;
        self.receiving.phase.send_if_modified(|phase| {
            if phase.attempt == self.attempt {
                phase.is_live = false;
                was_interrupted = phase.queue.is_some();
            }
            false
        });
        if was_interrupted {
            let (shared, side) = (Arc::clone(&self.shared), Arc::clone(&self.side));
            let (receiving, attempt) = (Arc::clone(&self.receiving), self.attempt);
            self.shared.spawn(forget(shared, side, receiving, attempt));
        }
    }
}

/// Drops an interrupted transfer unless it resumes within `kept_for`.
async fn forget(
    shared: Arc<Shared>,
    side: Arc<GroupSide>,
    receiving: Arc<Receiving>,
    attempt: u64,
) {
    let mut closing = shared.closing.subscribe();
    let mut phase = receiving.phase.subscribe();
    tokio::select! {
        // `close` aborts the transfer and waits for this task.
        _ = closing.wait_for(|closing| *closing) => {}
        _ = phase.wait_for(|phase| phase.attempt != attempt || phase.end.is_some()) => {}
        () = tokio::time::sleep(shared.config.kept_for) => {
            let mut incoming = side.incoming();
            if incoming.is_receiving(&receiving) && !receiving.is_live() {
                incoming.end(TransferError::Interrupted);
            }
        }
    }
}

/// The sink for a snapshot that this node already has.
pub(super) struct Done {
    pub(super) bytes: u64,
    pub(super) again: Option<RepeatedReport>,
}

/// A staged snapshot that must be reported again with a new head.
pub(super) struct RepeatedReport {
    pub(super) shared: Arc<Shared>,
    pub(super) side: Arc<GroupSide>,
    pub(super) id: u128,
    pub(super) head: Bytes,
}

impl std::fmt::Debug for Done {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Done").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

#[async_trait]
impl BulkSink for Done {
    fn resume_at(&self) -> u64 {
        self.bytes
    }

    async fn write(&mut self, _chunk: Bytes) -> Result<(), String> {
        Err("this node already has the snapshot".to_owned())
    }

    async fn finish(self: Box<Self>) -> Result<(), String> {
        if let Some(RepeatedReport { shared, side, id, head }) = self.again {
            report_staged(&shared, &side, id, head);
        }
        Ok(())
    }
}
