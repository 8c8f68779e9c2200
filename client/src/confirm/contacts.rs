//! Keeps a link to each listed node, and to each validator.
//!
//! The signed changes say who the validators are. Their addresses come from the configuration, or
//! from any node: a wrong one is harmless, because TLS identifies the other end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_replicator::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::link::Link;
use crate::link_error::LinkError;
use crate::links::{BACKOFF, Links};
use crate::trust::Trust;

/// The group whose validators count. A change of the validators goes to all groups.
pub(super) const GROUP: GroupId = GroupId::new(0);

/// How often the client asks each node for changes of the validators, and the timeout of that.
const LEARN_INTERVAL: Duration = Duration::from_secs(5);

/// What the client knows about its nodes.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    /// The latest link to each node that has reported its validator changes. The link may have
    /// broken since.
    pub(super) linked: BTreeMap<NodeId, Arc<Link>>,
    /// Why the client has no link to each of these nodes.
    pub(super) failures: BTreeMap<NodeId, String>,
}

impl Contacts {
    pub(super) fn reached(&self) -> impl Iterator<Item = NodeId> {
        self.linked.values().filter(|link| !link.is_lost()).map(|link| link.node)
    }

    pub(super) fn has_tried(&self, node: &NodeId) -> bool {
        self.linked.contains_key(node) || self.failures.contains_key(node)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Dialler {
    /// The nodes of the configuration.
    pub(super) listed: Arc<BTreeMap<NodeId, String>>,
    pub(super) links: Arc<Links>,
    pub(super) trust: Arc<Trust>,
    pub(super) contacts: watch::Sender<Contacts>,
}

impl Dialler {
    /// Returns the listed nodes and the newest validators.
    pub(super) fn wanted(&self) -> BTreeSet<NodeId> {
        self.listed.keys().copied().chain(self.trust.validators(GROUP)).collect()
    }

    /// Runs until the links are closed.
    pub(super) async fn run(self) {
        let (mut dialled, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        let mut changes = self.contacts.subscribe();
        loop {
            let new = self.wanted().into_iter().filter(|node| dialled.insert(*node));
            tasks.extend(new.map(|node| self.stay_linked(node)));
            tokio::select! {
                Some(node) = tasks.next() => drop(dialled.remove(&node)),
                _ = changes.changed() => {}
                () = self.links.closed() => return self.contacts.send_modify(|it| it.linked.clear()),
            }
        }
    }

    /// Runs as long as `node` is wanted, and then returns it.
    async fn stay_linked(&self, node: NodeId) -> NodeId {
        let (mut backoff, mut attempts) = (BACKOFF, 0..);
        while self.wanted().contains(&node) {
            let failure = match self.dial(node, attempts.next().unwrap_or_default()).await {
                Ok(link) => self.learn_from(&link, || backoff.reset()).await,
                Err(error) => error.to_string(),
            };
            self.contacts.send_modify(|it| drop(it.failures.insert(node, failure)));
            sleep(backoff.jittered(fastrand::f64())).await;
        }
        self.contacts.send_modify(|it| drop((it.linked.remove(&node), it.failures.remove(&node))));
        node
    }

    /// Dials the addresses of `node` in turn, the listed one first.
    async fn dial(&self, node: NodeId, attempt: usize) -> Result<Arc<Link>, LinkError> {
        let listed = self.listed.get(&node);
        let reported = |link: &Arc<Link>| link.members().remove(&node);
        let others: BTreeSet<_> =
            self.contacts.borrow().linked.values().filter_map(reported).collect();
        let all = Vec::from_iter(
            listed.into_iter().chain(others.iter().filter(|it| Some(*it) != listed)),
        );
        let address = attempt.checked_rem(all.len()).map(|at| all[at]);
        let address = address.ok_or(LinkError::NoAddress { node })?;
        self.links.open_at(node, address).await
    }

    /// Follows the validator changes of a node, and returns why that has failed. Calls `is_stable`
    /// after each interval that the link has lasted.
    async fn learn_from(&self, link: &Arc<Link>, mut is_stable: impl FnMut()) -> String {
        loop {
            if let Err(failure) = self.trust.catch_up(GROUP, link, LEARN_INTERVAL).await {
                // The reason for a close says more than the call that it has ended.
                return if link.is_lost() {
                    link.lost().await.to_string()
                } else {
                    failure.to_string()
                };
            }
            self.contacts.send_modify(|contacts| {
                contacts.failures.remove(&link.node);
                contacts.linked.insert(link.node, Arc::clone(link));
            });
            if timeout(LEARN_INTERVAL, link.lost()).await.is_err() {
                is_stable();
            }
        }
    }
}
