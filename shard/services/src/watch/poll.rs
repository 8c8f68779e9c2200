//! A watch: a loop of long polls, with a periodic check against the group.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Bytes, Consistency, ErrorKind, ReadError, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::{Changes, KvReadError, LongPoll, ReadOptions, Reads};
use quorate_shard::limits::KEY_BYTES_MAX;
use tokio::time::{Instant, sleep_until};

use crate::watch::cursor::WatchCursor;
use crate::watch::error::WatchError;
use crate::watch::event::WatchEvent;
use crate::watch::options::WatchOptions;

/// The consistency of a check. All watches of a node thus share one read barrier per second.
const CHECK: Consistency = Consistency::Bounded(Duration::from_secs(1));

/// How long a check may take. This covers an election with the default timeouts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// A request that times out doubles the next timeout up to this, because its page may have been
/// too large for the link. An empty page ends that.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The timer of long polls in a tokio runtime.
pub fn sleep(time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(tokio::time::sleep(time))
}

/// The changes of a namespace or a prefix. Dropping the watch ends it.
///
/// It needs a tokio runtime with timers, but has no task: it reads only during
/// [`next`](Self::next).
pub struct Watch {
    reads: Arc<dyn Reads>,
    shard: ShardKey,
    prefix: Bytes,
    interval: Duration,
    /// The cursor after the events that were returned.
    returned: WatchCursor,
    /// The cursor after `events`.
    fetched: WatchCursor,
    /// The events of at most one page.
    events: VecDeque<WatchEvent>,
    /// The request in flight, which outlives a cancelled call.
    request: Option<Request>,
    timeout: Duration,
    /// When the next check is due.
    check_at: Instant,
    /// Whether the watch sends no request before that check.
    is_paused: bool,
    /// The earliest time of the next [`WatchEvent::Lagging`].
    lagging_at: Instant,
}

struct Request {
    /// Whether the request is a check, which confirms the node's state and does not wait.
    is_check: bool,
    answer: Pin<Box<dyn Future<Output = Result<Changes, KvReadError>> + Send>>,
}

impl Watch {
    /// Starts a watch through the `Kv` of a node or a client.
    ///
    /// Without a cursor, it returns every write that begins after this call has returned.
    ///
    /// # Errors
    ///
    /// The cursor is outside of the history, or the group does not confirm the start in time.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn start(
        kv: &Kv,
        shard: &ShardKey,
        options: WatchOptions,
    ) -> Result<Self, WatchError> {
        let WatchOptions { prefix, after, progress_interval, within } = options;
        if prefix.len() > KEY_BYTES_MAX {
            return Err(WatchError::PrefixTooLong { bytes: prefix.len(), limit: KEY_BYTES_MAX });
        }
        let linearizable = ReadOptions::default().within(within);
        let cursor = match after {
            Some(cursor) => cursor,
            // No key is empty, so this reads only the namespace's revision.
            None => WatchCursor::after(kv.get(shard, b"", linearizable).await?.revision),
        };
        let now = Instant::now();
        let mut watch = Self {
            reads: Arc::clone(kv.reads()),
            shard: shard.clone(),
            prefix,
            interval: progress_interval
                .clamp(WatchOptions::INTERVAL_MIN, WatchOptions::INTERVAL_MAX),
            returned: cursor,
            fetched: cursor,
            events: VecDeque::new(),
            request: None,
            timeout: CHECK_TIMEOUT,
            check_at: now,
            is_paused: false,
            lagging_at: now,
        };
        if after.is_some() {
            let page = watch.check(linearizable).answer.await?;
            watch.add_page(page, true)?;
        } else {
            watch.add_progress();
        }
        Ok(watch)
    }

    /// Returns the cursor after the last event that [`next`](Self::next) returned.
    pub fn cursor(&self) -> WatchCursor {
        self.returned
    }

    /// Makes the watch check at once that it is up to date, instead of at its next interval.
    ///
    /// Writes to other keys advance the cursor only with a [`WatchEvent::Progress`]. Call this
    /// before you store the cursor for a pause, and read up to that event.
    pub fn request_progress(&mut self) {
        (self.request, self.check_at) = (None, Instant::now());
    }

    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// The watch has fallen behind the history, or its node or client has stopped. Elections and
    /// lost connections are not errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no event is lost.
    pub async fn next(&mut self) -> Result<WatchEvent, WatchError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                if let WatchEvent::Change { cursor, .. } | WatchEvent::Progress { cursor } = event {
                    self.returned = cursor;
                }
                return Ok(event);
            }
            if self.is_paused {
                sleep_until(self.check_at).await;
                self.is_paused = false;
            }
            let request = self.request.take().unwrap_or_else(|| self.next_request());
            let request = self.request.insert(request);
            let (answer, is_check) = (request.answer.as_mut().await, request.is_check);
            self.request = None;
            match answer {
                Ok(page) => self.add_page(page, is_check)?,
                Err(KvReadError::Read(error)) => self.recover(error, is_check)?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn next_request(&self) -> Request {
        let wait = self.check_at.saturating_duration_since(Instant::now());
        if wait.is_zero() {
            return self.check(ReadOptions::default().consistency(CHECK).within(self.timeout));
        }
        self.request(wait, ReadOptions::local().within(self.timeout))
    }

    fn check(&self, options: ReadOptions) -> Request {
        self.request(Duration::ZERO, options.at_least(self.fetched.revision()))
    }

    fn request(&self, wait: Duration, options: ReadOptions) -> Request {
        let (reads, shard) = (Arc::clone(&self.reads), self.shard.clone());
        let poll = LongPoll::new(self.fetched.next_revision(), self.prefix.clone(), wait, sleep);
        let answer = Box::pin(async move { reads.next_changes(&shard, &poll, options).await });
        Request { is_check: wait.is_zero(), answer }
    }

    /// Queues the events of a page.
    fn add_page(&mut self, page: Changes, is_check: bool) -> Result<(), WatchError> {
        let (revision, changes, next) = match page {
            Changes::Changes { revision, changes, next } => (revision, changes, next),
            Changes::Compacted { oldest } => {
                return Err(WatchError::Compacted { wanted: self.fetched.next_revision(), oldest });
            }
            _ => return Err(KvReadError::Answer { problem: "unknown kind of page".into() }.into()),
        };
        if changes.is_empty() {
            self.timeout = CHECK_TIMEOUT;
        }
        let (now, is_complete) = (Instant::now(), next > revision);
        if !is_complete && self.lagging_at <= now {
            let seen = match (self.fetched.revision(), changes.first()) {
                // The first revision of a namespace may follow a jump.
                (0, Some(first)) => first.revision.saturating_sub(1),
                (seen, _) => seen,
            };
            let behind = revision.saturating_sub(seen);
            self.events.push_back(WatchEvent::Lagging { behind });
            // The check stays due until the watch has caught up, and then reports that.
            (self.lagging_at, self.check_at) = (now + self.interval, now);
        }
        let changes = self.fetched.remaining(changes).into_iter();
        self.events.extend(changes.map(|(change, cursor)| WatchEvent::Change { change, cursor }));
        // A node that lags behind the cursor leaves it where it is.
        self.fetched = self.fetched.max(WatchCursor::after(next.saturating_sub(1)));
        if is_check && is_complete {
            self.add_progress();
        }
        Ok(())
    }

    fn add_progress(&mut self) {
        self.events.push_back(WatchEvent::Progress { cursor: self.fetched });
        self.check_at = Instant::now() + self.interval;
    }

    /// Plans the retry of a failed request, unless the error is final.
    fn recover(&mut self, cause: ReadError, is_check: bool) -> Result<(), WatchError> {
        if cause.kind() != ErrorKind::Unavailable {
            return Err(WatchError::Read(cause.into()));
        }
        if cause == ReadError::Timeout {
            self.timeout = TIMEOUT_MAX.min(2 * self.timeout);
        }
        if is_check {
            self.check_at = Instant::now() + self.interval;
        } else {
            // Another poll may fail at once, so leave it to the check to fetch the changes.
            self.is_paused = true;
        }
        self.events.push_back(WatchEvent::Stale { cause });
        Ok(())
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("shard", &self.shard)
            .field("cursor", &self.returned)
            .finish_non_exhaustive()
    }
}
