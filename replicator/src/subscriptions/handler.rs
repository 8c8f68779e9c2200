//! The handler, which receives the frames of a subscription.

use std::fmt;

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
/// [`subscribe_fn`](crate::ReplicatorExt::subscribe_fn) makes a handler from a closure.
///
/// # Contract
///
/// - Calls for one subscription never overlap.
/// - Each frame is delivered at the position where it was first accepted. Rejected, refused and
///   duplicate frames are not delivered.
/// - An error ends the subscription, and [`SubscriptionEnd::Failed`] says where to resume.
/// - A stalled handler costs the node a bounded amount of memory, because it catches up from the
///   disk. Frames are never skipped silently: if the node no longer has them, the subscription ends
///   with [`SubscriptionEnd::Compacted`].
///
/// [`SubscriptionEnd::Failed`]: crate::SubscriptionEnd::Failed
/// [`SubscriptionEnd::Compacted`]: crate::SubscriptionEnd::Compacted
#[async_trait]
pub trait Handler: fmt::Debug + Send + Sync + 'static {
    /// Handles accepted frames, with the cursor to store atomically with their results.
    ///
    /// `batch` holds frames of one group, ordered by position. `cursor` points just after `batch`,
    /// and covers all subscribed groups: a new subscription from it continues exactly where this
    /// subscription is. `replies` is `None` unless the handler [wants](Self::wants_replies) them.
    ///
    /// The handler is also called with an empty `batch`: at the start, about once a second while
    /// the subscription skips frames outside its scope, and when the node or client closes. Store
    /// the cursor of these calls too.
    ///
    /// # Errors
    ///
    /// Ends the subscription; the frames of this call count as not handled.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the subscription is cancelled. A call with frames is also dropped
    /// when the node or client closes. Its frames then count as not handled.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError>;

    /// Returns whether the handler wants the state machine's reply to each frame. The replicator
    /// calls this when it subscribes.
    ///
    /// Nodes do not store replies. The handler gets none for the frames from before it subscribed,
    /// or while it is more than 8 MiB behind.
    fn wants_replies(&self) -> bool {
        false
    }

    /// Returns whether the handler must never get a command that a replicated type has refused.
    ///
    /// Such a command is in the log, but has changed nothing. Nodes [mark](crate::Outcomes::void)
    /// it as *void*, and do not deliver it. Old log entries may lack these marks. If this returns
    /// `true`, a subscription that would read those entries fails with
    /// [`Compacted`](crate::SubscribeError::Compacted).
    fn needs_void_marks(&self) -> bool {
        false
    }
}
