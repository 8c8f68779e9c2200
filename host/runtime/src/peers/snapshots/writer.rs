//! Writes an incoming snapshot to disk.

use std::sync::Arc;

use quorate_host_core::SnapshotSink;
use quorate_storage::Staged;
use tokio::sync::mpsc;

use super::error::TransferError;
use super::group_side::GroupSide;
use super::incoming::{Incoming, Job, Offered, Receiving, Waiting};
use super::shared::Shared;
use super::staged::report_staged;

/// The task that writes one transfer, across all attempts.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) side: Arc<GroupSide>,
    pub(super) receiving: Arc<Receiving>,
}

impl Writer {
    pub(super) async fn run(
        self: Arc<Self>,
        stale: Option<Staged>,
        jobs: mpsc::UnboundedReceiver<Job>,
    ) {
        let result = self.write(stale, jobs).await;
        if result.is_err() {
            let mut incoming = self.side.incoming();
            if incoming.is_receiving(&self.receiving) {
                *incoming = Incoming::Idle;
            }
        }
        self.receiving.end(result);
    }

    /// Waits for the network outside of blocking tasks, which would stop a paused runtime's time.
    async fn write(
        self: &Arc<Self>,
        stale: Option<Staged>,
        mut jobs: mpsc::UnboundedReceiver<Job>,
    ) -> Result<(), TransferError> {
        if let Some(stale) = stale {
            self.blocking(|_| stale.discard()).await?;
        }
        // The previous writer must release the stage first.
        let _stage = self.side.stage.lock().await;
        let mut open = Some(self.blocking(Self::open).await??);
        while let Some(sink) = open {
            let mut waiting = Vec::new();
            jobs.recv_many(&mut waiting, usize::MAX).await;
            open = self.blocking(|writer| writer.append(sink, waiting)).await??;
        }
        Ok(())
    }

    /// Unlike [`Shared::blocking`], this also runs while the node closes, to remove the stage.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, TransferError> {
        if self.shared.config.is_lockstep {
            return Ok(work(self));
        }
        let writer = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || work(&writer)).await;
        done.map_err(|_| TransferError::Panicked)
    }

    fn check_wanted(&self) -> Result<(), TransferError> {
        match self.receiving.phase.borrow().end {
            Some(_) => Err(TransferError::Cancelled),
            None => Ok(()),
        }
    }

    fn open(&self) -> Result<SnapshotSink, TransferError> {
        let Offered { from, id, index, bytes } = self.receiving.offered;
        // A late writer must not clear the stage: its successor's snapshot may be complete there.
        self.check_wanted()?;
        let store = self.side.store()?;
        Ok(SnapshotSink::new(&store, from, id, self.side.group, index, bytes)?)
    }

    /// Runs `jobs`, and returns the sink unless the snapshot is complete.
    fn append(
        &self,
        mut sink: SnapshotSink,
        jobs: Vec<Job>,
    ) -> Result<Option<SnapshotSink>, TransferError> {
        // The queue was closed before the last job.
        if jobs.is_empty() {
            return Err(TransferError::Cancelled);
        }
        for job in jobs {
            self.check_wanted()?;
            let Job::Bytes(bytes, room) = job else { return self.finish(sink).map(|()| None) };
            // Check each time: pairs may need more space on disk, and the disk has other writers.
            self.shared.check_free_space(&self.side, bytes.len() as u64)?;
            sink.write(&bytes)?;
            drop(room);
        }
        Ok(Some(sink))
    }

    fn finish(&self, sink: SnapshotSink) -> Result<(), TransferError> {
        let Offered { from, id, bytes, .. } = self.receiving.offered;
        let staged = sink.finish(self.side.log.durable_lsn())?;
        let seal = match self.shared.config.needs_seals.then(|| staged.seal()).transpose() {
            Ok(seal) => seal,
            Err(error) => {
                staged.discard();
                return Err(error.into());
            }
        };
        {
            let mut incoming = self.side.incoming();
            if !incoming.is_receiving(&self.receiving) {
                staged.discard();
                return Err(TransferError::Cancelled);
            }
            *incoming = Incoming::Staged(Box::new(Waiting { staged, seal, from, id, bytes }));
        }
        let head = self.receiving.phase.borrow().head.clone();
        report_staged(&self.shared, &self.side, id, head);
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The outcome is still unset only after a panic, and a sink may be waiting for it.
        self.receiving.end(Err(TransferError::Panicked));
    }
}
