//! The limits, groups and tasks that all transfers of a node share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{GroupId, NodeId, Transport};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::config::SnapshotsConfig;
use super::error::TransferError;
use super::group_side::GroupSide;
use super::outgoing::Outgoing;
use super::pace::Pace;
use super::report::{OnSnapshot, SnapshotReport};

/// State shared with tasks and sinks.
pub(super) struct Shared {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) runtime: Handle,
    pub(super) config: SnapshotsConfig,
    report: OnSnapshot,
    pub(super) pace: Pace,
    /// Limits concurrent outgoing snapshots.
    pub(super) sends: Arc<Semaphore>,
    /// Limits concurrent incoming snapshots.
    pub(super) receives: Arc<Semaphore>,
    /// Held while an offer is answered.
    pub(super) offers: Mutex<()>,
    pub(super) closing: watch::Sender<bool>,
    /// Set when a snapshot is refused for lack of space.
    pub(super) lacks_room: Arc<AtomicBool>,
    /// How many bytes the snapshot lacked. `Room` takes this number, and trims the log.
    pub(super) lacking_bytes: Arc<AtomicU64>,
    state: Mutex<TransfersState>,
}

/// The registered groups, peers and tasks.
#[derive(Default)]
pub(super) struct TransfersState {
    pub(super) groups: BTreeMap<GroupId, Arc<GroupSide>>,
    /// One permit per peer, so that each is sent one snapshot at a time.
    pub(super) peers: BTreeMap<NodeId, Arc<Semaphore>>,
    pub(super) sending: BTreeMap<(GroupId, NodeId), Outgoing>,
    /// When and why the last transfer failed.
    pub(super) problems: BTreeMap<(GroupId, NodeId), (Instant, String)>,
    /// All running tasks; `None` once closing has started.
    tasks: Option<JoinSet<()>>,
}

impl Shared {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        runtime: Handle,
        config: SnapshotsConfig,
        report: OnSnapshot,
    ) -> Self {
        let state = TransfersState { tasks: Some(JoinSet::new()), ..TransfersState::default() };
        Self {
            transport,
            runtime,
            pace: Pace::new(config.bytes_per_second),
            sends: Arc::new(Semaphore::new(config.sends_max.clamp(1, Semaphore::MAX_PERMITS))),
            receives: Arc::new(Semaphore::new(
                config.receives_max.clamp(1, Semaphore::MAX_PERMITS),
            )),
            offers: Mutex::new(()),
            config,
            report,
            closing: watch::Sender::new(false),
            lacks_room: Arc::default(),
            lacking_bytes: Arc::default(),
            state: Mutex::new(state),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, TransfersState> {
        self.state.lock()
    }

    pub(super) fn group(&self, group: GroupId) -> Result<Arc<GroupSide>, TransferError> {
        let side = self.state().groups.get(&group).cloned();
        side.ok_or(TransferError::UnknownGroup(group))
    }

    /// Checks that writing `bytes` of a snapshot leaves enough disk space for the log.
    ///
    /// `side` is the receiving group. A failure also records how many bytes are missing, so that
    /// the node can free them.
    pub(super) fn check_free_space(
        &self,
        side: &GroupSide,
        bytes: u64,
    ) -> Result<(), TransferError> {
        let is_stuck = side.is_stuck.load(Ordering::Relaxed);
        // Usually `free_bytes_min` must remain free after the write. For a group that is already
        // out of space (`is_stuck`), a quarter of that is enough, because the snapshot replaces its
        // log. On top of that, half the snapshot's size must remain. If the peers later shrink the
        // state, the node then still has space to receive that smaller snapshot.
        let least = self.config.free_bytes_min;
        let needed = bytes.saturating_add(if is_stuck { bytes / 2 + least / 4 } else { least });
        let Some(free) = side.store()?.free_bytes().filter(|free| *free < needed) else {
            return Ok(());
        };
        self.lacks_room.store(true, Ordering::Relaxed);
        self.lacking_bytes.fetch_max(needed - free, Ordering::Relaxed);
        Err(TransferError::NoRoom { free, bytes })
    }

    pub(super) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    pub(super) fn notify(&self, group: GroupId, report: SnapshotReport) {
        if !self.is_closing() {
            (self.report)(group, report);
        }
    }

    /// Spawns a task. Returns `false` if the node is closing.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> bool {
        let mut state = self.state();
        let Some(tasks) = &mut state.tasks else { return false };
        // Reap finished tasks, so that they do not accumulate.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.runtime);
        true
    }

    /// Spawns blocking work. Returns `false` if the node is closing.
    pub(super) fn spawn_blocking(&self, work: impl FnOnce() + Send + 'static) -> bool {
        if self.config.is_lockstep {
            return self.spawn(async { work() });
        }
        let mut state = self.state();
        let Some(tasks) = &mut state.tasks else { return false };
        while tasks.try_join_next().is_some() {}
        tasks.spawn_blocking_on(work, &self.runtime);
        true
    }

    /// Runs `work` on a blocking thread and returns its result.
    ///
    /// # Cancel safety
    ///
    /// The work continues if the future is dropped, and closing waits for it.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TransferError> {
        let (done, result) = oneshot::channel();
        // The send fails only if the caller has stopped waiting.
        let work = move || drop(done.send(work()));
        if !self.spawn_blocking(work) {
            return Err(TransferError::Closing);
        }
        result.await.map_err(|_| TransferError::Panicked)
    }

    pub(super) fn begin_close(&self) -> Option<JoinSet<()>> {
        self.closing.send_replace(true);
        let (tasks, groups, sending) = {
            let mut state = self.state();
            let sending = std::mem::take(&mut state.sending);
            (state.tasks.take(), state.groups.values().cloned().collect::<Vec<_>>(), sending)
        };
        drop(sending);
        for side in groups {
            side.incoming().close();
        }
        tasks
    }
}
