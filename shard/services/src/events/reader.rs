//! The long polls of the feed, which subscriptions and consumers share.

use std::time::Duration;

use quorate_replicator::support::InFlight;
use quorate_replicator::{Consistency, ErrorKind, ReadError, ShardKey, into_error};
use quorate_shard::kv::{KvError, KvReadError, Sleep, WaitingQuery};
use tokio::time::Instant;

use crate::events::limits::PAGE_ITEMS_MAX;
use crate::events::protocol::{self, Follow};
use crate::events::{Event, EventStore, Feed, Filter, Place};

/// The longest wait of a poll, after which the reader notices a node that is cut off.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);

/// The pause after a transient error.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often a poll makes its node confirm that it is up to date. The polls in between need no read
/// barrier.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A poll that times out doubles the next timeout up to this, because its page may have been too
/// large for the link. The end of the feed ends that.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) const SLEEP: Sleep = |time| Box::pin(tokio::time::sleep(time));

/// Where a subscription or a new consumer group starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// With the oldest event that the namespace still has.
    #[default]
    Oldest,
    /// With the next event that is appended.
    Now,
    /// After a stored position.
    After(Place),
}

/// The next events of a subscription or a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// Up to 1,000 events in commit order, each with its stream's name.
    pub events: Vec<(String, Event)>,
    /// The position after these events.
    pub next: Place,
    /// Whether more events may follow `next` already.
    pub more: bool,
}

/// Why a subscription or a consumer returned no events. It can be used again after any error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SubscriptionError {
    /// Events were removed before they were delivered, or a restore has undone the position; see
    /// [`Feed::lost`]. The next call continues with the others.
    #[error(
        "events that were not delivered yet have been trimmed, archived or deleted, or a restore \
         has undone delivered ones"
    )]
    Lost,
    /// The feed could not be read.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// A consumer could not update its group.
    #[error(transparent)]
    Group(#[from] KvError),
}

impl SubscriptionError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Lost => ErrorKind::Conflict,
            Self::Read(error) => error.kind(),
            Self::Group(error) => error.kind(),
        }
    }

    /// Returns whether the cause, such as an election or a lost connection, passes by itself.
    pub fn is_transient(&self) -> bool {
        // A sync may be repeated, whatever its outcome was.
        matches!(
            self.kind(),
            ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::ReplyLost
        )
    }
}

into_error!(SubscriptionError);

#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) store: EventStore,
    pub(crate) shard: ShardKey,
    filter: Filter,
    /// The caller knows of the removals up to this revision.
    pub(crate) since: u64,
    check_at: Instant,
    /// Whether the next poll should not wait: the previous one ended before the end of the feed, or
    /// failed. A node with too many waiting queries still answers such a poll.
    is_behind: bool,
    /// Replaces the timeout of the store if it is longer.
    timeout: Duration,
    poll: InFlight<Poll, Result<(Feed, u64), KvReadError>>,
}

/// What a poll requests.
struct Poll {
    after: Place,
    partitions: u32,
    began: Instant,
    /// The end of its wait.
    until: Instant,
    is_check: bool,
}

impl Reader {
    pub(crate) fn new(store: EventStore, shard: ShardKey, filter: Filter) -> Self {
        let (check_at, poll) = (Instant::now(), InFlight::default());
        Self {
            store,
            shard,
            filter,
            since: 0,
            check_at,
            is_behind: true,
            timeout: Duration::ZERO,
            poll,
        }
    }

    /// Returns the events after `after` in the given partitions, and waits if there are none.
    ///
    /// It continues the poll of a cancelled call, unless that would wait beyond `until`.
    pub(crate) async fn read(
        &mut self,
        after: Place,
        partitions: u32,
        until: Instant,
    ) -> Result<Feed, KvReadError> {
        let now = Instant::now();
        let until = if self.is_behind { now } else { until.max(now) };
        let timeout = self.timeout.max(self.store.reads().within);
        let fits =
            |it: &Poll| (it.after, it.partitions) == (after, partitions) && it.until <= until;
        if !self.poll.key().is_some_and(fits) {
            let is_check = now >= self.check_at;
            let level =
                if is_check { Consistency::Bounded(CHECK_INTERVAL) } else { Consistency::Local };
            let (store, shard) = (self.store.clone().within(timeout), self.shard.clone());
            let request = self.request(after, partitions);
            let poll = Poll { after, partitions, began: now, until, is_check };
            self.poll.start(poll, async move {
                store.follow(&shard, &request, level, until - now).await
            });
        }
        let (Poll { began, is_check, .. }, answer) = self.poll.finish().await;
        match &answer {
            Err(KvReadError::Read(ReadError::Timeout)) => {
                self.timeout = TIMEOUT_MAX.min(timeout.saturating_mul(2))
            }
            Ok((feed, _)) if !feed.more => self.timeout = Duration::ZERO,
            _ => {}
        }
        let (feed, revision) =
            answer.inspect_err(|_| (self.check_at, self.is_behind) = (began, true))?;
        if is_check {
            self.check_at = began + CHECK_INTERVAL;
        }
        if feed.lost {
            self.since = self.since.max(revision);
        }
        self.is_behind = feed.more;
        Ok(feed)
    }

    pub(crate) fn request(&self, after: Place, partitions: u32) -> Follow {
        let (filter, max) = (self.filter.clone(), PAGE_ITEMS_MAX as u64);
        Follow { after, max, filter, partitions, since: self.since }
    }
}

impl EventStore {
    /// Sends one poll. Returns its page, and the namespace's revision.
    pub(crate) async fn follow(
        &self,
        shard: &ShardKey,
        request: &Follow,
        level: Consistency,
        wait: Duration,
    ) -> Result<(Feed, u64), KvReadError> {
        let options = self.reads().consistency(level).at_least(request.after.revision);
        let query = WaitingQuery::new(protocol::FOLLOW, request, wait, SLEEP);
        self.kv().ask_waiting(shard, &query, options).await
    }
}
