//! Lets each member announce the URL of its gateway, in a key space that only the nodes use.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate::config::EtcdConfig;
use quorate::{HttpTls, NodeId, ShardKey};
use quorate_services::etcd::protocol::URLS_NAMESPACE;
use tonic::{Code, Status};

use crate::messages::{PutRequest, RangeRequest};
use crate::tenant::{Shared, Tenant};
use crate::{kv, range};

/// In a URL, stands for the host at which the other members reach the node.
const HOST: &str = "{host}";

const TASK: &str = "announce its URL, which etcd.client_urls lacks";

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Returns the URL to announce for a gateway that listens on `address`. Behind a proxy, the URL is
/// unknown unless `advertise_url` is set.
pub(crate) fn own_url(config: &EtcdConfig, address: SocketAddr) -> Option<String> {
    match config.tls {
        _ if !config.advertise_url.is_empty() => Some(config.advertise_url.clone()),
        // Announce the node's host, which is in its TLS certificate. The bound address is not.
        HttpTls::On => Some(format!("https://{HOST}:{}", address.port())),
        HttpTls::Off if address.ip().is_unspecified() => {
            Some(format!("http://{HOST}:{}", address.port()))
        }
        HttpTls::Off => Some(format!("http://{address}")),
        _ => None,
    }
}

fn key_space(shared: &Arc<Shared>) -> Option<Tenant> {
    let shard = ShardKey::new(URLS_NAMESPACE.0, URLS_NAMESPACE.1).expect("both names are valid");
    Some(Tenant::new(Arc::clone(shared), shared.node.as_ref()?.kv().clone(), shard, None))
}

async fn read(tenant: &Tenant, serializable: bool) -> Result<BTreeMap<NodeId, String>, Status> {
    let all =
        RangeRequest { key: "n".into(), range_end: "o".into(), serializable, ..Default::default() };
    let text = |bytes: &[u8]| String::from_utf8(bytes.into()).ok();
    let pairs = range::range(tenant, all).await?.0.kvs;
    Ok(pairs
        .iter()
        .filter_map(|it| Some((text(&it.key)?.parse().ok()?, text(&it.value)?)))
        .collect())
}

/// Returns the URLs that the other members have announced.
pub(crate) async fn urls(shared: &Arc<Shared>) -> Result<BTreeMap<NodeId, String>, Status> {
    let Some(tenant) = key_space(shared) else { return Ok(BTreeMap::new()) };
    let mut urls = read(&tenant, true).await?;
    for peer in shared.node.iter().flat_map(|node| node.network_status()).flat_map(|it| it.peers) {
        if let (Some(url), Some((host, _))) =
            (urls.get_mut(&peer.node), peer.address.rsplit_once(':'))
        {
            *url = url.replace(HOST, host);
        }
    }
    urls.retain(|_, url| !url.contains(HOST));
    Ok(urls)
}

/// Stores `url` once the node has another member. Ends with the gateway.
pub(crate) async fn run(shared: Weak<Shared>, url: String) {
    let (mut pace, mut has_warned) = (Pace::default(), false);
    while let Some(tenant) = shared.upgrade().as_ref().and_then(key_space) {
        let status = tenant.kv.session().backend().status();
        let groups = status.groups.iter().filter(|it| it.members.len() + it.learners.len() > 1);
        let situation = Vec::from_iter(groups.map(|it| it.members.clone()));
        if !situation.is_empty() && pace.is_due(situation) {
            match store(&tenant, status.node, &url).await {
                // Under driver `quorum` with access rules, a node may not write. Warn only once.
                Err(it) if it.code() == Code::PermissionDenied => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!("the etcd API cannot {TASK}: {}", it.message());
                    }
                }
                Err(failure) => {
                    pace = Pace::default();
                    tenant.shared.report(TASK, Some(&failure));
                }
                Ok(()) => return tenant.shared.report(TASK, None),
            }
        }
        drop(tenant);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The voters of each group. When they change, the pauses between attempts start over.
type Situation = Vec<Vec<NodeId>>;

/// Spaces out the attempts to announce the URL after a refusal, because each one writes to the log.
///
/// The pauses double, but the attempts never stop, because the access rules may change.
#[derive(Default)]
struct Pace {
    situation: Situation,
    /// The number of calls of `is_due` since the voters last changed.
    calls: u64,
}

impl Pace {
    fn is_due(&mut self, situation: Situation) -> bool {
        let calls = if situation == self.situation { self.calls + 1 } else { 1 };
        *self = Self { situation, calls };
        calls.is_power_of_two()
    }
}

async fn store(tenant: &Tenant, node: NodeId, url: &str) -> Result<(), Status> {
    let is_configured = tenant.shared.config.urls().is_some_and(|it| it.contains_key(&node));
    if !is_configured && read(tenant, false).await?.get(&node).is_none_or(|it| it != url) {
        let (key, value) = (node.to_string().into(), url.to_owned().into());
        kv::put(tenant, PutRequest { key, value, ..Default::default() }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_announcement_is_repeated_ever_less_often_until_the_members_change() {
        let (mut pace, voter) = (Pace::default(), |id| vec![vec![NodeId::new(id)]]);
        let due = Vec::from_iter((1..=20).filter(|_| pace.is_due(voter(1))));
        assert_eq!(due, [1, 2, 4, 8, 16]);
        assert!(pace.is_due(voter(2)));
    }
}
