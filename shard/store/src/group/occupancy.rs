//! Lets the readers of a namespace wait for slow work without blocking their threads.
//!
//! A slow batch or query runs on a separate thread, and holds the lock of its namespace. Before it
//! takes the lock, it marks the namespace as *occupied*, so that readers can wait asynchronously.
//! The mark affects only how long threads block, and never a result.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::ShardKey;

/// The occupied namespaces of a node.
#[derive(Debug, Default)]
pub struct Occupancy {
    has_any: AtomicBool,
    state: Mutex<OccupancyState>,
}

#[derive(Debug, Default)]
struct OccupancyState {
    /// One entry for each live `Occupied`. The list is short, because slow work needs a thread.
    occupied: Vec<ShardKey>,
    waiting: Vec<Waker>,
}

impl OccupancyState {
    fn has(&self, shard: Option<&ShardKey>) -> bool {
        self.occupied.iter().any(|it| shard.is_none_or(|shard| it.as_str() == shard.as_str()))
    }
}

/// Keeps a namespace occupied.
#[derive(Debug)]
pub struct Occupied(Arc<Occupancy>, ShardKey);

impl Occupancy {
    /// Marks a namespace as occupied until the result is dropped. It may be occupied already.
    pub fn occupy(self: &Arc<Self>, shard: &ShardKey) -> Occupied {
        let mut state = self.lock();
        state.occupied.push(shard.clone());
        self.has_any.store(true, Relaxed);
        Occupied(Arc::clone(self), shard.clone())
    }

    /// Returns whether a namespace is occupied.
    #[inline]
    pub fn has(&self, shard: &ShardKey) -> bool {
        self.has_any.load(Relaxed) && self.lock().has(Some(shard))
    }

    /// Waits until `shard` is not occupied. With `None`, waits until no namespace is.
    pub fn until_free(&self, shard: Option<&ShardKey>) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let state = self.has_any.load(Relaxed).then(|| self.lock());
            let Some(mut state) = state.filter(|it| it.has(shard)) else { return Poll::Ready(()) };
            state.waiting.push(context.waker().clone());
            Poll::Pending
        })
    }

    fn lock(&self) -> MutexGuard<'_, OccupancyState> {
        self.state.lock()
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.occupied.extract_if(.., |it| *it == self.1).next();
        self.0.has_any.store(!state.occupied.is_empty(), Relaxed);
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }
}
