//! The trait that a driver (a consensus protocol) implements, and on which sessions build.
//!
//! A *frame* is one write to a namespace, which the API calls a *shard*. Each namespace is in one
//! *group*, an instance of consensus; unless it has moved, that is the *home group* to which its
//! name hashes. A *session* gives frames serial numbers, so that a retry is applied only once.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _};

use crate::admin::Unsupported;
use crate::limits::{GROUPS_MAX, SYSTEM_ORG};
use crate::{
    Admin, CloseError, Consistency, Cursor, Decision, ErrorKind, Frame, FrameId, GroupId,
    GroupStatus, Handler, Health, Position, ProposeError, ReadError, Reply, Scope, ShardKey,
    Signer, Status, SubscribeError, Subscription,
};

/// The stream of results of [`Backend::propose_each`].
///
/// Each item lists the results that have become ready, with the index of each one's frame. The
/// stream ends once every frame has a result.
pub type Proposals<'a> = BoxStream<'a, Vec<(usize, Result<Decision, ProposeError>)>>;

/// Implements [`Backend::propose_each`] with one concurrent call of `propose` for each frame.
pub fn propose_separately<B: Backend + ?Sized>(
    backend: &B,
    frames: Vec<Frame>,
    within: Duration,
) -> Proposals<'_> {
    // One item of the stream may hold all results. `ready_chunks` panics on a capacity of 0.
    let count = frames.len().max(1);
    let propose = |(index, frame)| backend.propose(frame, within).map(move |it| (index, it));
    FuturesUnordered::from_iter(frames.into_iter().enumerate().map(propose))
        .ready_chunks(count)
        .boxed()
}

/// A node or a client that decides numbered frames, applies them, and notifies subscribers.
///
/// Applications use [`Replicator`](crate::Replicator), which adds a [`Session`](crate::Session) to
/// a backend. A direct caller of this trait must do the session's work: open a session, assign
/// serial numbers, sign frames, and follow namespaces that move to another group.
///
/// A backend returns [`Decision::Accept`] whenever the state machine has replied, even if the reply
/// refuses the operation. Check the reply with [`refusal`](Self::refusal).
///
/// # Contract
///
/// **Deadline.** `within` is the caller's timeout. A call returns by then, allowing 50 ms for
/// scheduling. A forwarded request carries the remaining duration, never an absolute time.
///
/// **Order.** The frames of one [`propose_many`](Self::propose_many) call are decided in order.
/// Concurrent proposals may be decided in any order. A frame proposed after another frame's
/// decision was returned is ordered after that frame.
///
/// **Cancel safety.** Dropping a [`propose`](Self::propose) future withdraws the frame only if it
/// has not yet been submitted to the group. The outcome is therefore unknown, as with
/// [`Decision::Timeout`]. No resources leak.
///
/// **Threads.** All methods may be called concurrently.
///
/// **Wrappers** must forward every method, also those with a default.
#[async_trait]
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// Proposes one frame and waits until it is decided and applied on this node.
    ///
    /// # Errors
    ///
    /// This node could not submit the frame, or cannot learn its outcome.
    /// [`may_commit`](ProposeError::may_commit) distinguishes the two. A frame that opens or closes
    /// a session is [invalid](ProposeError::Invalid) if it has a payload.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. Propose the same frame again, or call
    /// [`decision`](Self::decision).
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError>;

    /// Proposes several frames, and returns their decisions in the same order.
    ///
    /// Either all frames are admitted or none is. Each is decided separately, so this is not a
    /// transaction. Frames of the same group are decided in order.
    ///
    /// # Errors
    ///
    /// As for [`propose`](Self::propose). [`ProposeError::SessionEnded`] refers to the first
    /// affected frame; call [`decision`](Self::decision) to learn whether the others were decided.
    ///
    /// A group remembers only a limited number of decisions for each session. If only some of the
    /// frames fit within that limit, the rest get [`Decision::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As for [`propose`](Self::propose), for each frame.
    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError>;

    /// Proposes frames like concurrent calls of [`propose`](Self::propose), but at a lower cost per
    /// frame. Each frame is admitted and answered separately, so none waits for another.
    ///
    /// The frames may be proposed before the stream is polled. If the stream is dropped, the
    /// outcome of each frame without a result is unknown.
    fn propose_each(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        propose_separately(self, frames, within)
    }

    /// Returns the outcome of an earlier frame.
    ///
    /// Runs a linearizable barrier first, so [`Decision::Undecided`] means that the frame was not
    /// decided when this call began. Never returns [`Decision::Timeout`].
    ///
    /// # Errors
    ///
    /// [`ReadError::Forgotten`] if the session has ended, or has *settled* the frame: its writer
    /// has reported that it received the decision, so the group no longer keeps it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError>;

    /// Passes the accepted frames in `scope` to `handler`, in order, starting at the cursor `from`.
    /// [`Replicator::subscribe`](crate::Replicator::subscribe) has the details.
    ///
    /// # Errors
    ///
    /// As for `Replicator::subscribe`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must leak nothing: a subscription that is not returned ends immediately.
    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError>;

    /// Waits until this node's state for the group of `shard` is as fresh as `level` requires.
    ///
    /// Returns the log position that the node has applied. Concurrent reads share one confirmation
    /// from the quorum. If the namespace has [moved](crate::Moved), the barrier follows it, and the
    /// position is in the group that has it now.
    ///
    /// # Errors
    ///
    /// [`ReadError::Timeout`] or [`ReadError::TooStale`] if freshness was not confirmed in time.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError>;

    /// Returns the group that decides the frames of `shard`. The hash of the namespace's name
    /// selects it, unless the key is [addressed](ShardKey::in_group) to a specific group.
    fn group(&self, shard: &ShardKey) -> GroupId;

    /// Returns this node's current status. Never blocks on a group.
    fn status(&self) -> Status;

    /// Shuts the node down gracefully.
    ///
    /// New requests are refused, pending proposals fail with [`ProposeError::Closed`], and
    /// subscriptions end. Durable data is kept, and the data directory is unlocked when this
    /// returns. Repeated calls wait for the same shutdown.
    ///
    /// # Errors
    ///
    /// A fault had already stopped the node. It is closed regardless.
    ///
    /// # Cancel safety
    ///
    /// Closing continues if the future is dropped. Call again to wait for completion.
    async fn close(&self) -> Result<(), CloseError>;

    /// Returns the interface for admin requests. The default supports none.
    fn admin(&self) -> &dyn Admin {
        &Unsupported
    }

    /// Returns the reason if `reply` says that the state machine refused the frame's operation.
    ///
    /// The built-in store can refuse an operation after its frame was accepted. A session then
    /// reports [`Rejection::NotApplied`](crate::Rejection::NotApplied). The kind
    /// [`ErrorKind::ReplyLost`] means that the reply is no longer retained, so it is unknown
    /// whether the operation was refused.
    ///
    /// The default returns `None`, because a custom state machine rejects frames before it applies
    /// them.
    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        let _ = (frame, reply);
        None
    }

    /// Returns how long a session waits for a decision before it first retries a frame for `shard`.
    ///
    /// A short first try lets a client leave a node that has stopped answering. `within` is the
    /// timeout of the whole call. Each further try waits twice as long. The default returns
    /// `within`, so the session makes a single try.
    fn first_try(&self, shard: &ShardKey, within: Duration) -> Duration {
        let _ = shard;
        within
    }

    /// Proposes a frame that [closes a session](Frame::close_session), and returns at once.
    ///
    /// A [`Session`](crate::Session) calls this when it is dropped, on any thread. Other frames are
    /// ignored. The default does nothing, so that the session ends after the idle timeout.
    fn end_session(&self, close: Frame) {
        let _ = close;
    }

    /// Returns the current time, from which a call with several steps computes its remaining
    /// timeout.
    ///
    /// The default is the system clock. A node in a reproducible test returns the test's paused
    /// clock.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Returns `Pending` if the calling async task has run for so long that it should yield.
    ///
    /// A read of local state never waits, so a loop of such reads would starve other tasks. These
    /// reads therefore call this method. The default is always ready.
    fn poll_budget(&self, context: &mut Context<'_>) -> Poll<()> {
        let _ = context;
        Poll::Ready(())
    }

    /// Returns one group of [`status`](Self::status). Override it to avoid copying all groups.
    fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        self.status().groups.into_iter().find(|status| status.group == group)
    }

    /// Returns the newest protocol version (the version of the data formats) of any group, if
    /// known.
    ///
    /// A group moves to a version only once its members support it, and all groups have the same
    /// members. Every member therefore supports the result. Override this method to avoid copying
    /// the status of all groups.
    fn newest_protocol(&self) -> Option<u8> {
        self.status().groups.iter().filter_map(|group| group.protocol).max()
    }

    /// Returns the `health` of [`status`](Self::status).
    ///
    /// A session calls this after every timeout. Override it to avoid copying all groups.
    fn health(&self) -> Health {
        self.status().health
    }

    /// Returns a new signer if the groups require signed frames.
    ///
    /// A signer holds the key of one session, and frames must use that session's id.
    /// [`Session`](crate::Session) does this automatically.
    ///
    /// # Errors
    ///
    /// The system's random source failed.
    fn signer(&self) -> io::Result<Option<Signer>> {
        Ok(None)
    }

    /// Returns a handle without the privileges of the embedding program, or `None` if this handle
    /// has no such privileges.
    ///
    /// The program that embeds a node may make requests that remote clients may not. A server uses
    /// the returned handle for the requests of its clients, so that they do not gain these
    /// privileges.
    fn unprivileged(&self) -> Option<Arc<dyn Backend>> {
        None
    }
}

/// How many candidate names, per group, `shard_of_each_group` hashes to find a namespace in every
/// group. This is enough for any number of groups up to `GROUPS_MAX`.
const NAMES_TRIED: usize = 64;

/// Finds a namespace of each group, for every [`Backend`].
pub trait BackendExt: Backend {
    /// Returns one shard key per group, in no particular order.
    ///
    /// Use them for operations that must run once per group. The shards need not contain data.
    fn shard_of_each_group(&self) -> Vec<ShardKey> {
        let status = self.status();
        let groups = status.home_groups().len().clamp(1, GROUPS_MAX as usize);
        let mut seen = BTreeSet::new();
        // The hash of a shard's name selects one of the *home groups*, those that existed at the
        // cluster's first start. So try names until each has one. The search is bounded because a
        // remote node's status may list groups to which no name hashes.
        let name = |number: usize| {
            ShardKey::new(SYSTEM_ORG, &number.to_string()).expect("both names are valid")
        };
        let names = (0..groups * NAMES_TRIED).map(name);
        // Keep the first name that hashes to each home group.
        let home = names.filter(|shard| seen.insert(self.group(shard))).take(groups);
        // No name hashes to a group that was added later, so address a key to each one explicitly.
        let added = status.groups.iter().skip(groups).take(status.added_groups as usize);
        home.chain(added.map(|added| name(0).in_group(added.group))).collect()
    }

    /// Like [`shard_of_each_group`](Self::shard_of_each_group), for the [active
    /// groups](Status::active_groups) only. This omits groups that were added to the configuration,
    /// but that this node has not joined yet.
    fn shard_of_each_active_group(&self) -> Vec<ShardKey> {
        let mut shards = self.shard_of_each_group();
        // Only a group that was added after the cluster's first start can be inactive. The keys for
        // such groups come last, and only they name their group (`address`). If the last key names
        // none, skip reading the status again.
        if shards.last().is_some_and(|shard| shard.address().is_some()) {
            let active: BTreeSet<_> = self.status().active_groups().map(|it| it.group).collect();
            shards.retain(|shard| active.contains(&self.group(shard)));
        }
        shards
    }
}

impl<R: Backend + ?Sized> BackendExt for R {}
