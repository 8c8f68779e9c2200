//! Reads of all organisations, many of them in one call.
//!
//! A batch holds the first page of each of several organisations. A remote client requests it with
//! one query to the server. A program that embeds the node has no server to ask, and collects the
//! same batch with one read per page.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{Consistency, ShardKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::reads::{KvReadError, OrgReadOptions, ReadOptions, Reads};
use super::{Kv, read_query_answer};
use crate::envelope;
use crate::kv::kind::{NAMESPACES_OF_ORGS, SCAN_ORGS};
use crate::kv::page::{NamespacePage, OrgPage, Scan};
use crate::limits::{PAGE_BYTES_MAX, PAGE_KEYS_MAX};

/// Maximum number of organisations in a batch. Their names are listed before the size of their
/// pages is known, so a higher limit would waste work on large organisations.
const ORGS_MAX: usize = 256;

/// The time after which a node ends a batch, because it occupies one of the node's threads.
const NODE_TIME_MAX: Duration = Duration::from_millis(50);

/// Organisations in byte order, each with its first page.
type Batch<P> = Vec<(String, P)>;

impl Kv {
    /// Like [`scan_orgs`](Self::scan_orgs), for the pages of [`namespaces`](Self::namespaces).
    pub(crate) async fn namespaces_of_orgs(
        &self,
        after: Option<&str>,
        within: Duration,
    ) -> Result<Batch<NamespacePage>, KvReadError> {
        request(&**self.reads(), after, within).await
    }
}

pub(super) async fn request<P: FirstPage>(
    reads: &dyn Reads,
    after: Option<&str>,
    within: Duration,
) -> Result<Batch<P>, KvReadError> {
    let collected = collect(reads, after, Consistency::Linearizable, within, within);
    ask_server(reads, envelope::encode_op(P::KIND, &(after,)), within, collected).await
}

/// Sends a query that the server for remote clients answers itself, by combining many reads. The
/// state machine does not know such a query.
///
/// If the query is refused, as in a program that embeds the node, this awaits `collected`, which
/// builds the same answer from single reads.
pub(super) async fn ask_server<T: DeserializeOwned>(
    reads: &dyn Reads,
    query: Bytes,
    within: Duration,
    collected: impl Future<Output = Result<T, KvReadError>>,
) -> Result<T, KvReadError> {
    // Every query needs a namespace, but the server ignores it for these queries.
    let any = ShardKey::new(SYSTEM_ORG, "orgs").expect("both names are valid");
    let answer = reads.query(&any, query, ReadOptions::default().within(within)).await;
    match answer.and_then(|answer| read_query_answer(&answer)) {
        Err(KvReadError::Refused(_)) => collected.await,
        answer => answer,
    }
}

pub(super) async fn answer<P: FirstPage>(
    reads: &dyn Reads,
    body: &[u8],
    within: Duration,
) -> Result<Bytes, KvReadError> {
    let (after,): (Option<&str>,) = envelope::decode_body(body).map_err(KvReadError::Refused)?;
    // The barrier for the names also covers the pages, which come from the same node.
    let batch = collect::<P>(reads, after, Consistency::Local, within, NODE_TIME_MAX).await?;
    let mut answer = Vec::new();
    envelope::begin_answer(&mut answer);
    envelope::write_body(&mut answer, &batch);
    Ok(answer.into())
}

/// Reads pages with the consistency `of_pages` until the batch is full, or `time_max` has passed.
async fn collect<P: FirstPage>(
    reads: &dyn Reads,
    after: Option<&str>,
    of_pages: Consistency,
    within: Duration,
    time_max: Duration,
) -> Result<Batch<P>, KvReadError> {
    let options = OrgReadOptions::default().within(within);
    let orgs = reads.orgs(after, ORGS_MAX, options.clone()).await?;
    let (mut batch, mut bytes, begun) = (Vec::new(), 0, Instant::now());
    for org in orgs {
        let page = P::read(reads, &org, options.clone().consistency(of_pages)).await?;
        bytes += page.bytes();
        let is_last = page.has_next() || bytes >= PAGE_BYTES_MAX || begun.elapsed() >= time_max;
        batch.push((org, page));
        if is_last {
            break;
        }
    }
    Ok(batch)
}

/// A kind of page that a batch can hold.
pub(super) trait FirstPage: Serialize + DeserializeOwned + Send {
    /// The kind of its query.
    const KIND: u16;

    fn read(
        reads: &dyn Reads,
        org: &str,
        options: OrgReadOptions,
    ) -> impl Future<Output = Result<Self, KvReadError>> + Send;

    /// Returns its approximate size in memory.
    fn bytes(&self) -> usize;

    fn has_next(&self) -> bool;
}

impl FirstPage for OrgPage {
    const KIND: u16 = SCAN_ORGS;

    async fn read(
        reads: &dyn Reads,
        org: &str,
        options: OrgReadOptions,
    ) -> Result<Self, KvReadError> {
        reads.scan_org(org, &Scan::all(), options).await
    }

    fn bytes(&self) -> usize {
        let names = self.parts.iter().map(|part| part.shard.as_str().len());
        let entries = self.parts.iter().flat_map(|part| &part.entries);
        names.chain(entries.map(|it| size_of_val(it) + it.key.len() + it.value.len())).sum()
    }

    fn has_next(&self) -> bool {
        self.next.is_some()
    }
}

impl FirstPage for NamespacePage {
    const KIND: u16 = NAMESPACES_OF_ORGS;

    async fn read(
        reads: &dyn Reads,
        org: &str,
        options: OrgReadOptions,
    ) -> Result<Self, KvReadError> {
        reads.namespaces(org, None, PAGE_KEYS_MAX, options).await
    }

    fn bytes(&self) -> usize {
        self.namespaces.iter().map(|it| size_of_val(it) + it.shard.as_str().len()).sum()
    }

    fn has_next(&self) -> bool {
        self.next.is_some()
    }
}
