//! The frame API of a node: propose a frame, get its decision, and subscribe to accepted frames.

use std::error::Error;
use std::time::Duration;

use quorate_replicator::{
    Accepted, Attempt, Bytes, Cursor, Decision, ReplicatorExt as _, Scope, SessionError, ShardKey,
    SubscribeError, Subscription,
};

use super::Node;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl<S: ?Sized> Node<S> {
    /// Returns a frame with a new id, to [`propose`](Self::propose).
    ///
    /// The built-in store takes the payloads of [`Op::encode`](crate::kv::Op::encode). For any
    /// other bytes, open the node with [`Stateless`](crate::Stateless).
    #[must_use = "nothing happens until the frame is proposed"]
    pub fn frame(&self, namespace: &ShardKey, payload: impl Into<Bytes>) -> Attempt {
        self.session.begin(namespace, payload, None)
    }

    /// Proposes a [frame](Self::frame), and waits up to two seconds for its decision.
    ///
    /// After [`Decision::Timeout`], propose the same frame again: it is applied at most once.
    /// [`Session::decide`](crate::Session::decide) takes another timeout, and also serves clients.
    ///
    /// # Errors
    ///
    /// The frame could not be proposed. [`SessionError::may_commit`] says whether it may have been
    /// applied nevertheless.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a timeout does.
    pub async fn propose(&self, frame: &Attempt) -> Result<Decision, SessionError> {
        self.session.decide(frame, PROPOSE_TIMEOUT).await
    }

    /// Calls `handler` with the accepted frames in `scope` after `from`, whichever node proposed
    /// them, and with the cursor to store.
    ///
    /// See [`subscribe_fn`](crate::ReplicatorExt::subscribe_fn).
    ///
    /// # Errors
    ///
    /// As [`Replicator::subscribe`](crate::Replicator::subscribe).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a subscription that is not returned ends.
    pub async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: impl FnMut(&[Accepted], &Cursor) -> Result<(), Box<dyn Error + Send + Sync>>
        + Send
        + 'static,
    ) -> Result<Subscription, SubscribeError> {
        self.replicator.subscribe_fn(scope, from, handler).await
    }
}
