//! Reads a range in pages at one revision, so that no read delays writes for long.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use quorate_client::account::Share;
use quorate_services::etcd::protocol::{self, KeyRange, KeyValue, Page, Range, SortBy};
use tonic::Status;

use crate::errors::{EMPTY_KEY, INVALID_SORT, TOO_MANY_REQUESTS};
use crate::messages::{Header, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::respond::Outgoing;
use crate::tenant::{PAGE_BYTES_MAX, Tenant, WITHIN};
use crate::wire::Messages;

pub(crate) fn translate(request: &RangeRequest) -> Result<Range<'_>, Status> {
    const ORDERS: [SortBy; 5] =
        [SortBy::Key, SortBy::Version, SortBy::Created, SortBy::Modified, SortBy::Value];
    if request.key.is_empty() {
        return Err(EMPTY_KEY.into());
    }
    let sort_by = usize::try_from(request.sort_target).ok().and_then(|target| ORDERS.get(target));
    let or_any = |greatest| if greatest == 0 { i64::MAX } else { greatest };
    Ok(Range {
        keys: KeyRange { key: &request.key, end: &request.range_end },
        revision: Some(request.revision).filter(|revision| *revision > 0),
        created: (request.min_create_revision, or_any(request.max_create_revision)),
        modified: (request.min_mod_revision, or_any(request.max_mod_revision)),
        sort_by: *sort_by.filter(|_| (0..=2).contains(&request.sort_order)).ok_or(INVALID_SORT)?,
        is_descending: request.sort_order == 2,
        limit: match request.limit {
            _ if request.count_only => 0,
            limit @ 1.. => limit as u64,
            _ => u64::MAX,
        },
        with_values: !request.keys_only,
    })
}

/// Returns the response to a range with this `limit`.
pub(crate) fn response(header: Option<Header>, page: Page, limit: u64) -> RangeResponse {
    let kvs = page.pairs.into_iter().map(Into::into).collect();
    RangeResponse { header, kvs, more: limit > 0 && page.matched > limit, count: page.count as i64 }
}

/// The position of a read between its pages.
#[derive(Debug)]
pub(super) struct Pager {
    request: RangeRequest,
    /// The revision of the key space at the first page.
    revision: Option<i64>,
    /// The counts so far, and the next key.
    total: Page,
}

impl Pager {
    pub(super) fn new(request: RangeRequest) -> Self {
        let total = Page { next: Some(request.key.clone()), ..Page::default() };
        Self { request, revision: None, total }
    }

    /// Returns the pairs of the next page, or `None` after the last.
    pub(super) async fn next(&mut self, tenant: &Tenant) -> Result<Option<Vec<KeyValue>>, Status> {
        let Some(key) = &self.total.next else { return Ok(None) };
        if self.revision.is_some() {
            // Let other tasks run between pages, because a serializable read never yields.
            tokio::task::yield_now().await;
        }
        let mut range = of_pages(translate(&self.request)?);
        (range.keys.key, range.revision) = (key, range.revision.or(self.revision));
        if range.is_in_key_order() {
            range.limit = range.limit.saturating_sub(self.total.matched);
        }
        let (revision, page): (_, Page) =
            tenant.ask(protocol::PAGE, &range, self.request.serializable).await?;
        self.revision.get_or_insert(revision);
        self.total.count += page.count;
        self.total.matched += page.matched;
        self.total.next = page.next;
        Ok(Some(page.pairs))
    }

    fn response(&self, tenant: &Tenant, pairs: Vec<KeyValue>) -> Result<RangeResponse, Status> {
        let (header, limit) =
            (tenant.header(self.revision.unwrap_or_default()), translate(&self.request)?.limit);
        Ok(response(header, Page { pairs, ..self.total.clone() }, limit))
    }
}

/// A sort by value needs the values until the last page has arrived.
fn of_pages(range: Range<'_>) -> Range<'_> {
    Range { with_values: range.with_values || range.sort_by == SortBy::Value, ..range }
}

/// Reads all pages. Returns `None` if they exceed the principal's memory budget.
pub(super) async fn gather(
    tenant: &Tenant,
    request: &RangeRequest,
    share: &mut Share,
) -> Result<Option<RangeResponse>, Status> {
    let size = |pairs: &[KeyValue]| {
        size_of_val(pairs) + pairs.iter().map(|it| it.key.len() + it.value.len()).sum::<usize>()
    };
    let (range, mut pager) = (translate(request)?, Pager::new(request.clone()));
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while let Some(page) = pager.next(tenant).await? {
        bytes += size(&page);
        pairs.extend(page);
        if pairs.len() as u64 / 2 > range.limit {
            of_pages(range).arrange(&mut pairs);
            bytes = size(&pairs);
        }
        if !tenant.try_cover(share, bytes) {
            return Ok(None);
        }
    }
    range.arrange(&mut pairs);
    pager.response(tenant, pairs).map(Some)
}

/// Sends each page on. Only the last response has a header and the counts.
pub(crate) fn stream(
    tenant: Arc<Tenant>,
    request: RangeRequest,
) -> Result<Messages<Outgoing>, Status> {
    let (range, plain) = (translate(&request)?, Range::new(KeyRange::ALL));
    if !range.is_in_key_order() {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    } else if (range.created, range.modified) != (plain.created, plain.modified) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let next = async |(tenant, mut pager): (Arc<Tenant>, Pager)| {
        let bytes = if pager.total.next.is_some() { PAGE_BYTES_MAX } else { 0 };
        let share = tenant.account.responses.take(bytes, WITHIN).await.ok_or(TOO_MANY_REQUESTS)?;
        while let Some(pairs) = pager.next(&tenant).await? {
            let response = match &pager.total.next {
                None => pager.response(&tenant, pairs)?,
                Some(_) if pairs.is_empty() => continue,
                Some(_) => response(None, Page { pairs, ..Page::default() }, 0),
            };
            let response = RangeStreamResponse { range_response: Some(response) };
            return Ok(Some((Outgoing::new(response, share), (tenant, pager))));
        }
        Ok(None)
    };
    Ok(stream::try_unfold((tenant, Pager::new(request)), next).boxed())
}
