//! The handler, which receives the frames of a subscription.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Frame, HandlerError, Position};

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
///
/// [`SubscriptionEnd::Failed`]: crate::SubscriptionEnd::Failed
/// [`SubscriptionEnd::Compacted`]: crate::SubscriptionEnd::Compacted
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
