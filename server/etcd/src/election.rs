//! The services Lock and Election, on the keys that etcd's client libraries use for them.
//!
//! Each contender has a *claim*: the key `NAME/LEASE`. The claim that was created first wins.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use crate::errors::{COMPACTED, DENIED};
use crate::messages::{
    Campaign, Compare, DeleteRequest, Elected, Event, HeaderOnly, KeyValue, LeaderKey,
    LeaderRequest, LeaderResponse, LeaseGrant, Locked, Proclaim, PutRequest, RangeRequest,
    RequestOp, TxnRequest, Unlock, WatchCreate, WatchRequest,
};
use crate::tenant::Tenant;
use crate::watch::hub::Hubs;
use crate::wire::Messages;
use crate::{kv, lease, range, watch};

/// The TTL of the lease that a request without one gets, in seconds, as in etcd.
const DEFAULT_TTL: i64 = 60;

// Values of the enumerations in `messages`.
const SORT_BY_CREATE: i32 = 2;
const DESCEND: i32 = 2;
const COMPARE_CREATE: i32 = 1;
const COMPARE_MOD: i32 = 2;
const NO_PUT: i32 = 0;

/// Returns the read of the first claim under `name`.
fn first_claim(name: &[u8]) -> RangeRequest {
    let [key, range_end] = [b"/", b"0"].map(|last| [name, last].concat().into());
    RangeRequest { key, range_end, limit: 1, sort_target: SORT_BY_CREATE, ..Default::default() }
}

/// A claim that has not won yet. Dropping it may withdraw the claim.
struct Waiting {
    tenant: Arc<Tenant>,
    claim: KeyValue,
    /// Whether dropping withdraws the claim. Only the request that created the claim does so,
    /// because any other may be a delayed duplicate of a request that has won.
    withdraws: bool,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if !self.withdraws {
            return;
        }
        let KeyValue { key, mod_revision, .. } = std::mem::take(&mut self.claim);
        // A retry of the request writes the claim again, and may have won since.
        let compare = Compare { key, target: COMPARE_MOD, mod_revision, ..Compare::default() };
        let (tenant, withdrawal) = (Arc::clone(&self.tenant), delete_if(compare));
        tokio::spawn(async move {
            if let Err(status) = kv::txn(&tenant, withdrawal).await {
                tenant.shared.stats.count_failure(status.code());
                let reason = status.message();
                tracing::warn!("a cancelled etcd lock stays until its lease ends: {reason}");
            }
        });
    }
}

fn delete_if(compare: Compare) -> TxnRequest {
    let delete = DeleteRequest { key: compare.key.clone(), ..DeleteRequest::default() };
    let delete = RequestOp { request_delete_range: Some(delete), ..RequestOp::default() };
    TxnRequest { compare: vec![compare], success: vec![delete], failure: Vec::new() }
}

async fn claim(tenant: Arc<Tenant>, request: Campaign) -> Result<Waiting, Status> {
    let Campaign { name, mut lease, value } = request;
    if lease == 0 {
        lease = lease::grant(&tenant, LeaseGrant { ttl: DEFAULT_TTL, id: 0 }).await?.id;
    }
    let key = Bytes::from([&name, format!("/{lease:x}").as_bytes()].concat());
    let put = PutRequest { key: key.clone(), value, lease, prev_kv: true, ..Default::default() };
    let put = kv::put(&tenant, put).await?;
    let mod_revision = put.header.map_or(0, |header| header.revision);
    let create_revision = put.prev_kv.map_or(mod_revision, |before| before.create_revision);
    let claim = KeyValue { key, create_revision, mod_revision, lease, ..KeyValue::default() };
    Ok(Waiting { tenant, claim, withdraws: create_revision == mod_revision })
}

pub(crate) async fn campaign(hubs: &Hubs, request: Campaign) -> Result<Elected, Status> {
    let (tenant, name) = (&hubs.tenant, request.name.clone());
    // In a task of its own, so that a claim is withdrawn even if the caller leaves during the put.
    let claimed = tokio::spawn(claim(Arc::clone(tenant), request)).await;
    let mut waiting = claimed.map_err(|error| Status::internal(error.to_string()))??;
    let KeyValue { key, create_revision: rev, lease, .. } = waiting.claim.clone();
    loop {
        // The own claim, and the one before it.
        let last_two = RangeRequest {
            limit: 2,
            sort_order: DESCEND,
            max_create_revision: rev,
            keys_only: true,
            ..first_claim(&name)
        };
        let (found, _) = range::range(tenant, last_two).await?;
        match &found.kvs[..] {
            [own] if own.key == key && own.create_revision == rev => {
                waiting.withdraws = false;
                let leader = Some(LeaderKey { name, key, rev, lease });
                return Ok(Elected { header: found.header, leader });
            }
            [own, before] if own.key == key && own.create_revision == rev => {
                let start_revision = found.header.map_or(0, |header| header.revision) + 1;
                let (key, filters) = (before.key.clone(), vec![NO_PUT]);
                let deletion = WatchCreate { key, start_revision, filters, ..Default::default() };
                match events(hubs, deletion).await?.next().await {
                    Some(Err(status)) if !COMPACTED.is(&status) => return Err(status),
                    _ => {}
                }
            }
            _ => return Err(Status::unknown("mutex: session is expired")),
        }
    }
}

/// Returns the events of one watch.
async fn events(hubs: &Hubs, watch: WatchCreate) -> Result<Messages<Vec<Event>>, Status> {
    let request = WatchRequest { create_request: Some(watch), ..WatchRequest::default() };
    let responses = watch::watch(hubs, stream::iter([Ok(request)]).boxed()).await?;
    let events = responses.try_filter_map(async |response| match response.canceled {
        true if response.compact_revision > 0 => Err(COMPACTED.into()),
        true if DENIED.text() == response.cancel_reason => Err(DENIED.into()),
        true => Err(Status::unknown(response.cancel_reason)),
        false => Ok(Some(response.events).filter(|events| !events.is_empty())),
    });
    Ok(events.boxed())
}

pub(crate) async fn lock(hubs: &Hubs, request: Campaign) -> Result<Locked, Status> {
    let Elected { header, leader } = campaign(hubs, request).await?;
    Ok(Locked { header, key: leader.unwrap_or_default().key })
}

pub(crate) async fn unlock(tenant: &Tenant, request: Unlock) -> Result<HeaderOnly, Status> {
    let delete = DeleteRequest { key: request.key, ..DeleteRequest::default() };
    Ok(HeaderOnly { header: kv::delete(tenant, delete).await?.header })
}

/// Returns the condition that the claim of a request still exists, and its lease.
fn is_claimed(request: &Proclaim) -> Result<(Compare, i64), Status> {
    let missing = || Status::unknown(r#""leader" field must be provided"#);
    let LeaderKey { key, rev, lease, .. } = request.leader.clone().ok_or_else(missing)?;
    // Revision 0 would hold for a claim that does not exist.
    let create_revision = rev.max(1);
    Ok((Compare { key, target: COMPARE_CREATE, create_revision, ..Compare::default() }, lease))
}

pub(crate) async fn proclaim(tenant: &Tenant, request: Proclaim) -> Result<HeaderOnly, Status> {
    let (compare, lease) = is_claimed(&request)?;
    let put =
        PutRequest { key: compare.key.clone(), value: request.value, lease, ..Default::default() };
    let success = vec![RequestOp { request_put: Some(put), ..RequestOp::default() }];
    let done =
        kv::txn(tenant, TxnRequest { compare: vec![compare], success, failure: vec![] }).await?;
    if !done.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    Ok(HeaderOnly { header: done.header })
}

pub(crate) async fn resign(tenant: &Tenant, request: Proclaim) -> Result<HeaderOnly, Status> {
    Ok(HeaderOnly { header: kv::txn(tenant, delete_if(is_claimed(&request)?.0)).await?.header })
}

/// Returns the leader at `revision`, or now if that is 0. `kv` is `None` if there is none.
async fn leader_at(tenant: &Tenant, name: &[u8], revision: i64) -> Result<LeaderResponse, Status> {
    let (mut found, _) =
        range::range(tenant, RangeRequest { revision, ..first_claim(name) }).await?;
    let header = if revision == 0 { found.header } else { tenant.header(revision) };
    Ok(LeaderResponse { header, kv: found.kvs.pop() })
}

pub(crate) async fn leader(
    tenant: &Tenant,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    let found = leader_at(tenant, &request.name, 0).await?;
    if found.kv.is_some() { Ok(found) } else { Err(Status::unknown("election: no leader")) }
}

/// Returns the leader, and then each later one and each proclaimed value.
pub(crate) async fn observe(
    hubs: &Hubs,
    LeaderRequest { name }: LeaderRequest,
) -> Result<Messages<LeaderResponse>, Status> {
    let (tenant, RangeRequest { key, range_end, .. }) =
        (Arc::clone(&hubs.tenant), first_claim(&name));
    let first = leader_at(&tenant, &name, 0).await?;
    let start_revision = first.header.as_ref().map_or(0, |header| header.revision) + 1;
    let claims = WatchCreate { key, range_end, start_revision, ..WatchCreate::default() };
    let revisions = events(hubs, claims).await?.map_ok(|events| {
        let revisions = events.into_iter().filter_map(|event| Some(event.kv?.mod_revision));
        stream::iter(BTreeSet::from_iter(revisions).into_iter().map(Ok::<_, Status>))
    });
    let later = revisions.try_flatten().and_then(move |revision| {
        let (tenant, name) = (Arc::clone(&tenant), name.clone());
        async move { leader_at(&tenant, &name, revision).await }
    });
    let mut last = None;
    let is_news = move |found: &LeaderResponse| {
        let before = std::mem::replace(&mut last, found.kv.clone());
        std::future::ready(last.is_some() && last != before)
    };
    Ok(stream::iter([Ok(first)]).chain(later).try_filter(is_news).boxed())
}
