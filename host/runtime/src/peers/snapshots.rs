//! Sends and receives snapshots, and reports the outcomes.
//!
//! ```text
//!   engine thread           Snapshots                        receiving node
//!   Effects::snapshots  --> send: pin, plan, send_bulk ~~~~> offer: sink, queue, stage
//!   Input::SnapshotSent <-- report(Sent)                     report(Staged)
//!                                                              --> Input::SnapshotStaged
//!   Effects::install    --> install: rename, pin --> HostCore::installed
//! ```
//!
//! This module does not depend on the engine thread, and reports through a callback. Transfers do
//! their disk I/O on tokio's blocking threads.
//!
//! 1. Each [`send`](Snapshots::send) produces one [`SnapshotReport::Sent`], unless a later send
//!    replaces it or the node closes.
//! 2. A group receives at most one snapshot at a time. An interrupted transfer is kept and can
//!    resume. A complete snapshot stays staged until it is installed or discarded, and the group
//!    receives no other meanwhile. A log that starts after a snapshot therefore finds it after a
//!    crash.
//! 3. At most one snapshot at a time is sent to each peer. The total number of transfers, their
//!    queues and their memory are bounded.

mod config;
mod error;
mod group_side;
mod incoming;
mod outgoing;
mod pace;
mod progress;
mod receive;
mod report;
mod send;
mod shared;
mod sink;
mod staged;
#[cfg(test)]
mod testing;
mod writer;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_host_core::RecoveredCheckpoint;
use quorate_replicator::{BulkOffer, BulkSink, GroupId, NodeId, Transport};
use quorate_storage::{CheckpointStore, Index, LogReader};
use tokio::runtime::Handle;

pub use config::SnapshotsConfig;
pub use error::TransferError;
use group_side::GroupSide;
use incoming::Incoming;
pub use progress::{SnapshotDirection, SnapshotProgress};
pub use report::{OnSnapshot, SnapshotReport};
use shared::Shared;

/// How long the status shows a failed transfer. If the peer still needs a snapshot, the retry comes
/// much sooner.
const PROBLEM_TTL: Duration = Duration::from_secs(60);

/// The snapshots that a node sends and receives.
pub struct Snapshots {
    shared: Arc<Shared>,
}

impl Snapshots {
    /// Creates the snapshot service on `transport`. It passes all outcomes to `report`.
    pub fn new(
        transport: Arc<dyn Transport>,
        runtime: Handle,
        config: SnapshotsConfig,
        report: OnSnapshot,
    ) -> Self {
        Self { shared: Arc::new(Shared::new(transport, runtime, config, report)) }
    }

    /// Registers a group with its checkpoint store and log. Call this before any transfer for the
    /// group. The caller keeps ownership of `store`.
    pub fn serve(&self, group: GroupId, store: &Arc<CheckpointStore>, log: LogReader) {
        self.shared.state().groups.insert(group, Arc::new(GroupSide::new(group, store, log)));
    }

    /// Lets a registered group receive a snapshot at the index of its newest checkpoint, too.
    pub(crate) fn lose_state(&self, group: GroupId) {
        if let Ok(side) = self.shared.group(group) {
            side.is_state_lost.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the group has received a complete snapshot that is not installed yet.
    pub(crate) fn has_staged(&self, group: GroupId) -> bool {
        let side = self.shared.group(group);
        side.is_ok_and(|it| matches!(*it.incoming(), Incoming::Staged(_) | Incoming::Installing(_)))
    }

    /// Prepares a group that is out of disk space to receive a snapshot.
    ///
    /// This relaxes two checks. A snapshot need not be newer than the group's checkpoint: the same
    /// index is enough, as after [`lose_state`](Self::lose_state). And it need not leave the usual
    /// free space for the log, because it replaces that log.
    pub(crate) fn await_without_room(&self, group: GroupId) {
        self.lose_state(group);
        if let Ok(side) = self.shared.group(group) {
            side.is_stuck.store(true, Ordering::Relaxed);
        }
    }

    /// Returns a flag that is set when a snapshot is refused for lack of space, and is cleared by
    /// the next install.
    pub(crate) fn lacks_room(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.shared.lacks_room)
    }

    /// Returns a counter of the additional free bytes that a refused snapshot would have needed.
    pub(crate) fn lacking_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared.lacking_bytes)
    }

    /// Sends the checkpoint at `index` to a node, with `head` for the receiver's engine.
    ///
    /// Pins the checkpoint before returning. If it is no longer the newest, the failure is reported
    /// immediately, and the engine requests the newer one. Otherwise, a running transfer of this
    /// group to the same node is cancelled without a report.
    pub fn send(&self, group: GroupId, to: NodeId, index: Index, head: Bytes) {
        send::send(&self.shared, group, to, index, head);
    }

    /// Returns the sink for a peer's offer, for
    /// [`Inbound::bulk`](quorate_replicator::Inbound::bulk). If this node already has the snapshot
    /// or a newer one, the transfer succeeds without sending data.
    ///
    /// # Errors
    ///
    /// Returns the reason for the refusal, whose text is meant for the sender.
    pub fn offer(
        &self,
        from: NodeId,
        offer: BulkOffer,
    ) -> Result<Box<dyn BulkSink>, TransferError> {
        receive::offer(&self.shared, from, offer)
    }

    /// Returns whether a report is still valid.
    ///
    /// A snapshot can be reported again with a new head while the engine discards it because of the
    /// old head. An engine that acted on the second report would start its log after a deleted
    /// snapshot. The thread that [discards](Self::discard) snapshots must therefore call this
    /// before it passes a report to the engine.
    pub fn is_current(&self, group: GroupId, report: &SnapshotReport) -> bool {
        self.shared.group(group).is_ok_and(|side| staged::is_current(&side, report))
    }

    /// Installs the staged snapshot of a group once its log reset is durable.
    ///
    /// Performs [`Effects::install`](quorate_host_core::Effects), and returns the checkpoint for
    /// [`HostCore::installed`](quorate_host_core::HostCore::installed). Call it on the thread that
    /// stores checkpoints: it blocks for several syncs, and must not run concurrently with a
    /// checkpoint of the same group.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails or nothing is staged at `index`. The group must then stop.
    pub fn install(
        &self,
        group: GroupId,
        index: Index,
    ) -> Result<RecoveredCheckpoint, TransferError> {
        self.shared.lacks_room.store(false, Ordering::Relaxed);
        staged::install(&*self.shared.group(group)?, index)
    }

    /// Discards a staged snapshot that the engine rejected, so that the group can receive another.
    ///
    /// Performs [`Effects::discard`](quorate_host_core::Effects). Does nothing if no snapshot is
    /// staged at `index`.
    pub fn discard(&self, group: GroupId, index: Index) {
        if let Ok(side) = self.shared.group(group) {
            staged::discard(&self.shared, &side, index);
        }
    }

    /// Returns why the last transfer to a node failed. Old failures are omitted, because the node
    /// evidently no longer needs a snapshot.
    pub fn problem(&self, group: GroupId, to: NodeId) -> Option<String> {
        let state = self.shared.state();
        let (at, why) = state.problems.get(&(group, to))?;
        (at.elapsed() < PROBLEM_TTL).then(|| why.clone())
    }

    /// Returns the progress of the group's current transfers.
    pub fn progress(&self, group: GroupId) -> Vec<SnapshotProgress> {
        let (side, mut progress) = {
            let state = self.shared.state();
            let sending = state.sending.range((group, NodeId::new(0))..);
            let sending = sending.take_while(|((of, _), _)| *of == group);
            let progress: Vec<_> = sending.map(|((_, to), sent)| sent.progress(*to)).collect();
            (state.groups.get(&group).cloned(), progress)
        };
        progress.extend(side.and_then(|side| side.incoming().progress()));
        progress
    }

    /// Cancels all transfers and waits for their tasks. No reports follow. Staged snapshots stay on
    /// disk for the next start. May be called more than once.
    ///
    /// # Cancel safety
    ///
    /// Closing continues if the future is dropped, but only the first call waits for the tasks.
    pub async fn close(&self) {
        let tasks = self.shared.begin_close();
        if let Some(mut tasks) = tasks {
            let ended = self
                .shared
                .runtime
                .spawn(async move { while tasks.join_next().await.is_some() {} });
            // The spawned task finishes even if this future is dropped.
            let _ = ended.await;
        }
    }
}

impl Drop for Snapshots {
    fn drop(&mut self) {
        // Do not wait: the tasks end in the background.
        drop(self.shared.begin_close());
    }
}

impl fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.shared.state();
        f.debug_struct("Snapshots")
            .field("groups", &state.groups.len())
            .field("sending", &state.sending.len())
            .finish_non_exhaustive()
    }
}
