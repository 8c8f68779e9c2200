//! The table of all methods that need a principal.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tonic::Status;

use crate::json::Json;
use crate::respond::{Outgoing, Reply};
use crate::tenant::Tenant;
use crate::watch::hub::Hubs;
use crate::wire::{self, Encoding, Input};
use crate::{election, kv, lease, maintenance, range, txn, watch};

/// A request of an authenticated principal.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) hubs: Arc<Hubs>,
    pub(crate) input: Input,
    /// The message, unless the client [sends many](Route::takes_many).
    pub(crate) message: Bytes,
    /// The URL at which the client has reached the gateway, if the method needs it.
    pub(crate) url: Option<String>,
}

impl Call {
    fn request<T: Message + Json>(self) -> Result<(Arc<Hubs>, T), Status> {
        Ok((self.hubs, wire::decode(self.input.encoding, self.message)?))
    }

    fn tenant(&self) -> Arc<Tenant> {
        Arc::clone(&self.hubs.tenant)
    }
}

type Handler = fn(Call) -> BoxFuture<'static, Result<Reply, Status>>;

/// A method, with its paths in gRPC and in JSON.
#[derive(Debug)]
pub(crate) struct Route {
    grpc: &'static str,
    json: &'static [&'static str],
    pub(crate) handler: Handler,
}

impl Route {
    pub(crate) fn find(encoding: Encoding, path: &str) -> Option<&'static Self> {
        ROUTES.iter().find(|route| match encoding {
            Encoding::Grpc => route.grpc == path,
            Encoding::Json => json_method(path).is_some_and(|it| route.json.contains(&it)),
        })
    }

    /// Returns whether the client sends a stream of messages.
    pub(crate) fn takes_many(&self) -> bool {
        matches!(self.method(), "Watch" | "LeaseKeepAlive")
    }

    /// Returns whether the call waits for other clients.
    pub(crate) fn waits(&self) -> bool {
        matches!(self.method(), "Lock" | "Campaign")
    }

    /// Returns whether the call can last for as long as its client likes.
    pub(crate) fn lasts(&self) -> bool {
        self.takes_many() || self.waits() || matches!(self.method(), "RangeStream" | "Observe")
    }

    pub(crate) fn method(&self) -> &'static str {
        self.grpc.rsplit('/').next().unwrap_or_default()
    }
}

/// Returns a path of the JSON gateway without its version.
pub(crate) fn json_method(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// `unary` passes the tenant and the request to a function that returns one message.
macro_rules! route {
    ($grpc:literal, $json:tt, unary $function:path) => {
        route!($grpc, $json, |call| {
            let (hubs, request) = call.request()?;
            Reply::one($function(&hubs.tenant, request).await?)
        })
    };
    ($grpc:literal, $json:tt, |$call:ident| $reply:expr) => {
        Route { grpc: $grpc, json: &$json, handler: |$call| Box::pin(async move { Ok($reply) }) }
    };
}

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    route!("/etcdserverpb.KV/Range", ["kv/range"], |call| {
        let (hubs, request) = call.request()?;
        let (response, share) = range::range(&hubs.tenant, request).await?;
        Reply::One(Outgoing::new(response, share))
    }),
    route!("/etcdserverpb.KV/Put", ["kv/put"], unary kv::put),
    route!("/etcdserverpb.KV/Txn", ["kv/txn"], |call| {
        if call.input.encoding == Encoding::Grpc {
            txn::check_encoded(&call.message)?;
        }
        let (hubs, request) = call.request()?;
        Reply::one(kv::txn(&hubs.tenant, request).await?)
    }),
    route!("/etcdserverpb.KV/DeleteRange", ["kv/deleterange"], unary kv::delete),
    route!("/etcdserverpb.KV/Compact", ["kv/compaction"], unary kv::compact),
    route!("/etcdserverpb.KV/RangeStream", [], |call| {
        Reply::Many(range::stream(call.tenant(), call.request()?.1)?)
    }),
    route!("/etcdserverpb.Watch/Watch", ["watch"], |call| {
        Reply::many(watch::watch(&call.hubs, call.input.many()).await?)
    }),
    route!("/etcdserverpb.Lease/LeaseGrant", ["lease/grant"], unary lease::grant),
    route!("/etcdserverpb.Lease/LeaseKeepAlive", ["lease/keepalive"], |call| {
        Reply::many(lease::keep_alive(call.tenant(), call.input.many()))
    }),
    route!("/etcdserverpb.Lease/LeaseRevoke", ["lease/revoke", "kv/lease/revoke"],
        unary lease::revoke),
    route!("/etcdserverpb.Lease/LeaseTimeToLive", ["lease/timetolive", "kv/lease/timetolive"],
        unary lease::time_to_live),
    route!("/etcdserverpb.Lease/LeaseLeases", ["lease/leases", "kv/lease/leases"],
        unary lease::list),
    route!("/v3lockpb.Lock/Lock", ["lock/lock"], |call| {
        let (hubs, request) = call.request()?;
        Reply::one(election::lock(&hubs, request).await?)
    }),
    route!("/v3lockpb.Lock/Unlock", ["lock/unlock"], unary election::unlock),
    route!("/v3electionpb.Election/Campaign", ["election/campaign"], |call| {
        let (hubs, request) = call.request()?;
        Reply::one(election::campaign(&hubs, request).await?)
    }),
    route!("/v3electionpb.Election/Proclaim", ["election/proclaim"], unary election::proclaim),
    route!("/v3electionpb.Election/Leader", ["election/leader"], unary election::leader),
    route!("/v3electionpb.Election/Resign", ["election/resign"], unary election::resign),
    route!("/v3electionpb.Election/Observe", ["election/observe"], |call| {
        let (hubs, request) = call.request()?;
        Reply::many(election::observe(&hubs, request).await?)
    }),
    route!("/etcdserverpb.Cluster/MemberList", ["cluster/member/list"], |call| {
        let (url, (hubs, request)) = (call.url.clone(), call.request()?);
        Reply::one(maintenance::members(&hubs.tenant, request, url).await?)
    }),
    route!("/etcdserverpb.Maintenance/Status", ["maintenance/status"], unary maintenance::status),
    route!("/etcdserverpb.Maintenance/Alarm", ["maintenance/alarm"], unary maintenance::alarm),
    route!("/etcdserverpb.Maintenance/HashKV", ["maintenance/hashkv"], unary maintenance::hash),
    route!("/etcdserverpb.Maintenance/Defragment", ["maintenance/defragment"],
        unary maintenance::defragment),
    route!("/etcdserverpb.Auth/AuthStatus", ["auth/status"], unary maintenance::auth_status),
];

/// The parts of etcd that are left out: the start of their paths, and quorate's way to do that.
const LEFT_OUT: [([&str; 2], &str); 6] = [
    (["/etcdserverpb.Cluster/", "/v3/cluster/"], "change members with `quorate member`"),
    (["/etcdserverpb.Auth/", "/v3/auth/"], "manage rights with `quorate access`"),
    (["/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot"], "use `quorate backup`"),
    (["/etcdserverpb.Maintenance/Hash", "/v3/maintenance/hash"], "use `quorate verify`"),
    (
        ["/etcdserverpb.Maintenance/MoveLeader", "/v3/maintenance/transfer-leadership"],
        "use `quorate member transfer`",
    ),
    (
        ["/etcdserverpb.Maintenance/Downgrade", "/v3/maintenance/downgrade"],
        "to roll back, see `quorate rehearse` and docs/upgrade.md",
    ),
];

/// Returns the error for a path that has no route.
pub(crate) fn unknown(encoding: Encoding, path: &str) -> Status {
    let left_out = LEFT_OUT.iter().find(|(starts, _)| starts.iter().any(|it| path.starts_with(it)));
    match (left_out, encoding) {
        (Some((_, instead)), _) => {
            Status::unimplemented(format!("quorate lacks this part of the etcd API; {instead}"))
        }
        (None, Encoding::Grpc) => Status::unimplemented("the etcd v3 API has no such method"),
        (None, Encoding::Json) => Status::not_found("the etcd v3 API has no such path"),
    }
}
