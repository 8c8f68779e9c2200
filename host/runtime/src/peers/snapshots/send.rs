//! Sends a checkpoint to a lagging peer as a snapshot, when the group's consensus engine asks.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_host_core::{
    SnapshotError, SnapshotOffer, SnapshotPlan, SnapshotSource, catch_panic, holds_export,
};
use quorate_replicator::{BulkId, BulkOffer, BulkSource, GroupId, NodeId};
use quorate_storage::{CheckpointError, Index, Pin};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use super::error::TransferError;
use super::group_side::GroupSide;
use super::outgoing::{Outgoing, SendProgress};
use super::report::SnapshotReport;
use super::shared::Shared;

/// The read rate of a slow disk in bytes. The receiver reads the whole snapshot back before it
/// acknowledges the transfer.
const READ_BACK_PER_SECOND: u64 = 16 << 20;

/// How long to delay the report of a repeated failure. The engine retries as soon as it gets the
/// report, and would otherwise spin.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts a task that sends the checkpoint at `index` to the peer `to`, and reports the outcome. It
/// replaces a running transfer of this group to that peer. `head` is a message from the *engine*,
/// the group's consensus protocol, that goes with the snapshot. See
/// [`Snapshots::send`](super::Snapshots::send).
pub(super) fn send(shared: &Arc<Shared>, group: GroupId, to: NodeId, index: Index, head: Bytes) {
    // Pin the checkpoint, so that it stays unchanged during the transfer.
    let begun = shared.group(group).and_then(|side| {
        let pin = pin(&side, index, shared.config.has_databases)?;
        let head = SnapshotOffer { group, index, head }.encode()?;
        Ok(Sending { side, pin, to, head, sent: Arc::default() })
    });
    let sending = match begun {
        Ok(sending) => sending,
        Err(why) => {
            let outcome = Err(Box::new(why));
            return shared.notify(group, SnapshotReport::Sent { to, index, outcome });
        }
    };
    let (cancel, cancelled) = oneshot::channel();
    let sent = Arc::clone(&sending.sent);
    let outgoing = Outgoing::new(index, Arc::clone(&sent), cancel);
    // Dropping the replaced transfer cancels it. It is not reported: the engine would mistake that
    // report for this transfer's outcome.
    drop(shared.state().sending.insert((group, to), outgoing));
    let owner = Arc::clone(shared);
    shared.spawn(async move {
        // Turn a panic of the transport into an error. Otherwise the task would end without a
        // report, and the engine would wait for it forever.
        let mut running = Box::pin(sending.run(&owner));
        let running = poll_fn(move |context| {
            catch_panic(|| running.as_mut().poll(context).map_err(Box::new)).unwrap_or_else(
                |panic| Poll::Ready(Err(Box::new(TransferError::SendPanicked(panic)))),
            )
        });
        // Delay the report of a repeated failure, because the engine retries at once.
        let paced = async {
            let outcome = running.await;
            if outcome.is_err() && owner.state().problems.contains_key(&(group, to)) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            outcome
        };
        let outcome = tokio::select! {
            biased;
            _ = cancelled => return,
            outcome = paced => outcome,
        };
        {
            let mut state = owner.state();
            // Remove the entry only if no newer transfer has replaced it. The shared byte counter
            // `sent` identifies this transfer.
            let mine = state.sending.get(&(group, to));
            if mine.is_some_and(|outgoing| Arc::ptr_eq(&outgoing.sent, &sent)) {
                state.sending.remove(&(group, to));
            }
            match &outcome {
                Ok(()) => drop(state.problems.remove(&(group, to))),
                Err(why) => {
                    // The leader tries again and again, so only the first failure is logged.
                    if state
                        .problems
                        .insert((group, to), (Instant::now(), why.to_string()))
                        .is_none()
                    {
                        tracing::warn!("a snapshot of {group} did not reach {to}: {why}");
                    }
                }
            }
        }
        owner.notify(group, SnapshotReport::Sent { to, index, outcome });
    });
}

/// Pins the checkpoint at `index`, which must be the newest.
fn pin(side: &GroupSide, index: Index, is_database: bool) -> Result<Pin, TransferError> {
    let pin = side.store()?.pin()?;
    match pin {
        // The position that replaces an expired export may have the same index.
        Some(pin) if is_database && !holds_export(&pin.summary()) => {
            Err(TransferError::OnlyPosition)
        }
        Some(pin) if pin.meta().index == index => Ok(pin),
        Some(pin) => Err(TransferError::Outdated(pin.meta().index)),
        None => Err(TransferError::NoCheckpoint),
    }
}

/// One attempt to send a checkpoint.
struct Sending {
    side: Arc<GroupSide>,
    pin: Pin,
    to: NodeId,
    head: Bytes,
    sent: Arc<SendProgress>,
}

impl Sending {
    async fn run(self, shared: &Arc<Shared>) -> Result<(), TransferError> {
        let Self { side, pin, to, head, sent } = self;
        let peer = {
            let mut state = shared.state();
            Arc::clone(state.peers.entry(to).or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        // Acquire the peer's permit first, so that an unreachable peer cannot block the others.
        let turn = async {
            let peer = peer.acquire().await.map_err(|_| TransferError::Closing)?;
            let send = shared.sends.acquire().await.map_err(|_| TransferError::Closing)?;
            Ok::<_, TransferError>((peer, send))
        };
        let stalled_after = shared.config.stalled_after;
        let _turn: (_, _) = tokio::time::timeout(stalled_after, turn)
            .await
            .map_err(|_| TransferError::SendingOthers)??;
        let plan = plan(shared, &side, &pin).await?;
        let bytes = plan.head().bytes;
        sent.bytes.store(bytes, Ordering::Relaxed);
        let id = BulkId(plan.id(shared.transport.local_id()));
        let source = Arc::new(Mutex::new(SnapshotSource::new(pin, plan)));
        let source =
            Arc::new(PacedSource { source, shared: Arc::clone(shared), sent: Arc::clone(&sent) });
        let transfer = shared.transport.send_bulk(to, BulkOffer { id, bytes, head }, source);
        tokio::select! {
            biased;
            sent = transfer => Ok(sent?),
            () = stalled(&sent, stalled_after) => {
                Err(TransferError::Stalled(stalled_after))
            }
        }
    }
}

/// Returns the plan for the pinned checkpoint, from the cache if possible.
async fn plan(
    shared: &Shared,
    side: &Arc<GroupSide>,
    pin: &Pin,
) -> Result<Arc<SnapshotPlan>, TransferError> {
    let of = (side.group, pin.meta().index);
    let (side, pin) = (Arc::clone(side), pin.clone());
    let work = move || {
        // Hold the lock while planning, so that concurrent transfers share one plan.
        let mut known = side.plan.lock();
        if let Some(plan) = known.as_ref().filter(|plan| plan.is_of(&pin)) {
            return Ok(Arc::clone(plan));
        }
        *known = None;
        let plan = SnapshotPlan::new(side.group, &pin)?;
        Ok(Arc::clone(known.insert(Arc::new(plan))))
    };
    shared.blocking(work).await?.map_err(|error| report_read_error(shared, of, error))
}

/// Passes a read error on. A failing disk is also reported to the group, which then
/// stops. Corruption is left to the scrub, because memory may have the only copy of the state.
fn report_read_error(
    shared: &Shared,
    (group, index): (GroupId, Index),
    error: SnapshotError,
) -> TransferError {
    let store = shared.group(group).and_then(|side| side.store());
    if let SnapshotError::Store(CheckpointError::Faulted { .. }) = error
        && store.is_ok_and(|it| it.damage().is_none())
    {
        shared.notify(group, SnapshotReport::Unreadable { index, cause: error.to_string() });
    }
    error.into()
}

/// Completes when the transfer makes no progress for `after`. Once all data is sent, it also allows
/// time for the receiver to read it back.
async fn stalled(sent: &SendProgress, after: Duration) {
    let (mut done, mut moved_at) = (0, Instant::now());
    loop {
        let bytes = sent.bytes.load(Ordering::Relaxed);
        let read_back = if done == bytes { bytes / READ_BACK_PER_SECOND } else { 0 };
        tokio::time::sleep_until(moved_at + after + Duration::from_secs(read_back)).await;
        let now = sent.done.load(Ordering::Relaxed);
        if now == done {
            return;
        }
        (done, moved_at) = (now, Instant::now());
    }
}

/// Reads the snapshot for the transport, within the rate limit.
struct PacedSource {
    source: Arc<Mutex<SnapshotSource>>,
    shared: Arc<Shared>,
    sent: Arc<SendProgress>,
}

impl std::fmt::Debug for PacedSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").field("sent", &self.sent).finish_non_exhaustive()
    }
}

#[async_trait]
impl BulkSource for PacedSource {
    async fn read(&self, offset: u64, bytes_max: usize) -> Result<Bytes, String> {
        let cached = || {
            // Do not block: the lock is held during disk reads.
            let source = self.source.try_lock()?;
            source.read_cached(offset, bytes_max)
        };
        let bytes = match cached() {
            Some(bytes) => bytes,
            None => {
                let source = Arc::clone(&self.source);
                let read = move || {
                    let mut source = source.lock();
                    let head = source.plan().head();
                    let of = (head.group, head.index);
                    source.read(offset, bytes_max).map_err(|error| (of, error))
                };
                let read = self.shared.blocking(read).await?;
                read.map_err(|(of, error)| report_read_error(&self.shared, of, error))?
            }
        };
        self.shared.pace.wait(bytes.len()).await;
        self.sent.done.store(offset + bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use quorate_storage::{Changes, CheckpointWrite};
    use tokio::sync::mpsc;

    use super::*;
    use crate::SnapshotsConfig;
    use crate::peers::snapshots::testing::{GROUP, meta_at, one_group};

    #[tokio::test(start_paused = true)]
    async fn receiver_gets_time_to_read_back_a_large_snapshot() {
        let (bytes, after) = (100 * READ_BACK_PER_SECOND, Duration::from_secs(10));
        for (done, earliest) in [(0, 10), (bytes / 2, 20), (bytes, 120)] {
            let sent = SendProgress { done: AtomicU64::new(done), bytes: AtomicU64::new(bytes) };
            let begun = Instant::now();
            stalled(&sent, after).await;
            assert_eq!(begun.elapsed().as_secs(), earliest, "{done} of {bytes}");
        }
    }

    /// The receiver would replace the content of its database with an empty snapshot.
    #[tokio::test]
    async fn position_of_a_database_is_not_sent() {
        let (reported, mut reports) = mpsc::unbounded_channel();
        let config = SnapshotsConfig { has_databases: true, ..SnapshotsConfig::default() };
        let report = Arc::new(move |_, report| drop(reported.send(report)));
        let (snapshots, store, _log) = one_group(config, report);
        let (machine_pairs, host_pairs) = (Changes::new(), Changes::new());
        store.write(CheckpointWrite { meta: meta_at(9), machine_pairs, host_pairs }).unwrap();

        snapshots.send(GROUP, NodeId::new(2), 9, Bytes::new());
        let Ok(SnapshotReport::Sent { outcome: Err(why), .. }) = reports.try_recv() else {
            panic!("the transfer has begun");
        };
        assert!(why.to_string().contains("only the position"), "{why}");
        snapshots.close().await;
    }
}
