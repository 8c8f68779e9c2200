//! Client subscriptions, which resume at their cursor after a failover.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_replicator::{
    Accepted, Cursor, Handler, Resource, Scope, SubscribeError, Subscription, SubscriptionControl,
    SubscriptionEnd,
};
use quorate_shard::access::Denial;
use quorate_transport_network::LaneError;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::feed::Feed;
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

/// Delay before a failed attempt to subscribe is retried.
const PAUSE: Duration = Duration::from_millis(50);

/// What a subscription requests from each node.
struct Wanted {
    scope: Scope,
    replies: bool,
    omits_voids: bool,
}

/// Starts a subscription, which then runs in its own task.
pub(crate) async fn subscribe(
    links: Arc<Links>,
    scope: Scope,
    from: Cursor,
    handler: Arc<dyn Handler>,
) -> Result<Subscription, SubscribeError> {
    let wanted =
        Wanted { scope, replies: handler.wants_replies(), omits_voids: handler.omits_voids() };
    let deadline = Instant::now() + SUBSCRIBE_TIMEOUT;
    let first = loop {
        let link = links.current(deadline).await.map_err(|no_link| match no_link {
            NoLink::Closed => SubscribeError::Closed,
            NoLink::Unreachable(problem) => SubscribeError::Unreachable { problem },
        })?;
        match begin(&links, &link, &wanted, &from, deadline).await {
            Ok(Ok(begun)) => break begun,
            // A node that lags has yet to reach the cursor.
            Ok(Err(SubscribeError::Ahead { .. })) if Instant::now() < deadline => {
                tokio::time::sleep(PAUSE).await;
            }
            Ok(Err(error)) if is_node_specific(&error) && Instant::now() < deadline => {
                links.leave(&link).await;
                tokio::time::sleep(PAUSE).await;
            }
            Ok(Err(error)) => return Err(error),
            Err(problem) if Instant::now() >= deadline => {
                return Err(SubscribeError::Unreachable { problem });
            }
            Err(_) => {
                links.leave(&link).await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    };
    let control = Arc::new(Control::new(first.cursor.clone()));
    let runner = Runner { links, wanted, handler, control: Arc::clone(&control) };
    tokio::spawn(runner.run(first));
    Ok(Subscription::new(control))
}

/// Subscribes on the connected node or, if it has trimmed the frames, on a node with a longer log.
///
/// Retries up to `until` while some node gives no definite answer.
async fn begin(
    links: &Links,
    link: &Link,
    wanted: &Wanted,
    from: &Cursor,
    until: Instant,
) -> Result<Result<FrameReceiver, SubscribeError>, String> {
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
        let link = links.open_secondary(node).await?;
        let begun = FrameReceiver::begin(&link, wanted, from).await?;
        Ok::<_, String>(begun.map(|stream| FrameReceiver { _secondary: Some(link), ..stream }))
    });
    let mut others: FuturesUnordered<_> = others.collect();
    let mut none = Ok(None);
    while let Some(other) = others.next().await {
        match other {
            Ok(Ok(stream)) => return Ok(Some(stream)),
            Ok(Err(SubscribeError::Compacted { .. })) => {}
            Ok(Err(_)) | Err(_) => none = Err(AvailabilityUnknown),
        }
    }
    none
}

/// Returns whether the error is specific to the node, so that another node may succeed.
fn is_node_specific(error: &SubscribeError) -> bool {
    matches!(error, SubscribeError::Closed | SubscribeError::Faulted { .. })
}

#[derive(Debug)]
struct Control {
    cursor: Mutex<Cursor>,
    cancelled: watch::Sender<bool>,
    ended: watch::Sender<Option<SubscriptionEnd>>,
}

impl Control {
    fn new(from: Cursor) -> Self {
        Self {
            cursor: Mutex::new(from),
            cancelled: watch::Sender::new(false),
            ended: watch::Sender::new(None),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Cursor> {
        // Every update is a single step, so poisoning is harmless.
        self.cursor.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the cursor past a handled batch.
    fn handled(&self, batch: &[Accepted]) {
        let mut cursor = self.lock();
        batch.iter().for_each(|accepted| cursor.advance(accepted.position));
    }

    /// Merges the node's progress report, which may be older than a batch that arrived before it.
    fn reached(&self, cursor: &Cursor) {
        self.lock().merge(cursor);
    }
}

#[async_trait]
impl SubscriptionControl for Control {
    fn cursor(&self) -> Cursor {
        self.lock().clone()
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
}

/// A stream of frames from one node.
struct FrameReceiver {
    feed: Feed,
    /// The start of the stream.
    cursor: Cursor,
    /// Keeps the link open if it is not the main link.
    _secondary: Option<Arc<Link>>,
}

impl FrameReceiver {
    /// Subscribes on a node. The outer error is a connection failure or a timeout.
    async fn begin(
        link: &Link,
        wanted: &Wanted,
        from: &Cursor,
    ) -> Result<Result<Self, SubscribeError>, String> {
        let (scope, from) = (wanted.scope.clone(), from.clone());
        let request = match wanted.replies {
            _ if wanted.omits_voids => Request::SubscribeWithoutVoids { scope, from },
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
                lane => lane.map_err(|error| error.to_string())?,
            };
            let mut feed = Feed::open(lane, &request).await?;
            let answer: Result<Cursor, SubscribeError> = feed.next().await?;
            Ok(answer.map(|cursor| Self { feed, cursor, _secondary: None }))
        };
        tokio::time::timeout(SUBSCRIBE_TIMEOUT, begun).await.unwrap_or_else(|_| {
            let within = SUBSCRIBE_TIMEOUT.as_secs();
            Err(format!("{} did not answer within {within}s", link.node))
        })
    }
}

struct Runner {
    links: Arc<Links>,
    wanted: Wanted,
    handler: Arc<dyn Handler>,
    control: Arc<Control>,
}

impl Runner {
    async fn run(self, first: FrameReceiver) {
        let mut cancelled = self.control.cancelled.subscribe();
        let end = tokio::select! {
            end = self.follow(first) => end,
            () = self.links.closed() => {
                SubscriptionEnd::Cancelled { cursor: self.control.cursor() }
            }
            // The sender lives in the control, so waiting cannot fail.
            _ = cancelled.wait_for(|cancelled| *cancelled) => {
                SubscriptionEnd::Cancelled { cursor: self.control.cursor() }
            }
        };
        self.control.ended.send_replace(Some(end));
    }

    /// Handles frames, across failovers, until the subscription ends.
    async fn follow(&self, first: FrameReceiver) -> SubscriptionEnd {
        let mut stream = first;
        loop {
            match self.take(&mut stream).await {
                // Resume on another node.
                Ok(
                    SubscriptionEnd::Cancelled { .. }
                    | SubscriptionEnd::Faulted { .. }
                    | SubscriptionEnd::Compacted { .. },
                )
                | Err(_) => {}
                Ok(end) => return end,
            }
            stream = match self.again().await {
                Ok(stream) => stream,
                Err(end) => return end,
            };
        }
    }

    async fn take(&self, stream: &mut FrameReceiver) -> Result<SubscriptionEnd, String> {
        loop {
            let (batch, handled) = match stream.feed.next().await? {
                SubscriptionMessage::Batch(batch) => {
                    let handled = self.handler.handle(&batch).await;
                    (batch, handled)
                }
                SubscriptionMessage::Replied(replied) => {
                    let (batch, replies): (Vec<_>, Vec<_>) = replied.into_iter().unzip();
                    let handled = self.handler.handle_with_replies(&batch, &replies).await;
                    (batch, handled)
                }
                SubscriptionMessage::Progress(cursor) => {
                    self.control.reached(&cursor);
                    continue;
                }
                SubscriptionMessage::End(end) => return Ok(end),
            };
            if let Err(error) = handled {
                let (cursor, error) = (self.control.cursor(), error.to_string());
                return Ok(SubscriptionEnd::Failed { cursor, error });
            }
            self.control.handled(&batch);
            stream.feed.send(&Request::Taken).await?;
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
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(SubscribeError::Compacted { oldest, snapshot })) => {
                    return Err(SubscriptionEnd::Compacted { cursor, oldest, snapshot });
                }
                Ok(Err(SubscribeError::Unreachable { problem }))
                    if Denial::from_reason(&problem).is_some() =>
                {
                    return Err(SubscriptionEnd::Failed { cursor, error: problem });
                }
                // Retry a lagging or overloaded node, and abandon a closed or faulted one.
                Ok(Err(error)) => {
                    if is_node_specific(&error) {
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
    use quorate_replicator::{Frame, FrameId, GroupId, Position, SessionId, ShardKey};

    use super::*;

    #[test]
    fn stale_progress_does_not_rewind_the_cursor() {
        let at = |index| Position { index, ..Position::origin(GroupId::new(0)) };
        let control = Control::new(Cursor::beginning());
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frame = Frame::new(id, ShardKey::new("acme", "orders").unwrap(), "x");
        control.handled(&[Accepted { position: at(2), frame }]);
        for (said, reached) in [(1, 2), (3, 3)] {
            control.reached(&Cursor::after([at(said)]));
            assert_eq!(control.cursor(), Cursor::after([at(reached)]));
        }
    }
}
