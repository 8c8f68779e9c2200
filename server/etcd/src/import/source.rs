//! The etcd cluster that an import reads. Nothing is written to it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use quorate_services::etcd::protocol::KeyValue;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, Streaming};

use super::connection::{Connection, SourceOptions, next};
use super::error::ImportError;
use crate::errors::COMPACTED;
use crate::messages::{
    Empty, Lease, LeaseId, LeaseQuery, Leases, RangeRequest, RangeResponse, WatchCreate,
    WatchRequest, WatchResponse,
};

/// As the first key and as the end, it selects all keys.
const ALL: Bytes = Bytes::from_static(&[0]);

/// The target size of a page. etcd limits a range by keys and not by bytes, so the import adapts
/// the number of keys.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS_MAX: i64 = 8192;

const LEASE_QUERIES_MAX: usize = 64;

/// How long a watch waits for events before it reports none.
const SILENCE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct SourceCluster(Connection);

/// The position of a read of all keys.
pub(super) struct Keys {
    pub(super) pairs: VecDeque<KeyValue>,
    /// The number of all keys.
    pub(super) count: u64,
    next: Option<RangeRequest>,
}

impl SourceCluster {
    pub(super) async fn connect(
        options: SourceOptions,
        within: Duration,
    ) -> Result<Self, ImportError> {
        let mut source = Self(Connection::open(options, within).await?);
        // Try a read now, so that wrong credentials fail before the target key space is closed.
        source.fill(&mut Self::keys(0)).await?;
        Ok(source)
    }

    pub(super) async fn revision(&mut self) -> Result<i64, ImportError> {
        let request = RangeRequest { key: ALL, count_only: true, ..Default::default() };
        let response: RangeResponse = self.0.call("KV/Range", &request).await?;
        Ok(response.header.map_or(0, |header| header.revision.min(i64::MAX - 1)))
    }

    /// Returns the newest revision, and a key as it was at `revision`.
    pub(super) async fn get(
        &mut self,
        key: &Bytes,
        revision: i64,
    ) -> Result<(i64, Option<KeyValue>), ImportError> {
        let request = RangeRequest { key: key.clone(), revision, ..Default::default() };
        let RangeResponse { header, mut kvs, .. } = self.0.call("KV/Range", &request).await?;
        Ok((header.map_or(0, |header| header.revision), kvs.pop().map(KeyValue::from)))
    }

    pub(super) async fn reconnect(&mut self) -> Result<(), ImportError> {
        self.0 = Connection::open((*self.0.options).clone(), self.0.within).await?;
        Ok(())
    }

    pub(super) fn keys(revision: i64) -> Keys {
        let first =
            RangeRequest { key: ALL, range_end: ALL, revision, limit: 16, ..Default::default() };
        Keys { pairs: VecDeque::new(), count: 0, next: Some(first) }
    }

    /// Reads the next page if `keys` has no pairs left. Returns whether it has read one.
    pub(super) async fn fill(&mut self, keys: &mut Keys) -> Result<bool, ImportError> {
        let Some(mut request) = keys.next.take_if(|_| keys.pairs.is_empty()) else {
            return Ok(false);
        };
        let page: RangeResponse = loop {
            match self.0.call("KV/Range", &request).await {
                Err(status) if is_too_large(&status) && request.limit > 1 => {
                    request.limit = (request.limit + 7) / 8
                }
                page => break page?,
            }
        };
        let fitting = request.limit * PAGE_BYTES as i64 / (page.encoded_len() as i64 + 1);
        request.limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * request.limit));
        let after =
            page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        keys.next = after.map(|key| RangeRequest { key: key.into(), ..request });
        keys.count = keys.count.max(page.count.unsigned_abs());
        keys.pairs.extend(page.kvs.into_iter().map(KeyValue::from));
        Ok(true)
    }

    pub(super) async fn lease_ids(&mut self) -> Result<BTreeSet<i64>, ImportError> {
        let Leases { leases, .. } = self.0.call("Lease/LeaseLeases", &Empty {}).await?;
        Ok(leases.into_iter().map(|LeaseId { id }| id).collect())
    }

    /// Returns the id and the granted TTL of each of these leases that still exists.
    pub(super) async fn leases(&self, ids: BTreeSet<i64>) -> Result<Vec<(i64, i64)>, ImportError> {
        let query = |id| {
            let mut connection = self.0.clone();
            async move {
                connection.call("Lease/LeaseTimeToLive", &LeaseQuery { id, keys: false }).await
            }
        };
        let found = stream::iter(ids).map(query).buffered(LEASE_QUERIES_MAX);
        let mut all: Vec<_> =
            found.map_ok(|it: Lease| (it.id, it.granted_ttl)).try_collect().await?;
        all.retain(|(_, ttl)| *ttl > 0);
        Ok(all)
    }

    pub(super) async fn watch(&mut self, start_revision: i64) -> Result<Watch, ImportError> {
        let all = WatchCreate { key: ALL, range_end: ALL, start_revision, ..Default::default() };
        let create_request = Some(WatchCreate { prev_kv: true, fragment: true, ..all });
        let request = WatchRequest { create_request, ..Default::default() };
        let responses = self.0.stream("Watch/Watch", request).await?;
        Ok(Watch {
            responses,
            through: 0,
            heard_at: Instant::now(),
            has_events: false,
            within: self.0.within,
        })
    }
}

fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted) && !COMPACTED.is(status)
}

pub(super) struct Watch {
    responses: Streaming<WatchResponse>,
    /// The last revision whose events have all arrived.
    through: i64,
    heard_at: Instant,
    has_events: bool,
    within: Duration,
}

impl Watch {
    /// Returns the next events, or none after a while. Each has the former lease of its key, or 0.
    pub(super) async fn next(&mut self) -> Result<Vec<(KeyValue, i64)>, ImportError> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        let mut ready = timeout(SILENCE, next(&mut self.responses)).await.ok();
        while let Some(response) = ready {
            let response = response?;
            if response.compact_revision > 0 {
                return Err(ImportError::Compacted);
            } else if response.canceled {
                return Err(ImportError::Source { problem: response.cancel_reason });
            }
            (bytes, self.heard_at) = (bytes + response.encoded_len(), Instant::now());
            for event in response.events {
                let pair = KeyValue::from(event.kv.unwrap_or_default());
                (self.through, self.has_events) =
                    (pair.modified.saturating_sub(response.fragment.into()), true);
                events.push((pair, event.prev_kv.map_or(0, |it| it.lease)));
            }
            ready =
                (bytes < PAGE_BYTES).then(|| next(&mut self.responses).now_or_never()).flatten();
        }
        Ok(events)
    }

    /// Returns whether a watch from `start` has had all events up to `revision`.
    pub(super) fn has_passed(&self, revision: i64, start: i64) -> Result<bool, ImportError> {
        // The revision of a new cluster has no event, and neither has that of a restored one.
        let has_none = revision == start && !self.has_events && self.heard_at.elapsed() >= SILENCE;
        match self.through >= revision || has_none {
            false if self.heard_at.elapsed() > self.within + SILENCE => {
                Err(ImportError::Source { problem: "it sends no events".into() })
            }
            has_passed => Ok(has_passed),
        }
    }
}
