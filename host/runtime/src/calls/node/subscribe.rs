//! Starts a subscription in each group of its scope.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::SubscriptionId;
use quorate_replicator::{
    Backend as _, Consistency, Cursor, GroupId, Handler, Position, ReadError, Resource, Scope,
    SubscribeError, Subscription,
};
use tokio::sync::mpsc;

use super::HostNode;
use crate::calls::subscriber;
use crate::calls::subscription_control::Control;
use crate::threads::command::ForGroup;
use crate::threads::inbox::NotQueued;
use crate::threads::waiters::{Recipient, Subscriber, Timed};

/// How long a node that lags may take to reach a cursor. This covers an election, and is less than
/// the five seconds that a client waits for the answer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(4);

impl HostNode {
    pub(super) async fn start_subscription(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        let call = self.begin_call(CATCH_UP_TIMEOUT);
        let groups = self.groups_of(&scope, &from)?;
        let from = self.resolve_cursor(from, groups.clone()).await?;
        let (events, receiver) = mpsc::unbounded_channel();
        let failed = Arc::clone(&self.failed_subscriptions);
        let control = Arc::new(Control::new(scope.clone(), groups.clone(), from.clone(), failed));
        let (wants_replies, needs_void_marks) =
            (handler.wants_replies(), handler.needs_void_marks());
        let recipient =
            Recipient { events, control: Arc::clone(&control), wants_replies, needs_void_marks };
        let mut ids = Vec::new();
        // An error drops the receiver, which cancels the subscriptions in earlier groups.
        for group in groups {
            let subscribe = || self.subscribe_in(GroupId::new(group), &scope, &from, &recipient);
            let id = match subscribe().await {
                Err(SubscribeError::Ahead { asked, .. }) => {
                    self.catch_up(asked, call).await?;
                    subscribe().await?
                }
                begun => begun?,
            };
            ids.push((group as usize, id));
        }
        let inbox = Arc::clone(&self.shared.inbox);
        let closing = self.shared.closing.subscribe();
        let departure = match &scope {
            Scope::Shard(shard) => {
                let after = from.position(self.group(shard)).map_or(0, |position| position.index);
                self.routing.departure(shard, after)
            }
            _ => None,
        };
        let task = subscriber::run(
            ids,
            Arc::clone(&control),
            handler,
            receiver,
            inbox,
            closing,
            departure,
        );
        self.runtime.spawn(task);
        Ok(Subscription::new(control))
    }

    /// Returns the numbers of the groups that a subscription follows.
    fn groups_of(&self, scope: &Scope, from: &Cursor) -> Result<Range<u32>, SubscribeError> {
        let only = |group: GroupId| match group.number() {
            number if number < self.groups => Ok(number..number + 1),
            _ => Err(SubscribeError::NoSuchGroup { group, groups: self.groups }),
        };
        match scope {
            Scope::Shard(shard) => only(self.group(shard)),
            Scope::Group(group) => only(*group),
            _ => {
                // The subscriber would miss the frames of an added group that this node lacks.
                from.positions().try_for_each(|position| only(position.group).map(drop))?;
                Ok(0..self.groups)
            }
        }
    }

    /// Resolves a "from now" cursor to a position in each group. A subscription that ends before
    /// its first frame can then resume from where it started.
    async fn resolve_cursor(
        &self,
        from: Cursor,
        groups: Range<u32>,
    ) -> Result<Cursor, SubscribeError> {
        if !from.is_from_now() {
            return Ok(from);
        }
        let given = Cursor::after(from.positions());
        let mut resolved = given.clone();
        for group in groups.filter(|group| from.position(GroupId::new(*group)).is_none()) {
            let (began, deadline) = self.begin_call(Duration::ZERO);
            let reached = self.request(
                group as usize,
                |sender| ForGroup::Read(Consistency::Local, deadline, Timed { sender, began }),
                |refused| self.read_refused(refused),
                ReadError::Closed,
            );
            resolved.advance(reached.await?);
        }
        if from != Cursor::now() && resolved != given {
            tracing::warn!(
                "a subscription may skip frames: its cursor was built from `Cursor::now()`, so its \
                 groups without a position begin at the present; store the cursor that \
                 `Handler::handle_with_cursor` receives"
            );
        }
        Ok(resolved)
    }

    async fn subscribe_in(
        &self,
        group: GroupId,
        scope: &Scope,
        from: &Cursor,
        recipient: &Recipient,
    ) -> Result<SubscriptionId, SubscribeError> {
        let (scope, recipient) = (scope.clone(), recipient.clone());
        let from = Cursor::after(from.position(group));
        self.request(
            group.number() as usize,
            |begun| ForGroup::Subscribe(scope, from, Subscriber { begun, recipient }),
            |refused| match refused {
                NotQueued::Full => SubscribeError::Overloaded {
                    resource: Resource::Subscriptions,
                    limit: self.requests_max as u64,
                },
                NotQueued::Closed => SubscribeError::Closed,
            },
            SubscribeError::Closed,
        )
        .await
    }

    /// Waits until this node has applied every batch of `asked.group` that any node had applied
    /// before the call.
    async fn catch_up(
        &self,
        asked: Position,
        call: (Duration, Duration),
    ) -> Result<(), SubscribeError> {
        match self.barrier(asked.group, Consistency::Linearizable, call).await {
            Ok(_) => Ok(()),
            Err(ReadError::Timeout) => Err(SubscribeError::Unreachable {
                problem: format!(
                    "{} is behind the cursor at {asked}, and did not catch up with a quorum within \
                     {CATCH_UP_TIMEOUT:?}; try again, or use another node",
                    self.node
                ),
            }),
            Err(error) => Err(error.into()),
        }
    }
}
