//! The service Watch. A *stream* is one call of it, and has any number of *watches*.
//!
//! ```text
//!   node --one waiting query--> hub.rs --> table.rs --> the queue of a stream --> client
//!     |                                                     ^
//!     +--- pages for a watch that is behind --> Stream -----+
//! ```
//!
//! One task reads the new events for all watches of a principal. A watch that starts in the past,
//! or whose queue is full, is *behind*: it reads the history by itself, as fast as its client takes
//! the events, until it has caught up. No event is dropped, and no queue grows without bound.

pub(crate) mod hub;
mod table;

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt as _, stream};
use quorate_client::account::Share;
use quorate_services::etcd::limits::KEY_BYTES_MAX;
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::{Code, Status};

use crate::errors::{COMPACTED, TIMED_OUT, TOO_LARGE};
use crate::messages::{WatchCreate, WatchRequest, WatchResponse};
use crate::tenant::{PAGE_BYTES_MAX, WITHIN};
use crate::wire::Messages;
use hub::{History, Hub, Hubs, Reader};
use table::{StreamId, Watch, memory};

/// Returns the responses to `requests`. They go on after the requests have ended.
pub(crate) async fn watch(
    hubs: &Hubs,
    requests: Messages<WatchRequest>,
) -> Result<Messages<WatchResponse>, Status> {
    let (hub, wake) = (hubs.get().await?, Arc::new(Notify::new()));
    let id = hub.table().open(Arc::clone(&wake));
    let period = hub.tenant.shared.config.progress_interval;
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let requests = requests.chain(stream::pending()).boxed();
    let stream = Stream {
        hub,
        id,
        wake,
        requests,
        ticks,
        taken: VecDeque::new(),
        shares: Default::default(),
    };
    let next = async |mut stream: Stream| Ok(Some((stream.next().await?, stream)));
    Ok(stream::try_unfold(stream, next).boxed())
}

/// A watch stream. It runs only while its client can accept another response.
struct Stream {
    hub: Arc<Hub>,
    id: StreamId,
    wake: Arc<Notify>,
    requests: Messages<WatchRequest>,
    ticks: Interval,
    /// The responses that it has taken from its queue.
    taken: VecDeque<WatchResponse>,
    /// The memory reserved for unsent events: those that this stream has read itself, and those
    /// from the hub.
    shares: [Share; 2],
}

impl Stream {
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.taken.pop_front() {
                return Ok(response);
            }
            self.shares = Default::default();
            let is_behind = self.hub.table().is_behind(self.id);
            tokio::select! {
                biased;
                Some(request) = self.requests.next() => self.handle(request?).await?,
                _ = self.ticks.tick() => self.hub.table().notify_quiet_watches(self.id),
                () = self.wake.notified() => {}
                () = ready(()), if is_behind => {}
            }
            self.catch_up().await?;
            (self.taken, self.shares[1]) = self.hub.table().take(self.id);
        }
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Status> {
        // The node may have answered a write that the hub has not read yet.
        let (revision, _) = self.hub.tenant.summary(true).await?;
        if let Some(request) = request.create_request {
            let refusal = match self.hub.tenant.check_watch().await {
                Ok(()) => refusal(&request),
                Err(denial) => Some(denial.message().into()),
            };
            match refusal {
                Some(reason) => self.hub.table().refuse(self.id, revision, reason),
                None => self.hub.table().create(self.id, revision, request),
            }
        } else if let Some(request) = request.cancel_request {
            self.hub.table().cancel(self.id, request.watch_id, revision, 0, String::new());
        } else if request.progress_request.is_some() {
            self.hub.table().request_progress(self.id, revision);
        }
        Ok(())
    }

    /// Reads one page for the next watch that is behind.
    async fn catch_up(&mut self) -> Result<(), Status> {
        let Some((watch, Watch { request, from, created, .. })) =
            self.hub.table().next_behind(self.id)
        else {
            return Ok(());
        };
        let (tenant, share) = (&self.hub.tenant, &mut self.shares[0]);
        if !tenant.account.events.try_cover(share, PAGE_BYTES_MAX) {
            // Queued events hold memory of the same account, so send them before waiting for more.
            if self.hub.table().has_queued(self.id) {
                return Ok(());
            }
            *share = tenant.account.events.take(PAGE_BYTES_MAX, WITHIN).await.ok_or(TIMED_OUT)?;
        }
        match hub::read(tenant, &request, from, Reader::Watch { created, share }).await {
            Ok(History::Events { events, through }) => {
                share.shrink_to(events.iter().map(memory).sum());
                self.hub.table().catch_up(self.id, watch, &events, through);
            }
            Ok(History::Compacted { oldest, .. }) => {
                tenant.shared.stats.compacted.fetch_add(1, Relaxed);
                self.hub.table().cancel(self.id, watch, 0, oldest, String::new());
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                self.hub.table().cancel(self.id, watch, 0, 0, status.message().into());
            }
            Err(status) => return Err(status),
        }
        Ok(())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.hub.table().close(self.id);
    }
}

fn refusal(request: &WatchCreate) -> Option<String> {
    let WatchCreate { key, range_end: end, .. } = request;
    if request.start_revision < 0 {
        Some(COMPACTED.text())
    } else if key.len().max(end.len()) > KEY_BYTES_MAX + 1 {
        Some(TOO_LARGE.text())
    } else if !matches!(end[..], [] | [0]) && end <= key {
        Some("mvcc: watcher range is empty".into())
    } else {
        None
    }
}
