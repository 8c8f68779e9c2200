//! Tracks the background tasks of claims, so that a program can wait for them before it exits.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replicator::ShardKey;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The claims of a [`Locks`](crate::lock::Locks) and its clones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracker {
    tasks: watch::Sender<Tasks>,
    closed: CancellationToken,
}

/// The name under which a later call can resume a claim or a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    Claim { shard: ShardKey, name: String, holder: String },
    Lease { shard: ShardKey, id: u64 },
}

/// The claims whose task runs, by their number.
#[derive(Debug, Default)]
struct Tasks {
    /// A caller waits for the lock, or has its guard.
    owned: BTreeMap<u64, Option<Identity>>,
    /// The task only has to leave the queue or release the lock.
    abandoned: BTreeMap<u64, Option<Identity>>,
}

impl Tracker {
    /// Registers a claim, and returns the handles for its caller and its task.
    pub(crate) fn register(&self, claim: u64, identity: Option<Identity>) -> (Owner, Task) {
        self.update(|tasks| drop(tasks.owned.insert(claim, identity.clone())));
        (Owner { tracker: self.clone(), claim }, Task { tracker: self.clone(), claim, identity })
    }

    /// Changes the tasks. Usually nobody waits for them, and a notification would only cost time.
    fn update(&self, change: impl FnOnce(&mut Tasks)) {
        self.tasks.send_if_modified(|tasks| {
            change(tasks);
            // A receiver that subscribes later reads the tasks after this change.
            self.tasks.receiver_count() > 0
        });
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Waits until [`close`](Self::close) is called.
    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// Waits until no abandoned claim is left.
    pub(crate) async fn settled(&self) {
        wait_for(&self.tasks, |tasks| tasks.abandoned.is_empty()).await;
    }

    /// Waits until no abandoned claim has this identity.
    pub(crate) async fn settled_as(&self, identity: &Identity) {
        let is_settled =
            |tasks: &Tasks| tasks.abandoned.values().flatten().all(|it| it != identity);
        wait_for(&self.tasks, is_settled).await;
    }

    /// Notifies all claims, and waits up to `within` for their tasks.
    pub(crate) async fn close(&self, within: Duration) {
        self.closed.cancel();
        let is_idle = |tasks: &Tasks| tasks.owned.is_empty() && tasks.abandoned.is_empty();
        // A node can be closed on any thread, and one without locks in a runtime without timers.
        if !is_idle(&self.tasks.borrow()) && Handle::try_current().is_ok() {
            // The remaining locks expire.
            let _ = timeout(within, wait_for(&self.tasks, is_idle)).await;
        }
    }
}

/// The caller's handle. Dropping it marks the claim as abandoned, before its task notices.
#[derive(Debug)]
pub(crate) struct Owner {
    pub(crate) tracker: Tracker,
    claim: u64,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.tracker.update(|tasks| {
            if let Some(identity) = tasks.owned.remove(&self.claim) {
                tasks.abandoned.insert(self.claim, identity);
            }
        });
    }
}

/// The task's handle. Dropping it removes the claim.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) tracker: Tracker,
    claim: u64,
    identity: Option<Identity>,
}

impl Task {
    pub(crate) fn is_resumable(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns whether a later claim with the same identity has a caller or a guard.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_resumable()
            && self
                .tracker
                .tasks
                .borrow()
                .owned
                .range(self.claim + 1..)
                .any(|(_, later)| *later == self.identity)
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.tracker.update(|tasks| {
            tasks.owned.remove(&self.claim);
            tasks.abandoned.remove(&self.claim);
        });
    }
}

async fn wait_for<T>(sender: &watch::Sender<T>, condition: impl FnMut(&T) -> bool) {
    // This fails only without a sender.
    let _ = sender.subscribe().wait_for(condition).await;
}
