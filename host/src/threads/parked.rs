//! Proposals that wait for free space, or for the end of a move.
//!
//! Only a round changes either, so each round ends by checking the conditions. A caller needs no
//! timer and no runtime.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Frame, Router};
use tokio::sync::oneshot;

/// What a proposal waits for.
#[derive(Debug)]
pub(crate) enum Until {
    /// The node has space again, or the next checkpoints will not free any.
    Space,
    /// The namespace of this frame no longer [moves](Router::must_wait).
    Moved(Arc<dyn Router>, Box<Frame>),
}

/// One waiting proposal.
#[derive(Debug)]
pub(crate) struct ParkedCall {
    pub(crate) until: Until,
    pub(crate) deadline: Duration,
    /// Dropping it wakes the caller, which then checks its condition itself.
    pub(crate) waker: oneshot::Sender<()>,
}

/// The waiting proposals of a node. Their callers bound their number.
#[derive(Debug, Default)]
pub(crate) struct Parked(Vec<ParkedCall>);

impl Parked {
    pub(crate) fn add(&mut self, call: ParkedCall) {
        self.0.push(call);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Wakes the calls whose condition holds, or whose deadline has passed.
    pub(crate) fn wake(&mut self, now: Duration, awaits_space: bool) {
        self.0.retain(|call| {
            let must_wait = || match &call.until {
                Until::Space => awaits_space,
                Until::Moved(router, frame) => router.must_wait(frame),
            };
            now < call.deadline && !call.waker.is_closed() && must_wait()
        });
    }

    pub(crate) fn wake_all(&mut self) {
        self.0.clear();
    }

    /// Returns the earliest deadline.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.0.iter().map(|call| call.deadline).min()
    }
}
