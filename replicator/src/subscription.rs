//! A running subscription, and how it ends.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::{Cursor, Position};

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
