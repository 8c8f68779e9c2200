//! Subscriptions that end when their principal loses its right.
//!
//! A principal is a client's name in the access rules. `AuthorizedHandler` wraps the subscriber's
//! handler, and checks the rules before it passes a batch on.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::{
    Accepted, Backend, Cursor, Handler, HandlerError, Position, Scope, SubscribeError,
    Subscription, SubscriptionControl, SubscriptionEnd, WaitError,
};
use quorate_shard::access::{Caller, Denial, Right};
use quorate_shard::kv::KvReadError;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use super::rights::{Need, Rights, read_error, refused};

/// How long the group may take to confirm the rules. A client waits five seconds for the start.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a subscription without frames checks its right, and how long one that cannot confirm
/// the rules pauses.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Subscribes as `caller`, which needs the right to watch the whole scope: a subscription never
/// skips a frame silently.
pub(super) async fn subscribe(
    caller: &Caller,
    rights: Arc<Rights>,
    scope: Scope,
    from: Cursor,
    handler: Arc<dyn Handler>,
) -> Result<Subscription, SubscribeError> {
    rights.confirm(need(&scope), CONFIRM_TIMEOUT).await.map_err(subscribe_error)?;
    let handler = Arc::new(AuthorizedHandler {
        rights,
        scope: scope.clone(),
        inner: handler,
        denial: OnceLock::new(),
        handled: Mutex::default(),
    });
    let inner = caller.subscribe(scope, from, Arc::clone(&handler) as _).await?;
    handler.reach(&inner.cursor()).map_err(|denial| subscribe_error(refused(denial)))?;
    Ok(Subscription::new(Arc::new(Control { inner, handler, end: OnceCell::new() })))
}

fn need(scope: &Scope) -> Need<'_> {
    match scope {
        Scope::Shard(shard) => Need::Namespace(Right::Watch, shard),
        Scope::Org(org) => Need::AllOfOrg(Right::Watch, org),
        _ => Need::All(Right::Watch),
    }
}

fn subscribe_error(error: KvReadError) -> SubscribeError {
    match error.denial() {
        Some(denial) => SubscribeError::Unreachable { problem: denial.to_string() },
        None => read_error(error).into(),
    }
}

#[derive(Debug)]
struct AuthorizedHandler {
    rights: Arc<Rights>,
    scope: Scope,
    inner: Arc<dyn Handler>,
    /// The first denial, which is final.
    denial: OnceLock<Denial>,
    /// Where to resume after a denial. The node's own cursor also passes the forbidden frames.
    handled: Mutex<Cursor>,
}

impl AuthorizedHandler {
    fn check(&self) -> Result<(), Denial> {
        if let Err(denial) = self.rights.check(need(&self.scope)) {
            self.denial.get_or_init(|| denial);
        }
        self.denial.get().cloned().map_or(Ok(()), Err)
    }

    /// Advances `handled`, the cursor at which the client resumes after a denial, to `cursor`.
    /// Fails instead if the principal has lost its right.
    fn reach(&self, cursor: &Cursor) -> Result<(), Denial> {
        self.check().map(|()| self.handled.lock().merge(cursor))
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Handler for AuthorizedHandler {
    /// Passes a batch to the subscriber's handler, once recent rules show that the principal may
    /// still watch it. An empty batch only reports that `cursor` has advanced.
    ///
    /// `replies` are the state machine's replies to the frames. They are passed on only if the
    /// principal may also read the namespaces of all frames.
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        cursor: &Cursor,
    ) -> Result<(), HandlerError> {
        let Some(last) = batch.last() else {
            // Check the right first: if the client has lost it, this cursor may have skipped frames
            // that were withheld.
            self.reach(cursor).map_err(HandlerError::new)?;
            return self.inner.handle_with_cursor(&[], None, cursor).await;
        };
        // All frames of a batch belong to one group, whose rules must be recent.
        let need = Need::Namespace(Right::Watch, &last.frame.shard);
        // A denial ends the subscription. If the node only fails to confirm that its rules are
        // recent, as without a quorum, hold the batch back and retry.
        loop {
            let confirmed = self.rights.confirm(need, CONFIRM_TIMEOUT).await;
            self.check().map_err(HandlerError::new)?;
            if confirmed.is_ok() {
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        // Confirming may have brought newer rules than those by which the replies were selected.
        let may_read = |it: &Accepted| {
            self.rights.check(Need::Namespace(Right::Read, &it.frame.shard)).is_ok()
        };
        let replies = replies.filter(|_| batch.iter().all(may_read));
        self.inner.handle_with_cursor(batch, replies, cursor).await?;
        self.handled.lock().advance(last.position);
        Ok(())
    }

    fn wants_replies(&self) -> bool {
        self.inner.wants_replies()
    }

    fn needs_void_marks(&self) -> bool {
        self.inner.needs_void_marks()
    }
}

#[derive(Debug)]
struct Control {
    inner: Subscription,
    handler: Arc<AuthorizedHandler>,
    end: OnceCell<SubscriptionEnd>,
}

impl Control {
    async fn wait_for_end(&self) -> SubscriptionEnd {
        let end = loop {
            if self.handler.check().is_err() {
                self.inner.cancel();
            }
            if let Ok(end) = timeout(CHECK_INTERVAL, self.inner.ended()).await {
                break end;
            }
        };
        let Err(denial) = self.handler.check() else { return end };
        SubscriptionEnd::Failed { cursor: self.cursor(), error: denial.to_string() }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl SubscriptionControl for Control {
    fn cursor(&self) -> Cursor {
        let cursor = self.inner.cursor();
        match self.handler.reach(&cursor) {
            Ok(()) => cursor,
            Err(_) => self.handler.handled.lock().clone(),
        }
    }

    fn cancel(&self) {
        self.inner.cancel();
    }

    async fn ended(&self) -> SubscriptionEnd {
        self.end.get_or_init(|| self.wait_for_end()).await.clone()
    }

    async fn wait_handled(&self, position: Position) -> Result<(), WaitError> {
        match self.inner.wait_handled(position).await {
            Ok(()) if self.cursor().covers(position) => Ok(()),
            Ok(()) | Err(WaitError::Ended(_)) => Err(WaitError::Ended(self.ended().await)),
            Err(error) => Err(error),
        }
    }
}
