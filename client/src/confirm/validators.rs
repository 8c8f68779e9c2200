//! Sends calls to the validators, and weighs their answers by voting power.
//!
//! Validators are the voters of a cluster that tolerates malicious nodes. An answer is *confirmed*
//! once the validators that gave it have so much power that one of them must be honest. A *link* is
//! the connection to one node, and `trust` verifies who the validators are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{NodeId, Status};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::contacts::{Contacts, Dialler, GROUP};
use crate::call::Unanswered;
use crate::link::Link;
use crate::links::{Links, NoLink};
use crate::protocol::Request;
use crate::trust::Trust;

/// The delay before a node is asked again after an error of its own.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Validators {
    pub(super) trust: Arc<Trust>,
    dialler: Dialler,
    _task: JoinSet<()>,
}

impl Validators {
    /// Keeps a link to each node of `links` and to each validator, until `links` are closed or this
    /// value is dropped.
    pub(crate) fn start(links: &Arc<Links>, trust: &Arc<Trust>) -> Arc<Self> {
        let dialler = Dialler {
            listed: Arc::new(links.addresses()),
            links: Arc::clone(links),
            trust: Arc::clone(trust),
            contacts: watch::Sender::default(),
        };
        // Dropping a `JoinSet` aborts its task.
        let task = JoinSet::from_iter([dialler.clone().run()]);
        Arc::new(Self { trust: Arc::clone(trust), dialler, _task: task })
    }

    /// Returns the nodes to which every call is sent: the configured nodes and the validators.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        self.dialler.wanted()
    }

    /// Runs `work`, or cancels it and returns `None` when the client is closed.
    pub(super) async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.dialler.links.closed() => None,
        }
    }

    /// Waits until the client knows the validators, and reaches enough of them to confirm an
    /// answer. Fails if the client closes, or at `deadline`.
    pub(super) async fn ready(&self, deadline: Instant) -> Result<(), NoLink> {
        let is_ready = |it: &Contacts| self.is_informed(it) && self.include_honest(it.reached());
        let is_ready = self.until(is_ready, deadline).await;
        if self.dialler.links.is_closed() {
            return Err(NoLink::Closed);
        } else if is_ready {
            return Ok(());
        }
        let contacts = self.dialler.contacts.borrow();
        let reached = names(contacts.reached());
        let causes: String = contacts.failures.values().flat_map(|it| ["; ", it]).collect();
        Err(NoLink::Unreachable(format!(
            "too few validators to confirm an answer; the client reaches {reached}{causes}"
        )))
    }

    /// Returns whether the client has asked enough nodes to rely on its list of validators.
    ///
    /// A malicious node could hide validator changes, so at least a third of the configured nodes
    /// must have reported theirs. Fewer are enough once the client has tried every configured node,
    /// because some of them may not have joined the cluster yet.
    fn is_informed(&self, contacts: &Contacts) -> bool {
        let listed = &self.dialler.listed;
        3 * listed.keys().filter(|node| contacts.linked.contains_key(node)).count() >= listed.len()
            || listed.keys().all(|node| contacts.has_tried(node))
    }

    /// Waits until `condition` holds. Returns `false` at the deadline, or if the client is closed.
    async fn until(&self, condition: impl FnMut(&Contacts) -> bool, deadline: Instant) -> bool {
        let met = async { self.dialler.contacts.subscribe().wait_for(condition).await.is_ok() };
        self.unless_closed(timeout_at(deadline, met)).await == Some(Ok(true))
    }

    /// Sends a request to `node`, and again whenever its link is lost. Returns the encoded answer,
    /// and the link on which it came.
    ///
    /// `times` is the pause before the first attempt, and the deadline for the answer. The deadline
    /// does not cover the wait for a link, so the caller must limit that.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        request: &Request,
        times: (Duration, Instant),
    ) -> Result<(Bytes, Arc<Link>), Unanswered> {
        self.ask_noting(node, request, times, || ()).await
    }

    /// Like [`ask`](Self::ask), but calls `on_send` before each attempt to send, so that the caller
    /// knows that the node may have the request.
    pub(super) async fn ask_noting(
        &self,
        node: NodeId,
        request: &Request,
        (pause, deadline): (Duration, Instant),
        on_send: impl Fn(),
    ) -> Result<(Bytes, Arc<Link>), Unanswered> {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let mut contacts = self.dialler.contacts.subscribe();
        let is_linked = |it: &Contacts| it.linked.get(&node).is_some_and(|link| !link.is_lost());
        loop {
            let link = match contacts.wait_for(is_linked).await {
                Ok(contacts) => Arc::clone(&contacts.linked[&node]),
                Err(_) => return Err(Unanswered::NotSent),
            };
            on_send();
            match link.lane_for(request).ask(request, deadline).await {
                // Wait until the link counts as lost, so that the next pass waits for a new one.
                Err(Unanswered::Lost | Unanswered::NotSent) => drop(link.lost().await),
                answer => return Ok((answer?, link)),
            }
        }
    }

    /// Returns whether one of these distinct nodes must be an honest validator.
    pub(super) fn include_honest(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        self.trust.includes_honest(GROUP, &Vec::from_iter(nodes))
    }

    pub(super) fn is_quorum(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        self.trust.is_quorum(GROUP, &Vec::from_iter(nodes))
    }

    /// Returns the highest value that an honest validator has reached.
    pub(super) fn highest_honest<T: Ord + Copy>(
        &self,
        reports: impl Iterator<Item = (T, NodeId)>,
    ) -> Option<T> {
        let mut reports = Vec::from_iter(reports);
        reports.sort_unstable();
        let is_reached = |at: &usize| self.include_honest(reports[*at..].iter().map(|it| it.1));
        (0..reports.len()).rfind(is_reached).map(|at| reports[at].0)
    }

    /// Replaces the log times in one node's status with values that the validators support. A
    /// session signs the log time when it opens, so it must not rely on a single node.
    pub(crate) fn correct_log_times(&self, status: &mut Status) {
        let contacts = &self.dialler.contacts;
        let all =
            Vec::from_iter(contacts.borrow().linked.values().map(|it| (it.status(), it.node)));
        for (number, group) in status.groups.iter_mut().enumerate() {
            let times =
                all.iter().filter_map(|(it, node)| Some((it.groups.get(number)?.log_time, *node)));
            group.log_time = self.highest_honest(times).unwrap_or_default();
        }
    }

    /// Returns whether the cluster has a custom state machine, if enough nodes say so in time.
    pub(crate) async fn has_custom_machine(&self, deadline: Instant) -> Option<bool> {
        let mut agreed = None;
        let is_known = |contacts: &Contacts| {
            let saying =
                |has| contacts.linked.values().filter(move |it| it.has_custom_machine == has);
            agreed = [false, true]
                .into_iter()
                .find(|has| self.include_honest(saying(*has).map(|it| it.node)));
            agreed.is_some() && self.is_informed(contacts)
                || self.nodes().iter().all(|node| contacts.linked.contains_key(node))
        };
        self.until(is_known, deadline).await;
        agreed
    }
}

pub(super) fn names(nodes: impl Iterator<Item = NodeId>) -> String {
    let names = nodes.map(|node| node.to_string()).reduce(|all, next| all + ", " + &next);
    names.unwrap_or_else(|| "none".into())
}
