//! Reads the new events of a key space once for all watches of a principal.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate::kv::WaitingQuery;
use quorate::shard::limits::NAMESPACE_BYTES;
use quorate_client::account::Share;
use quorate_services::etcd::protocol::{self, Events, Follow, KeyRange, Place};
use tokio::task::{AbortHandle, yield_now};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::table::{Table, memory};
use crate::errors;
use crate::messages::{Event, WatchCreate};
use crate::tenant::{Tenant, WITHIN, options};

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
        let (revision, summary) = self.tenant.summary(true).await?;
        let mut current = self.current.lock();
        Ok(current.upgrade().unwrap_or_else(|| {
            let tenant = Arc::clone(&self.tenant);
            let table = Arc::new(Mutex::new(Table::new(Arc::clone(&tenant), revision)));
            let (account, is_unused) =
                (Arc::clone(&tenant.account), summary.bytes == NAMESPACE_BYTES);
            let following = follow(Arc::clone(&tenant), Arc::clone(&table), revision, is_unused);
            let task = tokio::spawn(async move { account.by_turns(pin!(following)).await });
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
        self.table.lock()
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Passes all events after `revision` to the table.
async fn follow(
    tenant: Arc<Tenant>,
    table: Arc<Mutex<Table>>,
    mut revision: i64,
    mut is_unused: bool,
) {
    let all = Bytes::from_static(&[0]);
    let all = WatchCreate { key: all.clone(), range_end: all, prev_kv: true, ..Default::default() };
    let (stats, mut is_failing) = (&tenant.shared.stats, false);
    loop {
        let mut history = read(&tenant, &all, revision + 1, Reader::Hub).await;
        if is_unused && matches!(history, Ok(History::Compacted { .. })) {
            // The first revision of an unused key space can rise, which looks like a compaction but
            // loses no events. Read again from the beginning.
            history = read(&tenant, &all, 0, Reader::Hub).await;
        }
        is_unused &= matches!(&history, Ok(History::Events { events, .. }) if events.is_empty());
        stats.polls.fetch_add(1, Relaxed);
        let was_failing = std::mem::replace(&mut is_failing, history.is_err());
        // Unless there are events, each watch finds out by its own read how it has to go on.
        match history {
            Ok(History::Events { events, through }) => {
                revision = through;
                table.lock().dispatch(&events, revision);
            }
            Ok(History::Compacted { newest, .. }) => {
                revision = newest;
                table.lock().leave_all_behind(revision);
            }
            Err(status) => {
                stats.poll_failures.fetch_add(1, Relaxed);
                if !was_failing && status.code() != Code::PermissionDenied {
                    let (shard, reason) = (&tenant.shard, status.message());
                    tracing::warn!("cannot read the events for etcd watches of {shard}: {reason}");
                }
                table.lock().leave_all_behind(revision);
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

pub(super) enum Reader<'a> {
    /// The hub, which waits for new events.
    Hub,
    /// A watch that is behind, with the revision at its creation, and a share for the events.
    Watch { created: i64, share: &'a mut Share },
}

/// Reads a page of the events of `watch` from revision `from` on, and the rest of the page's last
/// revision.
pub(super) async fn read(
    tenant: &Tenant,
    watch: &WatchCreate,
    from: i64,
    mut reader: Reader<'_>,
) -> Result<History, Status> {
    let (is_live, mut bytes) = (matches!(reader, Reader::Hub), 0);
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
                all.extend(events.into_iter().map(Event::from).inspect(|it| bytes += memory(it)));
                follow.from = next;
            }
        }
        if let Reader::Watch { share, .. } = &mut reader
            && !tenant.account.events.try_cover(share, bytes)
        {
            // Start over with the largest possible reservation, which cannot be too small.
            (all, bytes, follow.from, **share) =
                (Vec::new(), 0, Place::first(from), Share::default());
            let largest = tenant.account.events.take(usize::MAX, WITHIN);
            **share = largest.await.ok_or(errors::TIMED_OUT)?;
        } else if follow.from.number == 0 {
            break;
        }
    }
    // Only a watch that starts at the compacted revision goes without previous values, as in etcd.
    let since = if let Reader::Watch { created, .. } = reader { created } else { 0 };
    let bare = all.iter().filter(|it| watch.prev_kv && it.prev_kv.is_none()).flat_map(|it| &it.kv);
    let lacking =
        bare.filter(|it| it.version != 1).map(|it| it.mod_revision).find(|it| *it > since);
    if let Some(revision) = lacking
        && let (newest, summary) = tenant.summary(true).await?
        && revision <= summary.compacted
    {
        return Ok(History::Compacted { oldest: summary.compacted, newest });
    }
    Ok(History::Events { events: all, through: follow.from.revision - 1 })
}
