//! The services Maintenance and Cluster, as far as clients need them to find and check a server.

use bytes::Bytes;
use quorate::status::GroupStatus;
use quorate::{Consistency, Health, NodeId};
use quorate_services::etcd::protocol::{self, KeyRange, Range};
use tonic::Status;

use crate::messages::{
    AlarmRequest, AuthStatus, Empty, HashRequest, HashResponse, HeaderOnly, Member, MemberList,
    MemberListRequest, StatusResponse,
};
use crate::tenant::{Tenant, WITHIN};
use crate::{announce, errors};

/// The release of etcd whose behaviour the gateway has. Clients select features by it, and some
/// parse it as three numbers.
pub(crate) const VERSION: &str = "3.7.0";

/// Returns the status of the node and of the key space's group, as the principal may see them.
async fn group(tenant: &Tenant) -> Result<(quorate::Status, GroupStatus), Status> {
    let backend = tenant.kv.session().backend();
    // The namespace may have moved away from its home group.
    let position = backend.read_barrier(&tenant.shard, Consistency::Local, WITHIN).await;
    let (id, status) = (position.map_err(|it| errors::of_read(it.into()))?.group, backend.status());
    let group = status.groups.iter().find(|it| it.group == id).or_else(|| status.groups.first());
    let group = group.cloned().ok_or(errors::NO_LEADER)?;
    Ok((status, group))
}

pub(crate) async fn status(tenant: &Tenant, _: Empty) -> Result<StatusResponse, Status> {
    let (revision, summary) = tenant.summary(true).await?;
    let (status, group) = group(tenant).await?;
    let limits = tenant.shared.node.iter().flat_map(|node| node.shards().state_limits());
    let of_group = limits.filter(|limit| limit.group == group.group).map(|limit| limit.bytes_max);
    let policy = tenant.shared.node.as_ref().map(|node| node.shards().policy(&tenant.shard));
    let quota = of_group.chain(policy.and_then(|it| it.quota_of(&tenant.shard))).min();
    let problem = match status.health {
        Health::Ready => None,
        Health::Waiting { .. } => Some(errors::NO_LEADER),
        Health::StorageFull => Some(errors::NO_SPACE),
        _ => Some(errors::STOPPED),
    };
    Ok(StatusResponse {
        header: tenant.header(revision),
        version: VERSION.into(),
        db_size: summary.bytes as i64,
        leader: group.leader.map_or(0, NodeId::number),
        raft_index: group.committed,
        raft_term: 1,
        raft_applied_index: group.applied,
        errors: problem.into_iter().map(errors::EtcdError::text).collect(),
        db_size_in_use: summary.bytes as i64,
        is_learner: group.learners.contains(&status.node),
        storage_version: VERSION.into(),
        db_size_quota: quota.map_or(0, |bytes| bytes.try_into().unwrap_or(i64::MAX)),
        downgrade_info: Some(Empty {}),
    })
}

/// `own_url` is the one at which the client has reached this gateway.
pub(crate) async fn members(
    tenant: &Tenant,
    request: MemberListRequest,
    own_url: Option<String>,
) -> Result<MemberList, Status> {
    tenant.summary(!request.linearizable).await?;
    let (_, group) = group(tenant).await?;
    let header = tenant.header(0);
    let own = header.as_ref().map_or(0, |header| header.member_id);
    let (config, mut urls) = (&tenant.shared.config, announce::urls(&tenant.shared).await?);
    let own_url = Some(config.advertise_url.clone()).filter(|it| !it.is_empty()).or(own_url);
    urls.extend(own_url.map(|url| (NodeId::new(own), url)));
    urls.extend(config.urls().unwrap_or_default());
    let member = |node: &NodeId| Member {
        id: node.number(),
        name: node.to_string(),
        client_urls: urls.get(node).into_iter().cloned().collect(),
        is_learner: group.learners.contains(node),
    };
    Ok(MemberList {
        header,
        members: group.members.iter().chain(&group.learners).map(member).collect(),
    })
}

/// No alarm is ever raised: a full key space accepts writes again as soon as it has free space.
pub(crate) async fn alarm(tenant: &Tenant, request: AlarmRequest) -> Result<HeaderOnly, Status> {
    const ACTIVATE: i32 = 1;
    if request.action == ACTIVATE {
        return Err(Status::unimplemented("quorate has no alarms; see `quorate status`"));
    }
    defragment(tenant, Empty {}).await
}

/// Does nothing: compaction has already freed the space.
pub(crate) async fn defragment(tenant: &Tenant, _: Empty) -> Result<HeaderOnly, Status> {
    Ok(HeaderOnly { header: tenant.header(tenant.summary(true).await?.0) })
}

/// Answers etcd's `HashKV`: returns a CRC-32 of this node's keys at a revision. The result is
/// comparable only among quorate's nodes.
///
/// `tenant` gives access to the key space with the rights of the calling client.
pub(crate) async fn hash(tenant: &Tenant, request: HashRequest) -> Result<HashResponse, Status> {
    // Read the local state, without a quorum, because the caller compares nodes.
    let is_serializable = true;
    // The revision to hash. A request for 0 means the current one, which the first page reports.
    let mut at = Some(request.revision).filter(|revision| *revision > 0);
    // `next` is the first key of the next page, and `revision` the current one at the first page.
    let (mut hash, mut next, mut revision) = (0, Some(Bytes::from_static(KeyRange::ALL.key)), None);
    while let Some(key) = &next {
        let rest = Range { revision: at, ..Range::new(KeyRange { key, ..KeyRange::ALL }) };
        let (now, page) = tenant.ask(protocol::HASH, &(rest, hash), is_serializable).await?;
        revision.get_or_insert(now);
        // Read all further pages at the same revision.
        at = at.or(revision);
        (hash, next) = page;
        // Let other tasks run between pages, because a serializable read never yields.
        tokio::task::yield_now().await;
    }
    Ok(HashResponse {
        header: tenant.header(revision.unwrap_or_default()),
        hash,
        compact_revision: tenant.summary(is_serializable).await?.1.compacted,
        hash_revision: at.unwrap_or_default(),
    })
}

pub(crate) async fn auth_status(tenant: &Tenant, _: Empty) -> Result<AuthStatus, Status> {
    let enabled = tenant.shared.config.anonymous_principal.is_empty();
    Ok(AuthStatus { header: tenant.header(0), enabled })
}
