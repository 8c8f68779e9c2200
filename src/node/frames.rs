//! The frame API of a node: propose a frame, get its decision, and subscribe to accepted frames.

use std::error::Error;
use std::time::Duration;

use quorate_replicator::{
    Accepted, Attempt, Bytes, Commit, Cursor, Decision, BackendExt as _, Scope, SessionError,
    ShardKey, SubscribeError, Subscription,
};

use super::Node;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl<S: ?Sized> Node<S> {
    /// Returns a frame with a new id, to [`propose`](Self::propose).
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
    /// let (first, second) = (node.frame(&users, payload.clone()), node.frame(&users, payload));
    /// assert_ne!(first.frame().id, second.frame().id);
    /// # Ok(()) }
    /// ```
    #[must_use = "nothing happens until the frame is proposed"]
    pub fn frame(&self, namespace: &ShardKey, payload: impl Into<Bytes>) -> Attempt {
        self.session.begin(namespace, payload, None)
    }

    /// Proposes a [frame](Self::frame), and waits up to two seconds for its decision.
    ///
    /// After [`Decision::Timeout`], propose the same frame again: it is applied at most once.
    /// [`Session::decide`](crate::Session::decide) takes another timeout, and also serves clients.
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
    pub async fn propose(&self, frame: &Attempt) -> Result<Decision, SessionError> {
        self.session.decide(frame, PROPOSE_TIMEOUT).await
    }

    /// Proposes any number of payloads in order, and calls `report` with the index and the outcome
    /// of each.
    ///
    /// The frames share flushes, and each is applied at most once, also through a failover. The
    /// call gives up when no frame is decided for `within`. [`Session::propose_all`] has the
    /// details, and also serves clients.
    ///
    /// **The store may refuse the operation of an accepted frame**, for example when it is full.
    /// That does not end the call, so check each reply.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use quorate::kv::{Op, Reply};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let tasks = quorate::ShardKey::new("acme", "tasks")?;
    /// let put = |n: u32| (tasks.clone(), Op::put(&n.to_be_bytes(), b"open").encode());
    /// let mut stored = 0;
    /// node.propose_all((0..5000).map(put), Duration::from_secs(30), |_index, outcome| {
    ///     let reply = outcome.as_ref().map(|commit| commit.reply.bytes().map(Reply::decode));
    ///     stored += usize::from(matches!(reply, Ok(Some(Ok(Reply::Put { .. })))));
    /// })
    /// .await?;
    /// assert_eq!(stored, 5000);
    /// # Ok(node.close().await?)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The first frame that is not accepted ends the call with its error. All frames before it are
    /// accepted, and **some later ones may be**. A payload without a report is never applied.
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
        self.session.propose_all(payloads, within, report).await
    }

    /// Calls `handler` with the accepted frames in `scope` after `from`, whichever node proposed
    /// them, and with the cursor to store.
    ///
    /// **A frame is a request, not a change of the key-value store.** A failed compare-and-swap
    /// looks like a put, a transaction shows both branches, and an expiry has no frame. A cache or
    /// an index needs `Node::watch`, once for each namespace; `docs/watch.md` has such a cache.
    ///
    /// See [`subscribe_fn`](crate::BackendExt::subscribe_fn).
    ///
    /// ```
    /// use quorate::{Config, Cursor, Node, Scope, ShardKey, Stateless};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = Node::open_with(Config::in_memory(), Stateless).await?;
    /// let (sender, payloads) = std::sync::mpsc::channel();
    /// let subscription = node.subscribe(Scope::All, Cursor::now(), move |frames, _cursor| {
    ///     frames.iter().try_for_each(|it| Ok(sender.send(it.frame.payload.clone())?))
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
    /// As [`Backend::subscribe`](crate::Backend::subscribe).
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
        self.backend.subscribe_fn(scope, from, handler).await
    }
}
