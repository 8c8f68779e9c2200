//! Reports, installs or discards a snapshot that has arrived.
//!
//! A snapshot is *staged* while it is completely on disk, but has not yet replaced the group's
//! state.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_host_core::RecoveredCheckpoint;
use quorate_storage::Index;

use super::error::TransferError;
use super::group_side::GroupSide;
use super::incoming::Incoming;
use super::report::SnapshotReport;
use super::shared::Shared;

/// Reports the snapshot `id` if it is still staged.
pub(super) fn report_staged(shared: &Shared, side: &GroupSide, id: u128, head: Bytes) {
    let report = match &*side.incoming() {
        Incoming::Staged(waiting) if waiting.id == id => waiting.report(head),
        _ => return,
    };
    shared.notify(side.group, report);
}

/// Returns `false` if `report` announces a staged snapshot that the group (`side`) has since
/// replaced or discarded. Other reports are always current. See
/// [`Snapshots::is_current`](super::Snapshots::is_current).
pub(super) fn is_current(side: &GroupSide, report: &SnapshotReport) -> bool {
    match (report, &*side.incoming()) {
        (SnapshotReport::Sent { .. } | SnapshotReport::Unreadable { .. }, _) => true,
        (SnapshotReport::Staged { from, index, mark, seal, head }, Incoming::Staged(waiting)) => {
            // Compare the sender, the index, the engine's metadata (`mark`) and the content hash
            // (`seal`) with those of the snapshot that is staged now.
            matches!(
                &waiting.report(head.clone()),
                SnapshotReport::Staged { from: sender, index: at, mark: marked, seal: sealed, .. }
                    if (sender, at, marked, sealed) == (from, index, mark, seal)
            )
        }
        (SnapshotReport::Staged { .. }, _) => false,
    }
}

/// See [`Snapshots::install`](super::Snapshots::install).
pub(super) fn install(
    side: &GroupSide,
    index: Index,
) -> Result<RecoveredCheckpoint, TransferError> {
    let store = side.store()?;
    let staged = {
        let mut incoming = side.incoming();
        match std::mem::take(&mut *incoming) {
            Incoming::Staged(waiting) if waiting.index() == index => {
                *incoming = Incoming::Installing(index);
                waiting.staged
            }
            other => {
                *incoming = other;
                return Err(TransferError::NotStaged(index));
            }
        }
    };
    let install = || {
        store.install(staged)?;
        store.pin()
    };
    let installed = install();
    side.is_state_lost.store(false, Ordering::Relaxed);
    side.is_stuck.store(false, Ordering::Relaxed);
    *side.incoming() = Incoming::Idle;
    *side.turn() = Duration::ZERO;
    match installed {
        Ok(Some(pin)) if pin.meta().index == index => Ok(RecoveredCheckpoint::new(pin)),
        Ok(_) => Err(TransferError::ReplacedAtOnce(index)),
        Err(error) => Err(TransferError::NotInstalled(index, error)),
    }
}

/// See [`Snapshots::discard`](super::Snapshots::discard).
pub(super) fn discard(shared: &Shared, side: &GroupSide, index: Index) {
    let staged = {
        let mut incoming = side.incoming();
        match std::mem::take(&mut *incoming) {
            Incoming::Staged(waiting) if waiting.index() == index => waiting.staged,
            other => return *incoming = other,
        }
    };
    // Removing a large file is slow. If the node is closing, the next start removes it.
    shared.spawn_blocking(|| staged.discard());
}
