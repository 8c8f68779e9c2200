//! Subscriptions and their handlers.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Cursor, Frame, HandlerError, Position};

/// An accepted frame with its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accepted {
    /// The position at which the frame was first accepted.
    pub position: Position,
    /// The frame as it was proposed.
    pub frame: Frame,
}

/// Receives every accepted frame in a scope exactly once, in the order of its group.
///
/// # Contract
///
/// - Calls for one subscription never overlap.
/// - `batch` is never empty, is ordered by position, and holds frames of one group.
/// - Each frame is delivered at the position where it was first accepted. Rejected and duplicate
///   frames are not delivered.
/// - An error ends the subscription, and [`SubscriptionEnd::Failed`] says where to resume.
/// - A stalled handler costs the node a bounded amount of memory, because it catches up from the
///   log. Frames are never skipped silently: if the log no longer has them, the subscription ends
///   with [`SubscriptionEnd::Compacted`].
#[async_trait]
pub trait Handler: fmt::Debug + Send + Sync + 'static {
    /// Handles accepted frames.
    ///
    /// # Errors
    ///
    /// Ends the subscription; the frames of this call count as not handled.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the subscription is cancelled or the node closes; the frames of
    /// the call then count as not handled.
    async fn handle(&self, batch: &[Accepted]) -> Result<(), HandlerError>;

    /// Returns whether the handler wants [`handle_with_replies`](Self::handle_with_replies) to be
    /// called where possible. The replicator calls this when it subscribes.
    fn wants_replies(&self) -> bool {
        false
    }

    /// Returns whether the subscription leaves out [void](crate::Outcomes::void) frames.
    #[doc(hidden)]
    fn omits_voids(&self) -> bool {
        false
    }

    /// Like [`handle`](Self::handle), with the state machine's reply to each frame of `batch`.
    ///
    /// A reply shows the outcome of an operation, such as a failed compare. The log has no replies,
    /// so frames that a subscriber reads from it still go to `handle`. These are the frames from
    /// before it subscribed, and those of a subscriber that is more than 8 MiB behind.
    ///
    /// # Errors
    ///
    /// As for `handle`.
    ///
    /// # Cancel safety
    ///
    /// As for `handle`.
    async fn handle_with_replies(
        &self,
        batch: &[Accepted],
        replies: &[Bytes],
    ) -> Result<(), HandlerError> {
        let _ = replies;
        self.handle(batch).await
    }
}

/// A running subscription. Dropping it cancels it.
#[derive(Debug)]
#[must_use = "dropping it ends the subscription"]
pub struct Subscription {
    control: Arc<dyn SubscriptionControl>,
}

/// The driver's implementation of a [`Subscription`].
#[async_trait]
pub trait SubscriptionControl: fmt::Debug + Send + Sync + 'static {
    /// Returns the cursor after the last handled frame.
    fn cursor(&self) -> Cursor;
    /// Ends the subscription: no new handler call starts, and a running one is dropped. Idempotent.
    fn cancel(&self);
    /// Waits for the subscription to end. Repeated calls return the same result.
    async fn ended(&self) -> SubscriptionEnd;
}

impl Subscription {
    /// Creates a subscription. For use by drivers.
    pub fn new(control: Arc<dyn SubscriptionControl>) -> Self {
        Self { control }
    }

    /// Returns the cursor after the last handled frame.
    pub fn cursor(&self) -> Cursor {
        self.control.cursor()
    }

    /// Cancels the subscription: no new handler call starts, and a running one is dropped. Await
    /// [`ended`](Self::ended) to be sure that the handler has stopped.
    pub fn cancel(&self) {
        self.control.cancel();
    }

    /// Waits until the subscription has ended and no handler call is running.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the subscription continues, and the end can be awaited again.
    pub async fn ended(&self) -> SubscriptionEnd {
        self.control.ended().await
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.control.cancel();
    }
}

/// How a subscription ended, and where to resume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SubscriptionEnd {
    /// The subscription was cancelled, or the node closed.
    Cancelled {
        /// The cursor after the last handled frame.
        cursor: Cursor,
    },
    /// The handler returned an error.
    Failed {
        /// The cursor before the failed call.
        cursor: Cursor,
        /// The handler's error message.
        error: String,
    },
    /// The handler fell behind, and compaction removed frames that it needed.
    Compacted {
        /// The cursor after the last handled frame.
        cursor: Cursor,
        /// The oldest frame that can still be read.
        oldest: Position,
        /// The newest checkpoint, if the node keeps them: read it as pinned state and subscribe
        /// after it.
        snapshot: Option<Position>,
    },
    /// A fatal fault stopped the node.
    Faulted {
        /// The cursor after the last handled frame.
        cursor: Cursor,
        /// The cause, and how to recover.
        cause: String,
    },
}

impl SubscriptionEnd {
    /// Returns the cursor after the last handled frame.
    pub fn cursor(&self) -> &Cursor {
        match self {
            Self::Cancelled { cursor }
            | Self::Failed { cursor, .. }
            | Self::Compacted { cursor, .. }
            | Self::Faulted { cursor, .. } => cursor,
        }
    }
}
