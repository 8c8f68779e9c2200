//! The service Lease.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_services::etcd::limits::RENEWALS_MAX;
use quorate_services::etcd::protocol;
use tonic::Status;

use crate::errors;
use crate::messages::{Empty, HeaderOnly, Lease, LeaseGrant, LeaseId, LeaseQuery, Leases};
use crate::tenant::{Tenant, options};
use crate::wire::Messages;

/// The most operations in flight for one stream of keep-alives.
const OPERATIONS_MAX: usize = 16;

pub(crate) async fn grant(tenant: &Tenant, request: LeaseGrant) -> Result<Lease, Status> {
    let id = match request.id {
        // Random, so that no later lease gets the id of one that has ended, or that a restore lost.
        0 => (getrandom::u64().map_err(|it| Status::internal(it.to_string()))? >> 1).max(1) as i64,
        id => id,
    };
    let (revision, ttl) = tenant.call(protocol::GRANT, &(id, request.ttl)).await?;
    Ok(Lease { header: tenant.header(revision), id, ttl, ..Lease::default() })
}

pub(crate) async fn revoke(tenant: &Tenant, request: LeaseId) -> Result<HeaderOnly, Status> {
    let (revision, ()) = tenant.call(protocol::REVOKE, &request.id).await?;
    Ok(HeaderOnly { header: tenant.header(revision) })
}

/// Renews the leases of all requests that have arrived with one operation.
pub(crate) fn keep_alive(tenant: Arc<Tenant>, requests: Messages<LeaseId>) -> Messages<Lease> {
    let renew = move |requests: Vec<Result<LeaseId, Status>>| {
        let tenant = Arc::clone(&tenant);
        async move {
            let ids: Vec<_> =
                requests.into_iter().map(|it| Ok(it?.id)).collect::<Result<_, Status>>()?;
            let (revision, ttls): (_, Vec<_>) = tenant.call(protocol::KEEP_ALIVE, &ids).await?;
            let lease = move |(id, ttl)| Lease {
                header: tenant.header(revision),
                id,
                ttl,
                ..Lease::default()
            };
            Ok::<_, Status>(stream::iter(ids.into_iter().zip(ttls).map(lease).map(Ok)))
        }
    };
    requests.ready_chunks(RENEWALS_MAX).map(renew).buffered(OPERATIONS_MAX).try_flatten().boxed()
}

pub(crate) async fn time_to_live(tenant: &Tenant, request: LeaseQuery) -> Result<Lease, Status> {
    let LeaseQuery { id, keys } = request;
    let (revision, lease): (_, Option<protocol::Lease>) =
        tenant.ask(protocol::LEASE, &(id, keys), false).await?;
    let unknown = Lease { header: tenant.header(revision), id, ttl: -1, ..Lease::default() };
    let Some(lease) = lease else { return Ok(unknown) };
    let now = tenant.kv.log_time(&tenant.shard, options(true)).await.map_err(errors::of_read)?;
    let ttl = (lease.expires.as_ms().saturating_sub(now.as_ms()) / 1000) as i64;
    Ok(Lease { ttl: ttl.min(lease.ttl), granted_ttl: lease.ttl, keys: lease.keys, ..unknown })
}

pub(crate) async fn list(tenant: &Tenant, _: Empty) -> Result<Leases, Status> {
    let (revision, ids): (_, Vec<_>) = tenant.ask(protocol::LEASES, &(), false).await?;
    let leases = ids.into_iter().map(|id| LeaseId { id }).collect();
    Ok(Leases { header: tenant.header(revision), leases })
}
