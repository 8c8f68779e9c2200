//! Proposals that wait while their namespace moves between groups.
//!
//! A move can only end in a *round*, one pass of the node's event loop, so each round checks the
//! waiting calls. Callers therefore need no timer and no async runtime.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Frame, Router};
use tokio::sync::oneshot;

/// One waiting proposal.
#[derive(Debug)]
pub(crate) struct ParkedCall {
    /// Maps namespaces to groups, and knows whether the frame's namespace is still moving.
    pub(crate) router: Arc<dyn Router>,
    /// The proposed write.
    pub(crate) frame: Box<Frame>,
    pub(crate) deadline: Duration,
    /// Dropping this sender wakes the caller, which then checks the move and its deadline again.
    pub(crate) waker: oneshot::Sender<()>,
}

/// The waiting proposals of a node. The list needs no limit, because each entry has a waiting
/// caller.
#[derive(Debug, Default)]
pub(crate) struct Parked(Vec<ParkedCall>);

impl Parked {
    pub(crate) fn add(&mut self, call: ParkedCall) {
        self.0.push(call);
    }

    /// Wakes the calls whose namespace no longer moves, or whose deadline has passed.
    pub(crate) fn wake(&mut self, now: Duration) {
        // Removing a call drops its `waker`, which wakes the caller. Calls whose caller has stopped
        // waiting are removed too.
        self.0.retain(|call| {
            now < call.deadline && !call.waker.is_closed() && call.router.must_wait(&call.frame)
        });
    }

    /// Wakes all waiting callers, because the node is closing.
    pub(crate) fn wake_all(&mut self) {
        // Dropping a call closes the channel on which its caller waits, which wakes the caller.
        self.0.clear();
    }

    /// Returns the earliest deadline.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.0.iter().map(|call| call.deadline).min()
    }
}
