//! Reads the new events of a key space once for all watches of a principal.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate::etcd::protocol::{self, Events, Follow, KeyRange, Place};
use quorate::kv::WaitingQuery;
use tokio::task::{AbortHandle, yield_now};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::table::Table;
use crate::errors;
use crate::messages::{Event, WatchCreate};
use crate::tenant::{Tenant, options};

/// How long a query waits for events. A revoked right ends an idle watch after this long.
const WAIT: Duration = Duration::from_secs(2);

/// The pause after a failed query.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The hub of a principal, which exists while that has a stream.
#[derive(Debug)]
pub(crate) struct Hubs {
    pub(crate) tenant: Arc<Tenant>,
    current: Mutex<Weak<Hub>>,
}

impl Hubs {
    pub(crate) fn new(tenant: Arc<Tenant>) -> Self {
        Self { tenant, current: Mutex::default() }
    }

    pub(super) async fn get(&self) -> Result<Arc<Hub>, Status> {
        let (revision, _) = self.tenant.summary(true).await?;
        let mut current = lock(&self.current);
        Ok(current.upgrade().unwrap_or_else(|| {
            let tenant = Arc::clone(&self.tenant);
            let table = Arc::new(Mutex::new(Table::new(Arc::clone(&tenant), revision)));
            let task = tokio::spawn(follow(Arc::clone(&tenant), Arc::clone(&table), revision));
            let hub = Arc::new(Hub { tenant, table, task: task.abort_handle() });
            *current = Arc::downgrade(&hub);
            hub
        }))
    }
}

#[derive(Debug)]
pub(super) struct Hub {
    pub(super) tenant: Arc<Tenant>,
    table: Arc<Mutex<Table>>,
    task: AbortHandle,
}

impl Hub {
    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Passes all events after `revision` to the table.
async fn follow(tenant: Arc<Tenant>, table: Arc<Mutex<Table>>, mut revision: i64) {
    let all = Bytes::from_static(&[0]);
    let all = WatchCreate { key: all.clone(), range_end: all, prev_kv: true, ..Default::default() };
    let (stats, mut is_failing) = (&tenant.shared.stats, false);
    loop {
        let history = read(&tenant, &all, revision + 1, true).await;
        stats.polls.fetch_add(1, Relaxed);
        let was_failing = std::mem::replace(&mut is_failing, history.is_err());
        // Unless there are events, each watch finds out by its own read how it has to go on.
        match history {
            Ok(History::Events { events, through }) => {
                revision = through;
                lock(&table).dispatch(&events, revision);
            }
            Ok(History::Compacted { newest, .. }) => {
                revision = newest;
                lock(&table).leave_all_behind(revision);
            }
            Err(status) => {
                stats.poll_failures.fetch_add(1, Relaxed);
                if !was_failing && status.code() != Code::PermissionDenied {
                    let (shard, reason) = (&tenant.shard, status.message());
                    tracing::warn!("cannot read the events for etcd watches of {shard}: {reason}");
                }
                lock(&table).leave_all_behind(revision);
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

pub(super) enum History {
    /// The events of whole revisions, up to `through`.
    Events { events: Vec<Event>, through: i64 },
    /// The key space has only these revisions.
    Compacted { oldest: i64, newest: i64 },
}

/// Reads a page of the events of `watch` from revision `from` on, and the rest of the page's last
/// revision. A live read waits for events.
pub(super) async fn read(
    tenant: &Tenant,
    watch: &WatchCreate,
    from: i64,
    is_live: bool,
) -> Result<History, Status> {
    let keys = KeyRange { key: &watch.key, end: &watch.range_end };
    let mut follow =
        Follow { keys, from: Place::first(from), with_previous: watch.prev_kv, is_live };
    let (mut all, wait) = (Vec::new(), if is_live { WAIT } else { Duration::ZERO });
    loop {
        // A local read never waits by itself, and many may follow each other.
        yield_now().await;
        let query = WaitingQuery::new(protocol::EVENTS, &follow, wait, |it| Box::pin(sleep(it)));
        let answer = tenant.kv.ask_waiting(&tenant.shard, &query, options(true)).await;
        let (newest, page) = answer.map_err(errors::of_read)?;
        // After the read, so that the rules are at least as new as the events.
        tenant.check_watch().await?;
        match page {
            Events::Compacted(oldest) => return Ok(History::Compacted { oldest, newest }),
            Events::Page { events, next } => {
                all.extend(events.into_iter().map(Event::from));
                follow.from = next;
            }
        }
        if follow.from.number == 0 {
            return Ok(History::Events { events: all, through: follow.from.revision - 1 });
        }
    }
}
