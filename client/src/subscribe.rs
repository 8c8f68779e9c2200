//! Client subscriptions, which resume at their cursor after a failover.
//!
//! A subscription passes accepted frames (writes) to a handler, and its *cursor* records how far it
//! has come. A cursor is valid only in one history of the data, which the *history id* identifies.
//! A *link* is the connection to one node.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_replicator::{
    Accepted, Cursor, GroupId, Handler, HistoryId, Position, ReadError, Resource, Scope,
    SubscribeError, Subscription, SubscriptionControl, SubscriptionEnd, WaitError,
};
use quorate_shard::access::Denial;
use quorate_transport_quic::LaneError;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::feed::{Feed, FeedError};
use crate::history_id;
use crate::link::{Link, RESERVED_LANES};
use crate::links::{Links, NoLink};
use crate::protocol::{Request, SubscriptionMessage};

/// Timeout for starting a subscription. A running one waits for a node until it is cancelled.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a running subscription searches for frames that its node has trimmed, while some other
/// node has not said whether it has them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay between the rounds of that search.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node may take to report the id of its history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before a failed attempt to subscribe is retried.
const PAUSE: Duration = Duration::from_millis(50);

/// What a subscription requests from each node.
struct Wanted {
    scope: Scope,
    replies: bool,
    needs_void_marks: bool,
}

/// Starts a subscription to the namespaces in `scope`, which then runs in its own task. `group` is
/// the consensus group of those namespaces, or `None` if the scope spans all groups.
pub(crate) async fn subscribe(
    links: Arc<Links>,
    scope: Scope,
    group: Option<GroupId>,
    from: Cursor,
    handler: Arc<dyn Handler>,
) -> Result<Subscription, SubscribeError> {
    let wanted = Wanted {
        scope,
        replies: handler.wants_replies(),
        needs_void_marks: handler.needs_void_marks(),
    };
    let deadline = Instant::now() + SUBSCRIBE_TIMEOUT;
    // Try nodes until one starts the stream. From `begin`, the outer error is a connection failure,
    // and the inner one is the node's refusal. `leave` moves the client to another node.
    let mut first = loop {
        let link = links.current(deadline).await.map_err(|no_link| match no_link {
            NoLink::Closed => SubscribeError::Closed,
            NoLink::Unreachable(problem) => SubscribeError::Unreachable { problem },
        })?;
        match begin(&links, &link, &wanted, &from, deadline).await {
            Ok(Ok(begun)) => break begun,
            Ok(Err(error)) if is_node_specific(&error) && Instant::now() < deadline => {
                links.leave(&link).await;
                tokio::time::sleep(PAUSE).await;
            }
            Ok(Err(error)) => return Err(error),
            Err(error) if Instant::now() >= deadline => {
                return Err(SubscribeError::Unreachable { problem: error.to_string() });
            }
            Err(_) => {
                links.leave(&link).await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    let control = Arc::new(Control::new(group, first.cursor.clone()));
    let runner =
        Runner { links, wanted, history: OnceLock::new(), handler, control: Arc::clone(&control) };
    // Record the history id, to notice later if a node has another history.
    runner.learn_history(&mut first).await;
    tokio::spawn(runner.run(first));
    Ok(Subscription::new(control))
}

/// Subscribes on the connected node or, if it has trimmed the frames, on a node with a longer log.
///
/// Retries up to `until` while some node gives no definite answer.
async fn begin(
    links: &Links,
    link: &Arc<Link>,
    wanted: &Wanted,
    from: &Cursor,
    until: Instant,
) -> Result<Result<FrameReceiver, SubscribeError>, FeedError> {
    loop {
        let begun = FrameReceiver::begin(link, wanted, from).await;
        let Ok(Err(SubscribeError::Compacted { .. })) = begun else { return begun };
        match tokio::time::timeout_at(until, begin_on_others(links, link, wanted, from)).await {
            Ok(Ok(Some(stream))) => return Ok(Ok(stream)),
            Ok(Err(AvailabilityUnknown)) if Instant::now() + SEARCH_INTERVAL < until => {
                tokio::time::sleep(SEARCH_INTERVAL).await;
            }
            _ => return begun,
        }
    }
}

/// At least one node did not report whether it has the frames.
struct AvailabilityUnknown;

/// Tries all other nodes concurrently. Returns `None` if all have trimmed the frames.
async fn begin_on_others(
    links: &Links,
    link: &Link,
    wanted: &Wanted,
    from: &Cursor,
) -> Result<Option<FrameReceiver>, AvailabilityUnknown> {
    let others = links.others(link.node).map(|node| async move {
        let link = links.open_secondary(node).await.ok()?;
        let begun = FrameReceiver::begin(&link, wanted, from).await.ok()?;
        Some(begun.map(|stream| FrameReceiver { _secondary: Some(link), ..stream }))
    });
    let mut others: FuturesUnordered<_> = others.collect();
    let mut none = Ok(None);
    while let Some(other) = others.next().await {
        match other {
            Some(Ok(stream)) => return Ok(Some(stream)),
            Some(Err(SubscribeError::Compacted { .. })) => {}
            Some(Err(_)) | None => none = Err(AvailabilityUnknown),
        }
    }
    none
}

/// Returns whether the error is specific to the node, so that another node may succeed.
fn is_node_specific(error: &SubscribeError) -> bool {
    match error {
        SubscribeError::Closed | SubscribeError::Faulted { .. } => true,
        SubscribeError::Unreachable { problem } => Denial::from_reason(problem).is_none(),
        _ => false,
    }
}

/// Asks the node of `link` for its history id. Fails early for data of an old release, which has no
/// such id.
async fn history_of(link: &Link) -> Result<HistoryId, ReadError> {
    let deadline = Instant::now() + HISTORY_TIMEOUT;
    if crate::legacy::is_old_copy(link, deadline).await {
        return Err(ReadError::NoHistoryId);
    }
    history_id::of_node(link, deadline).await
}

#[derive(Debug)]
struct Control {
    /// The only group that the subscription follows, or `None` if it follows all.
    group: Option<GroupId>,
    cursor: watch::Sender<Cursor>,
    cancelled: watch::Sender<bool>,
    ended: watch::Sender<Option<SubscriptionEnd>>,
}

impl Control {
    fn new(group: Option<GroupId>, from: Cursor) -> Self {
        Self {
            group,
            cursor: watch::Sender::new(from),
            cancelled: watch::Sender::new(false),
            ended: watch::Sender::new(None),
        }
    }

    /// Returns the cursor with the node's progress, if that advances it. The report may be older
    /// than a batch that arrived before it.
    fn advanced_by(&self, reported: &Cursor) -> Option<Cursor> {
        let mut cursor = self.cursor();
        cursor.merge(reported);
        (cursor != *self.cursor.borrow()).then_some(cursor)
    }
}

#[async_trait]
impl SubscriptionControl for Control {
    fn cursor(&self) -> Cursor {
        self.cursor.borrow().clone()
    }

    fn cancel(&self) {
        self.cancelled.send_replace(true);
    }

    async fn ended(&self) -> SubscriptionEnd {
        let mut ended = self.ended.subscribe();
        // The sender lives in this value, so waiting cannot fail.
        match ended.wait_for(Option::is_some).await.ok().and_then(|end| end.clone()) {
            Some(end) => end,
            None => SubscriptionEnd::Cancelled { cursor: self.cursor() },
        }
    }

    async fn wait_handled(&self, position: Position) -> Result<(), WaitError> {
        if self.group.is_some_and(|group| group != position.group) {
            return Err(WaitError::OtherGroup(position.group));
        }
        let mut cursor = self.cursor.subscribe();
        tokio::select! {
            _ = cursor.wait_for(|cursor| cursor.covers(position)) => Ok(()),
            end = self.ended() => match self.cursor.borrow().covers(position) {
                true => Ok(()),
                false => Err(WaitError::Ended(end)),
            },
        }
    }
}

/// A stream of frames from one node.
struct FrameReceiver {
    feed: Feed,
    /// The start of the stream.
    cursor: Cursor,
    /// Weak, so that the stream ends when the client leaves this node.
    link: Weak<Link>,
    /// Keeps the link open if it is not the main link.
    _secondary: Option<Arc<Link>>,
    /// Whether the node has answered that its history has no id.
    lacks_history_id: bool,
}

impl FrameReceiver {
    /// Subscribes on a node. The outer error is a connection failure or a timeout.
    async fn begin(
        link: &Arc<Link>,
        wanted: &Wanted,
        from: &Cursor,
    ) -> Result<Result<Self, SubscribeError>, FeedError> {
        let (scope, from) = (wanted.scope.clone(), from.clone());
        let request = match wanted.replies {
            _ if wanted.needs_void_marks => Request::SubscribeWithoutVoids { scope, from },
            true => Request::SubscribeWithReplies { scope, from },
            false => Request::Subscribe { scope, from },
        };
        let begun = async {
            let lane = match link.lane().await {
                // The connection works, but all its lanes are in use.
                Err(LaneError::TooMany { max }) => {
                    let limit = max.saturating_sub(RESERVED_LANES) as u64;
                    let resource = Resource::Subscriptions;
                    return Ok(Err(SubscribeError::Overloaded { resource, limit }));
                }
                lane => lane?,
            };
            let mut feed = Feed::open(lane, &request).await?;
            let answer: Result<Cursor, SubscribeError> = feed.next().await?;
            Ok(answer.map(|cursor| Self {
                feed,
                cursor,
                link: Arc::downgrade(link),
                _secondary: None,
                lacks_history_id: false,
            }))
        };
        let begun = tokio::time::timeout(SUBSCRIBE_TIMEOUT, begun).await;
        begun.map_err(|_| FeedError::NotBegun { node: link.node, within: SUBSCRIBE_TIMEOUT })?
    }
}

struct Runner {
    links: Arc<Links>,
    wanted: Wanted,
    /// The history of the cursor, once a node has reported it.
    history: OnceLock<HistoryId>,
    handler: Arc<dyn Handler>,
    control: Arc<Control>,
}

impl Runner {
    /// Passes frames to the handler until the subscription fails or is cancelled, or the client
    /// closes. Then publishes why it has ended. `first` is the stream that is already open.
    async fn run(self, first: FrameReceiver) {
        let mut cancelled = self.control.cancelled.subscribe();
        let end = tokio::select! {
            Err(end) = self.guarded(self.follow(first)) => end,
            () = self.links.closed() => {
                SubscriptionEnd::Cancelled { cursor: self.control.cursor() }
            }
            // The sender lives in the control, so waiting cannot fail.
            _ = cancelled.wait_for(|cancelled| *cancelled) => {
                SubscriptionEnd::Cancelled { cursor: self.control.cursor() }
            }
        };
        let end = match end {
            // If the subscription ends because the client has closed, call the handler once more
            // with no frames, so that it can flush. Skip that call if the subscription itself is
            // cancelled.
            SubscriptionEnd::Cancelled { ref cursor } => tokio::select! {
                biased;
                _ = cancelled.wait_for(|cancelled| *cancelled) => None,
                last = self.guarded(self.call(&[], None, cursor.clone())) => last.err(),
            }
            .unwrap_or(end),
            end => end,
        };
        if !matches!(end, SubscriptionEnd::Cancelled { .. }) {
            let (scope, cause) = (&self.wanted.scope, end.to_string());
            tracing::warn!(?scope, ?cause, "a subscription has ended");
        }
        self.control.ended.send_replace(Some(end));
    }

    /// Awaits `calls`, a future that calls the handler. Turns a panic in it into the end of the
    /// subscription.
    async fn guarded<T>(
        &self,
        calls: impl Future<Output = Result<T, SubscriptionEnd>>,
    ) -> Result<T, SubscriptionEnd> {
        let outcome = AssertUnwindSafe(calls).catch_unwind().await;
        outcome.unwrap_or_else(|_| Err(self.failed("the handler panicked")))
    }

    /// Handles frames, across failovers, until the subscription ends.
    async fn follow(&self, mut stream: FrameReceiver) -> Result<Infallible, SubscriptionEnd> {
        self.call(&[], None, self.control.cursor()).await?;
        loop {
            self.take(stream).await?;
            stream = self.again().await?;
        }
    }

    /// Handles the messages of one node. Returns `Ok` if the subscription should resume elsewhere.
    async fn take(&self, mut stream: FrameReceiver) -> Result<(), SubscriptionEnd> {
        self.progress(&stream.cursor).await?;
        while let Ok(message) = stream.feed.next().await {
            self.learn_history(&mut stream).await;
            let (batch, replies) = match message {
                SubscriptionMessage::Batch(batch) => (batch, None),
                SubscriptionMessage::Replied(replied) => {
                    let (batch, replies): (Vec<_>, Vec<_>) = replied.into_iter().unzip();
                    (batch, Some(replies))
                }
                SubscriptionMessage::Progress(cursor) => {
                    self.progress(&cursor).await?;
                    continue;
                }
                SubscriptionMessage::End(end @ SubscriptionEnd::Failed { .. }) => return Err(end),
                SubscriptionMessage::End(end) => return self.progress(end.cursor()).await,
            };
            let mut cursor = self.control.cursor();
            batch.iter().for_each(|accepted| cursor.advance(accepted.position));
            self.call(&batch, replies.as_deref(), cursor).await?;
            if stream.feed.send(&Request::Taken).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Passes the node's progress to the handler.
    async fn progress(&self, reported: &Cursor) -> Result<(), SubscriptionEnd> {
        let Some(cursor) = self.control.advanced_by(reported) else { return Ok(()) };
        self.call(&[], None, cursor).await
    }

    async fn call(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        cursor: Cursor,
    ) -> Result<(), SubscriptionEnd> {
        let handled = self.handler.handle_with_cursor(batch, replies, &cursor).await;
        handled.map_err(|error| self.failed(error))?;
        self.control.cursor.send_replace(cursor);
        Ok(())
    }

    fn failed(&self, error: impl ToString) -> SubscriptionEnd {
        SubscriptionEnd::Failed { cursor: self.control.cursor(), error: error.to_string() }
    }

    /// Asks for the id of the history, unless it is known. A new cluster needs a quorum for it.
    async fn learn_history(&self, stream: &mut FrameReceiver) {
        if self.history.get().is_none()
            && !stream.lacks_history_id
            && let Some(link) = stream.link.upgrade()
        {
            match history_of(&link).await {
                Ok(id) => drop(self.history.set(id)),
                Err(error) => stream.lacks_history_id = error == ReadError::NoHistoryId,
            }
        }
    }

    /// Ends the subscription if the node has another history than the cursor. Returns `false` if
    /// the node does not say.
    async fn confirm_history(&self, link: &Link) -> Result<bool, SubscriptionEnd> {
        let Some(&known) = self.history.get() else { return Ok(true) };
        match history_of(link).await {
            Ok(found) if found == known => Ok(true),
            Ok(_) | Err(ReadError::NoHistoryId) => Err(self.failed(format!(
                "the cursor is from history {known}, but {} has another: the cluster was restored, \
                 or has started again without its data; rebuild the subscriber's state",
                link.node
            ))),
            Err(_) => Ok(false),
        }
    }

    /// Subscribes again at the cursor.
    async fn again(&self) -> Result<FrameReceiver, SubscriptionEnd> {
        loop {
            let cursor = self.control.cursor();
            // The value is arbitrary: the loop retries after the deadline.
            let deadline = Instant::now() + Duration::from_secs(24 * 60 * 60);
            let link = match self.links.current(deadline).await {
                Ok(link) => link,
                Err(NoLink::Closed) => return Err(SubscriptionEnd::Cancelled { cursor }),
                Err(NoLink::Unreachable(_)) => continue,
            };
            let until = Instant::now() + SEARCH_TIMEOUT;
            match begin(&self.links, &link, &self.wanted, &cursor, until).await {
                Ok(Ok(stream)) => {
                    if self.confirm_history(&link).await? {
                        return Ok(stream);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(Err(SubscribeError::Compacted { oldest, snapshot })) => {
                    return Err(SubscriptionEnd::Compacted { cursor, oldest, snapshot });
                }
                Ok(Err(SubscribeError::Unreachable { problem }))
                    if Denial::from_reason(&problem).is_some() =>
                {
                    return Err(SubscriptionEnd::Failed { cursor, error: problem });
                }
                // Retry an overloaded node, and abandon one that cannot serve the cursor.
                Ok(Err(error)) => {
                    // With protocol version 6, a node catches up before it answers `Ahead`.
                    let has_id = self.confirm_history(&link).await? && self.history.get().is_some();
                    if has_id && matches!(error, SubscribeError::Ahead { .. }) {
                        return Err(self.failed(error));
                    }
                    if is_node_specific(&error)
                        || matches!(error, SubscribeError::NoSuchGroup { .. })
                    {
                        self.links.leave(&link).await;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Err(_) => {
                    self.links.leave(&link).await;
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_progress_does_not_rewind_the_cursor() {
        let at = |index| Position { index, ..Position::origin(GroupId::new(0)) };
        let control = Control::new(None, Cursor::after([at(2)]));
        assert_eq!(control.advanced_by(&Cursor::after([at(1)])), None);
        assert_eq!(control.advanced_by(&Cursor::after([at(3)])), Some(Cursor::after([at(3)])));
    }
}
