//! A running subscription, and how it ends.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::{Cursor, ErrorKind, GroupId, Position, SubscribeError, into_error};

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
    /// Implements [`Subscription::wait_handled`]. The default cannot wait, and fails instead.
    async fn wait_handled(&self, position: Position) -> Result<(), WaitError> {
        if self.cursor().covers(position) { Ok(()) } else { Err(WaitError::Unsupported) }
    }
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

    /// Waits until the handler has handled all frames of its scope up to `position`.
    ///
    /// [`Decision::Accept`](crate::Decision::Accept) does not wait for handlers. Pass its position
    /// here to read your own write from the handler's store. The call has no timeout of its own.
    ///
    /// # Errors
    ///
    /// The subscription has ended before `position`, or does not follow that group.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the subscription continues.
    pub async fn wait_handled(&self, position: Position) -> Result<(), WaitError> {
        self.control.wait_handled(position).await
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

    /// Like [`ended`](Self::ended), without borrowing the subscription.
    pub(crate) fn ended_owned(&self) -> impl Future<Output = SubscriptionEnd> + use<> {
        let control = Arc::clone(&self.control);
        async move { control.ended().await }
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
    /// The handler returned an error or panicked, the subscriber's access was revoked, the
    /// namespace has moved, or the client has reached a node with a different
    /// [history](crate::HistoryId).
    Failed {
        /// The cursor before the failed call.
        cursor: Cursor,
        /// The cause, such as the handler's error message.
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

impl fmt::Display for SubscriptionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cancelled { .. } => f.write_str("it was cancelled, or its node was closed"),
            Self::Failed { error, .. } => f.write_str(error),
            &Self::Compacted { oldest, snapshot, .. } => {
                SubscribeError::Compacted { oldest, snapshot }.fmt(f)
            }
            Self::Faulted { cause, .. } => SubscribeError::Faulted { cause: cause.clone() }.fmt(f),
        }
    }
}

/// Why [`Subscription::wait_handled`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The subscription has ended before the position.
    #[error("the subscription has ended: {0}")]
    Ended(SubscriptionEnd),
    /// The position is in a group that the subscription does not follow.
    #[error("the subscription does not follow {0}; use a scope that includes it")]
    OtherGroup(GroupId),
    /// The backend does not implement [`SubscriptionControl::wait_handled`].
    #[error("this backend cannot wait for a handler; poll the subscription's cursor")]
    Unsupported,
}

impl WaitError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Ended(SubscriptionEnd::Cancelled { .. }) => ErrorKind::Closed,
            Self::Ended(SubscriptionEnd::Compacted { .. }) => ErrorKind::Conflict,
            Self::Ended(SubscriptionEnd::Failed { error, .. }) => {
                ErrorKind::Fault.unless_denial(error)
            }
            Self::Ended(SubscriptionEnd::Faulted { .. }) => ErrorKind::Fault,
            Self::OtherGroup(_) | Self::Unsupported => ErrorKind::Invalid,
        }
    }
}

into_error!(WaitError);
