//! The frame API of a node: propose a frame, get its decision, and subscribe to accepted frames.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{
    Accepted, AdminError, Bytes, Commit, Cursor, Decision, Proposal, Replicator,
    ReplicatorExt as _, Scope, SessionError, ShardKey, SubscribeError, Subscription,
};

use super::Node;

impl<S: ?Sized> Node<S> {
    /// Returns the node as a `Replicator`, the trait that clients implement too. A clone keeps the
    /// node running.
    pub fn replicator(&self) -> &Arc<dyn Replicator> {
        &self.replicator
    }

    /// Wraps a payload in a proposal for [`propose`](Self::propose), like [`Proposal::new`].
    ///
    /// The built-in store takes the payloads of [`Op::encode`](crate::kv::Op::encode). For any
    /// other bytes, open the node with [`Stateless`](crate::Stateless).
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::kv::Op;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let users = ShardKey::new("acme", "users")?;
    /// let payload = Op::put(b"7", b"Ada").encode();
    /// let put = node.frame(&users, payload).within(std::time::Duration::from_secs(60));
    /// node.propose(&put).await?.into_result()?;
    /// # Ok(()) }
    /// ```
    pub fn frame(&self, namespace: &ShardKey, payload: impl Into<Bytes>) -> Proposal {
        Proposal::new(namespace, payload)
    }

    /// Proposes a [frame](Self::frame), and waits for its decision, by default for ten seconds.
    ///
    /// After [`Decision::Timeout`], propose the same frame again: it is applied at most once.
    ///
    /// ```
    /// use quorate::kv::Op;
    /// use quorate::{Decision, ShardKey};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let frame = node.frame(&ShardKey::new("acme", "users")?, Op::put(b"7", b"Ada").encode());
    /// let decision = loop {
    ///     match node.propose(&frame).await? {
    ///         Decision::Timeout => continue,
    ///         decision => break decision,
    ///     }
    /// };
    /// assert!(matches!(decision, Decision::Accept(_)));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The frame could not be proposed. [`SessionError::may_commit`] says whether it may have been
    /// applied nevertheless.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a timeout does.
    pub async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        self.shared.session.decide_proposal(proposal).await
    }

    /// Proposes any number of payloads in order, and calls `report` with the index and the outcome
    /// of each.
    ///
    /// The frames share flushes, and each is applied at most once, even across a failover. The call
    /// times out when no frame is decided for `within`. [`Session::propose_all`] has the details,
    /// and also serves clients.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use quorate::kv::Op;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let tasks = quorate::ShardKey::new("acme", "tasks")?;
    /// let put = |n: u32| (tasks.clone(), Op::put(&n.to_be_bytes(), b"open").encode());
    /// node.propose_all((0..5000).map(put), Duration::from_secs(30), |_index, _outcome| {}).await?;
    /// # Ok(node.close().await?)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The first frame that is not accepted, for example by a full store, ends the call with its
    /// error. All frames before it are accepted, and **some later ones may be**. A payload whose
    /// outcome was not reported to the callback is never applied.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcomes unknown for the payloads that were taken and not yet
    /// reported.
    ///
    /// [`Session::propose_all`]: crate::Session::propose_all
    pub async fn propose_all<P: Into<Bytes>>(
        &self,
        payloads: impl IntoIterator<Item = (ShardKey, P)>,
        within: Duration,
        report: impl FnMut(usize, &Result<Commit, SessionError>),
    ) -> Result<(), SessionError> {
        self.shared.session.propose_all(payloads, within, report).await
    }

    /// Calls `handler` with the accepted frames in `scope` after `from`, whichever node proposed
    /// them, and with the cursor to store.
    ///
    /// **A frame is an operation, not a change of the key-value store.** A transaction shows both
    /// branches, and an expiry has no frame. A cache or an index needs `Node::watch`, once for each
    /// namespace; `docs/watch.md` has such a cache.
    ///
    /// See [`subscribe_fn`](crate::ReplicatorExt::subscribe_fn).
    ///
    /// ```
    /// use quorate::{Config, Cursor, Node, Scope, ShardKey, Stateless};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = Node::open_with(Config::in_memory(), Stateless).await?;
    /// let (sender, payloads) = std::sync::mpsc::channel();
    /// let subscription = node.subscribe(Scope::All, Cursor::now(), move |frames, _cursor| {
    ///     frames.iter().try_for_each(|next| Ok(sender.send(next.frame.payload.clone())?))
    /// }).await?;
    ///
    /// let frame = node.frame(&ShardKey::new("acme", "audit")?, "Ada has logged in");
    /// let commit = node.propose(&frame).await?.accepted().unwrap();
    /// subscription.wait_handled(commit.position).await?;
    /// assert_eq!(payloads.try_recv().unwrap(), "Ada has logged in");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`Replicator::subscribe`].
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

    /// Lets all nodes delete the frames up to `cursor`.
    ///
    /// [`Stateless`](crate::Stateless) keeps all frames for subscribers until they are released.
    /// First save a copy of your subscriber's data at that cursor, because a new subscriber can no
    /// longer replay the released frames.
    ///
    /// # Errors
    ///
    /// As [`Admin::release`](crate::Admin::release).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups release their frames.
    pub async fn release(&self, cursor: &Cursor) -> Result<(), AdminError> {
        self.replicator.release(cursor).await
    }
}
