//! Finds out whether a key space has a leader, for calls that require one.
//!
//! It has *no leader* once no read has been confirmed for three seconds. Unlike the node's belief
//! in a leader, that means the same under every driver.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::Health;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use crate::tenant::Tenant;

const LEADERLESS_AFTER: Duration = Duration::from_secs(3);

/// Enough for the election after a leader was killed.
pub(crate) const FAILOVER_TIME: Duration = Duration::from_millis(250);

/// The pause between two reads.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Leader {
    tenant: Arc<Tenant>,
    /// Whether the leader is lost. It exists while a task probes.
    is_lost: Mutex<Option<watch::Sender<bool>>>,
}

impl Leader {
    pub(crate) fn new(tenant: Arc<Tenant>) -> Arc<Self> {
        Arc::new(Self { tenant, is_lost: Mutex::default() })
    }

    /// Completes when the key space has no leader, and at once if that is known.
    pub(crate) async fn lost(self: Arc<Self>) {
        let start = || {
            let is_lost = watch::Sender::new(false);
            tokio::spawn(Arc::clone(&self).probe(is_lost.clone()));
            is_lost
        };
        let mut is_lost = self.is_lost.lock().get_or_insert_with(start).subscribe();
        let _ = is_lost.wait_for(|is_lost| *is_lost).await;
    }

    /// Returns whether a new call should fail before it begins. Later it may have written.
    ///
    /// A node that is not ready must first confirm a read. If it knows no leader either, it waits
    /// only as long as a failover takes.
    pub(crate) async fn is_missing(&self) -> bool {
        let Tenant { shared, kv, shard, .. } = &*self.tenant;
        let node = shared.node.as_ref().map_or_else(|| kv.session().backend(), |it| it.backend());
        if !matches!(node.health(), Health::Waiting { .. }) {
            return false;
        }
        let leader = node.group_status(node.group(shard)).and_then(|group| group.leader);
        !self.reads(if leader.is_some() { LEADERLESS_AFTER } else { FAILOVER_TIME }).await
    }

    async fn reads(&self, within: Duration) -> bool {
        let read = timeout(within, self.tenant.summary(false)).await;
        read.is_ok_and(|it| !it.is_err_and(|status| status.code() == Code::Unavailable))
    }

    /// Reads for as long as a call needs a leader, or there is none.
    async fn probe(self: Arc<Self>, is_lost: watch::Sender<bool>) {
        let mut failing_since = None;
        loop {
            let began = failing_since.take().unwrap_or_else(Instant::now);
            if !self.reads(LEADERLESS_AFTER).await {
                failing_since = Some(began);
            }
            let now = failing_since.is_some_and(|since| since.elapsed() >= LEADERLESS_AFTER);
            is_lost.send_if_modified(|before| std::mem::replace(before, now) != now);
            sleep(PROBE_INTERVAL).await;
            if self.is_lost.lock().take_if(|it| failing_since.is_none() && it.is_closed()).is_some()
            {
                return;
            }
        }
    }
}
