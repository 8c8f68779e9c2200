//! A node on the hub: its receiver and its delivery tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_replicator::{Inbound, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::wire::Wire;

/// One instance of a node, from connect to close.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) runtime: Handle,
    closed: watch::Sender<bool>,
    /// Set once all tasks of this node have ended.
    ended: watch::Sender<bool>,
    /// Notified when the network changes.
    changed: Arc<Notify>,
    listening: AtomicBool,
    // Never held across an await, nor while the network is called.
    receiving: Mutex<Receiving>,
}

#[derive(Debug, Default)]
struct Receiving {
    inbound: Option<Arc<dyn Inbound>>,
    /// Senders for which this node runs delivery tasks.
    attached: BTreeSet<NodeId>,
    /// None once the node closes.
    tasks: Option<JoinSet<()>>,
}

impl Node {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            runtime: Handle::current(),
            closed: watch::Sender::new(false),
            ended: watch::Sender::new(false),
            changed: Arc::new(Notify::new()),
            listening: AtomicBool::new(false),
            receiving: Mutex::new(Receiving {
                tasks: Some(JoinSet::new()),
                ..Receiving::default()
            }),
        }
    }

    /// Sets the receiver. Returns `false` if the node has closed. A second call panics, because it
    /// would be unclear which receiver gets each message.
    pub(crate) fn set_inbound(&self, inbound: Arc<dyn Inbound>) -> bool {
        let mut receiving = self.receiving.lock();
        if receiving.tasks.is_none() {
            return false;
        }
        assert!(receiving.inbound.is_none(), "receive was called twice on {}", self.id);
        receiving.inbound = Some(inbound);
        self.listening.store(true, Ordering::Release);
        true
    }

    /// Returns the signal of network changes.
    pub(crate) fn changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.listening.load(Ordering::Acquire)
    }

    pub(crate) fn inbound(&self) -> Option<Arc<dyn Inbound>> {
        self.receiving.lock().inbound.clone()
    }

    /// Starts delivery tasks for new incoming wires and refreshes the peer states. The network
    /// calls this after each network change.
    pub(crate) fn attach(&self, wires: impl Iterator<Item = (NodeId, Arc<Wire>)>) {
        let mut guard = self.receiving.lock();
        let receiving = &mut *guard;
        if let (Some(inbound), Some(tasks)) = (&receiving.inbound, &mut receiving.tasks) {
            for (from, wire) in wires {
                if receiving.attached.insert(from) {
                    for pipe in wire.pipes() {
                        let delivery = Arc::clone(pipe).deliver(Arc::clone(inbound));
                        tasks.spawn_on(delivery, &self.runtime);
                    }
                }
            }
        }
        self.changed.notify_one();
    }

    /// Runs `task` until it ends or the node closes; drops it if the node has closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut self.receiving.lock().tasks {
            // Reap finished tasks so that they do not accumulate.
            while tasks.try_join_next().is_some() {}
            tasks.spawn_on(task, &self.runtime);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Waits until the node begins to close.
    pub(crate) async fn closing(&self) {
        // The sender lives in this node, so waiting cannot fail.
        let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
    }

    /// Stops receiving, and returns the tasks to [`abort`](Self::abort). Returns `None` if the node
    /// has already closed.
    pub(crate) fn mark_closed(&self) -> Option<JoinSet<()>> {
        let tasks = {
            let mut receiving = self.receiving.lock();
            receiving.inbound = None;
            self.listening.store(false, Ordering::Release);
            receiving.tasks.take()?
        };
        self.closed.send_replace(true);
        Some(tasks)
    }

    /// Aborts the node's tasks, and marks it as ended once they have stopped.
    pub(crate) fn abort(&self, mut tasks: JoinSet<()>) {
        tasks.abort_all();
        let ended = self.ended.clone();
        self.runtime.spawn(async move {
            while tasks.join_next().await.is_some() {}
            ended.send_replace(true);
        });
    }

    /// Waits until all tasks of the node have ended.
    pub(crate) async fn ended(&self) {
        // The sender lives in this node, so waiting cannot fail.
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }
}
