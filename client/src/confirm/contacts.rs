//! Keeps a link (a connection) to each configured node, and to each validator (a signing voter).
//!
//! The client learns who the validators are from the signed validator changes. It takes their
//! addresses from its configuration, or from any node. A wrong address is harmless, because TLS
//! identifies the other end.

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

/// The group from which the client learns the validators. One group is enough, because a validator
/// change goes to all groups.
pub(super) const GROUP: GroupId = GroupId::new(0);

/// How often the client asks each node for validator changes, and how long it waits for the answer.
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
    /// Returns the nodes whose link is still up.
    pub(super) fn reached(&self) -> impl Iterator<Item = NodeId> {
        self.linked.values().filter(|link| !link.is_lost()).map(|link| link.node)
    }

    /// Returns whether an attempt to reach `node` has ended, with or without success.
    pub(super) fn has_tried(&self, node: &NodeId) -> bool {
        self.linked.contains_key(node) || self.failures.contains_key(node)
    }
}

/// Dials the configured nodes and the validators, and publishes the results in `contacts`.
#[derive(Clone, Debug)]
pub(super) struct Dialler {
    /// The nodes in the client's configuration, with their addresses.
    pub(super) listed: Arc<BTreeMap<NodeId, String>>,
    /// Opens the links, and reports when the client closes.
    pub(super) links: Arc<Links>,
    /// Verifies validator changes, and so knows the current validators.
    pub(super) trust: Arc<Trust>,
    pub(super) contacts: watch::Sender<Contacts>,
}

impl Dialler {
    /// Returns the nodes to stay connected to: the configured nodes and the latest known
    /// validators.
    pub(super) fn wanted(&self) -> BTreeSet<NodeId> {
        self.listed.keys().copied().chain(self.trust.validators(GROUP)).collect()
    }

    /// Keeps a link to each wanted node, including validators that are added later, until the
    /// client closes.
    pub(super) async fn run(self) {
        let (mut dialled, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        let mut changes = self.contacts.subscribe();
        loop {
            // Start a task for each wanted node that has none. `dialled` lists the nodes with one.
            let new = self.wanted().into_iter().filter(|node| dialled.insert(*node));
            tasks.extend(new.map(|node| self.stay_linked(node)));
            tokio::select! {
                Some(node) = tasks.next() => drop(dialled.remove(&node)),
                // A node has reported its validator changes, so more nodes may be wanted.
                _ = changes.changed() => {}
                () = self.links.closed() => return self.contacts.send_modify(|it| it.linked.clear()),
            }
        }
    }

    /// Connects and reconnects to `node` as long as it is in `wanted`. Returns `node`, so that the
    /// caller knows which task has ended.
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

    /// Dials one address of `node`. Successive attempts cycle through the configured address and
    /// then those that other nodes report.
    async fn dial(&self, node: NodeId, attempt: usize) -> Result<Arc<Link>, LinkError> {
        let listed = self.listed.get(&node);
        let reported = |link: &Arc<Link>| link.members().remove(&node);
        let others: BTreeSet<_> =
            self.contacts.borrow().linked.values().filter_map(reported).collect();
        let all = Vec::from_iter(
            listed.into_iter().chain(others.iter().filter(|it| Some(*it) != listed)),
        );
        // `checked_rem` returns `None` if no address is known.
        let address = attempt.checked_rem(all.len()).map(|at| all[at]);
        let address = address.ok_or(LinkError::NoAddress { node })?;
        self.links.open_at(node, address).await
    }

    /// Polls a node for validator changes until a poll fails, and returns the reason.
    ///
    /// Calls `on_stable` each time the link has survived a polling interval, so that the caller can
    /// reset its backoff.
    async fn learn_from(&self, link: &Arc<Link>, mut on_stable: impl FnMut()) -> String {
        loop {
            if let Err(failure) = self.trust.catch_up(GROUP, link, LEARN_INTERVAL).await {
                // If the link was lost, report why. That says more than the error of the
                // interrupted call.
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
            // Wait for the next poll. A timeout means that the link is still up.
            if timeout(LEARN_INTERVAL, link.lost()).await.is_err() {
                on_stable();
            }
        }
    }
}
