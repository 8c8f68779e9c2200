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
/// Implement [`handle`](Self::handle), or [`handle_with_cursor`](Self::handle_with_cursor) to
/// resume after a restart. [`subscribe_fn`](crate::BackendExt::subscribe_fn) takes a closure.
///
/// # Contract
///
/// - Calls for one subscription never overlap.
/// - `batch` is ordered by position, and holds frames of one group. Only `handle_with_cursor` gets
///   empty ones.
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
    /// Ends the subscription; the frames of this call count as not handled. The default always
    /// fails, so a handler that implements only `handle_with_cursor` needs a backend that calls
    /// that method.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the subscription is cancelled or the node closes; the frames of
    /// the call then count as not handled.
    async fn handle(&self, batch: &[Accepted]) -> Result<(), HandlerError> {
        let _ = batch;
        Err(HandlerError::new("the handler does not implement `Handler::handle`"))
    }

    /// Handles accepted frames, with the cursor to store atomically with their results.
    ///
    /// `cursor` points just after `batch`, and covers all subscribed groups: a new subscription
    /// from it continues exactly where this subscription is. `replies` is as for
    /// [`handle_with_replies`](Self::handle_with_replies).
    ///
    /// `batch` is empty if only the cursor is new. Store that cursor too, or the log may be trimmed
    /// past the stored one. The handler gets such a call at the start, about once a second while
    /// the cursor passes frames outside the scope, and when the node closes.
    ///
    /// A backend calls only this method, and a wrapper must forward it. The default passes the
    /// frames, if there are any, to `handle_with_replies` or [`handle`](Self::handle).
    ///
    /// # Errors
    ///
    /// As for `handle`.
    ///
    /// # Cancel safety
    ///
    /// As for `handle`, except that a closing node lets a call without frames finish.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        let _ = cursor;
        match replies {
            _ if batch.is_empty() => Ok(()),
            Some(replies) => self.handle_with_replies(batch, replies).await,
            None => self.handle(batch).await,
        }
    }

    /// Returns whether the handler wants [`handle_with_replies`](Self::handle_with_replies) to be
    /// called where possible. The backend calls this when it subscribes.
    fn wants_replies(&self) -> bool {
        false
    }

    /// Returns whether the subscription leaves out [void](crate::Outcomes::void) frames.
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
