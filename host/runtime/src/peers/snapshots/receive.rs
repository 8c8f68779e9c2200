//! Answers the offer of a snapshot: starts, resumes, replaces or refuses a transfer.

use std::sync::Arc;

use quorate_host_core::SnapshotOffer;
use quorate_replicator::{BulkOffer, BulkSink, NodeId};
use quorate_storage::Staged;
use tokio::sync::OwnedSemaphorePermit;

use super::error::TransferError;
use super::group_side::GroupSide;
use super::incoming::{Incoming, Offered, Receiving};
use super::shared::Shared;
use super::sink::{Done, RepeatedReport, Sink};
use super::writer::Writer;

/// See [`Snapshots::offer`](super::Snapshots::offer).
pub(super) fn offer(
    shared: &Arc<Shared>,
    from: NodeId,
    offer: BulkOffer,
) -> Result<Box<dyn BulkSink>, TransferError> {
    let BulkOffer { id, bytes, head } = offer;
    let SnapshotOffer { group, index, head } = SnapshotOffer::decode(&head)?;
    let offered = Offered { from, id: id.0, index, bytes };
    let bytes_max = shared.config.bytes_max;
    if bytes > bytes_max {
        return Err(TransferError::TooLarge { bytes, bytes_max });
    }
    let side = shared.group(group)?;
    // Serialize offers, so that no other transfer starts meanwhile.
    let _offers = shared.offers.lock();
    if shared.is_closing() {
        return Err(TransferError::Closing);
    }
    let store = side.store()?;
    let newest = side.covered(&store);
    if newest >= index {
        return Ok(Box::new(Done { bytes, again: None }));
    }
    let stale = {
        let mut incoming = side.incoming();
        match &*incoming {
            Incoming::Idle => {
                shared.check_free_space(&side, bytes)?;
                None
            }
            Incoming::Installing(now) => {
                return Err(TransferError::Installing(*now));
            }
            Incoming::Staged(waiting) if waiting.index() > newest => {
                if (waiting.from, waiting.id) == (from, id.0) {
                    // Report again: the engine may have ignored the head of an earlier attempt.
                    let (shared, side) = (Arc::clone(shared), Arc::clone(&side));
                    let again = RepeatedReport { shared, side, id: id.0, head };
                    return Ok(Box::new(Done { bytes, again: Some(again) }));
                }
                return Err(TransferError::Waiting(waiting.index()));
            }
            // The local checkpoint has caught up, so the staged snapshot is obsolete.
            Incoming::Staged(_) => match std::mem::take(&mut *incoming) {
                Incoming::Staged(waiting) => Some(waiting.staged),
                _ => None,
            },
            Incoming::Receiving(now) if now.offered == offered => {
                return Ok(Sink::attempt(shared, &side, now, head));
            }
            Incoming::Receiving(now) if !now.can_be_replaced(index, shared.config.turn) => {
                let Offered { from, index, .. } = now.offered;
                return Err(TransferError::ReceivingOther { index, from });
            }
            // Skip the space check: the old stage is freed first, and the new transfer checks as it
            // writes.
            Incoming::Receiving(now) => {
                *side.turn() = (2 * now.turn).max(shared.config.turn);
                incoming.end(TransferError::Replaced);
                None
            }
        }
    };
    let permit = permit(shared, &side)?;
    // Hold the lock until the transfer is registered, so that a writer that fails immediately can
    // unregister it.
    let mut incoming = side.incoming();
    let receiving = begin(shared, &side, offered, permit, stale)?;
    let sink = Sink::attempt(shared, &side, &receiving, head);
    *incoming = Incoming::Receiving(receiving);
    Ok(sink)
}

/// Acquires a receive permit for the group `to`.
///
/// If none is free, evicts a transfer that was interrupted or has used up its turn. In the second
/// case the new transfer gets a longer turn, or none would finish under contention.
fn permit(shared: &Shared, to: &GroupSide) -> Result<OwnedSemaphorePermit, TransferError> {
    let permit = || Arc::clone(&shared.receives).try_acquire_owned().ok();
    if let Some(permit) = permit() {
        return Ok(permit);
    }
    let sides: Vec<_> = shared.state().groups.values().cloned().collect();
    for side in sides {
        let mut incoming = side.incoming();
        if let Incoming::Receiving(now) = &*incoming
            && now.can_be_replaced(0, shared.config.turn)
        {
            if now.is_live() {
                let turn = (2 * now.turn).max(shared.config.turn);
                let mut own = to.turn();
                *own = turn.max(*own);
            }
            incoming.end(TransferError::Replaced);
            break;
        }
    }
    permit().ok_or(TransferError::ReceivingOthers(shared.config.receives_max))
}

/// Starts to receive a snapshot, with a task that writes it to disk.
fn begin(
    shared: &Arc<Shared>,
    side: &Arc<GroupSide>,
    offered: Offered,
    permit: OwnedSemaphorePermit,
    stale: Option<Staged>,
) -> Result<Arc<Receiving>, TransferError> {
    let (receiving, jobs) = Receiving::new(offered, *side.turn(), permit);
    let receiving = Arc::new(receiving);
    let writer = Writer {
        shared: Arc::clone(shared),
        side: Arc::clone(side),
        receiving: Arc::clone(&receiving),
    };
    if shared.spawn(Arc::new(writer).run(stale, jobs)) {
        Ok(receiving)
    } else {
        Err(TransferError::Closing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotsConfig;
    use crate::peers::snapshots::testing::{GROUP, meta_at, one_group};

    #[tokio::test(start_paused = true)]
    async fn only_a_transfer_that_trickles_gives_way() {
        let permit = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        let offered = Offered { from: NodeId::new(2), id: 1, index: 7, bytes: 100 };
        let (receiving, _jobs) = Receiving::new(offered, Default::default(), permit);
        receiving.attempt(Default::default());
        receiving.taken.store(50, std::sync::atomic::Ordering::Release);
        let turn = SnapshotsConfig::default().turn;
        for (turns, gives_way) in [(2, false), (9, true)] {
            tokio::time::advance(turn * turns).await;
            assert_eq!(receiving.can_be_replaced(8, turn), gives_way);
        }
    }

    /// The replacement may be complete by then, and the log may already start after it.
    #[tokio::test]
    async fn late_writer_does_not_clear_the_stage() {
        let (snapshots, store, _log) = one_group(SnapshotsConfig::default(), Arc::new(|_, _| {}));
        let side = snapshots.shared.group(GROUP).unwrap();

        let stage = side.stage.lock().await;
        let offered = Offered { from: NodeId::new(2), id: 1, index: 7, bytes: 100 };
        let permit = permit(&snapshots.shared, &side).unwrap();
        let receiving = begin(&snapshots.shared, &side, offered, permit, None).unwrap();
        receiving.end(Err(TransferError::Replaced));
        let other = store.stage().unwrap();
        let summary = other.summary();
        let staged = other.finish(meta_at(9), summary).unwrap();
        drop(stage);
        while Arc::strong_count(&receiving) > 1 {
            tokio::task::yield_now().await;
        }
        assert_eq!(store.install(staged).unwrap().index, 9);
        snapshots.close().await;
    }
}
