//! A link to each listed node, and the voting power behind the answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{GroupId, NodeId, Status};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::call::Unanswered;
use crate::link::Link;
use crate::links::{BACKOFF, Links, NoLink};
use crate::protocol::Request;
use crate::trust::Trust;

/// The group whose validators count. A change of the validators goes to all groups.
const GROUP: GroupId = GroupId::new(0);

/// How often the client asks each node for changes of the validators, and the timeout of that.
const LEARN_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before a node is asked again after an error of its own.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The latest link to each node that has reported its validator changes. The link may have broken
/// since.
type Linked = BTreeMap<NodeId, Arc<Link>>;

/// Why the client has no link to each of these nodes.
type Failures = watch::Sender<BTreeMap<NodeId, String>>;

const LISTS_NO_QUORUM: &str = "confirm_answers needs a quorum of the validators in [client.nodes]; \
                               list all present ones, and restart this client";

#[derive(Debug)]
pub(crate) struct Validators {
    pub(super) trust: Arc<Trust>,
    pub(super) listed: Vec<NodeId>,
    links: Arc<Links>,
    linked: watch::Sender<Linked>,
    failures: Failures,
    outdated: Once,
    _tasks: JoinSet<()>,
}

impl Validators {
    /// Keeps a link to each node of `links`, until those are closed or this value is dropped.
    pub(crate) fn start(links: &Arc<Links>, trust: &Arc<Trust>) -> Arc<Self> {
        let (linked, mut tasks) = (watch::Sender::<Linked>::default(), JoinSet::new());
        let failures = Failures::default();
        for node in links.nodes() {
            let failures = failures.clone();
            let (links, trust, linked) = (Arc::clone(links), Arc::clone(trust), linked.clone());
            tasks.spawn(async move {
                tokio::select! {
                    () = stay_linked(node, &links, &trust, &linked, &failures) => {}
                    () = links.closed() => linked.send_modify(|it| drop(it.remove(&node))),
                }
            });
        }
        let (listed, links, trust) =
            (links.nodes().collect(), Arc::clone(links), Arc::clone(trust));
        Arc::new(Self {
            trust,
            listed,
            links,
            linked,
            failures,
            outdated: Once::new(),
            _tasks: tasks,
        })
    }

    /// Runs `work`, and gives it up if the client is closed.
    pub(super) async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.links.closed() => None,
        }
    }

    /// Waits until the client knows the validators, and reaches enough of them for an answer.
    pub(super) async fn ready(&self, deadline: Instant) -> Result<(), NoLink> {
        let lists_quorum = || self.is_quorum(self.listed.iter().copied());
        let is_ready = |linked: &Linked| {
            self.is_informed(linked) && (self.include_honest(reached(linked)) || !lists_quorum())
        };
        let is_ready = self.until(is_ready, deadline).await;
        if self.links.is_closed() {
            Err(NoLink::Closed)
        } else if !is_ready {
            let reached = names(reached(&self.linked.borrow()));
            let causes: String =
                self.failures.borrow().values().flat_map(|it| ["; ", it]).collect();
            Err(NoLink::Unreachable(format!(
                "too few validators to confirm an answer; the client reaches {reached}{causes}"
            )))
        } else if !lists_quorum() {
            // No caller sees the errors of calls in the background, such as the renewals of a lock.
            self.outdated.call_once(|| tracing::warn!("all calls fail: {LISTS_NO_QUORUM}"));
            Err(NoLink::Unreachable(LISTS_NO_QUORUM.into()))
        } else {
            Ok(())
        }
    }

    /// Returns whether enough nodes have reported their validator changes that one of them is
    /// honest. A lying founder could hide the changes.
    fn is_informed(&self, linked: &Linked) -> bool {
        3 * linked.len() >= self.listed.len()
    }

    /// Returns whether the links have met `condition` before the deadline.
    async fn until(&self, condition: impl FnMut(&Linked) -> bool, deadline: Instant) -> bool {
        let met = async { self.linked.subscribe().wait_for(condition).await.is_ok() };
        self.unless_closed(timeout_at(deadline, met)).await == Some(Ok(true))
    }

    /// Sends a request to `node` after `pause`, and again whenever its link is lost. The caller
    /// limits the wait for a link.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        request: &Request,
        (pause, deadline): (Duration, Instant),
    ) -> Result<(Bytes, Arc<Link>), Unanswered> {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let mut linked = self.linked.subscribe();
        loop {
            let link =
                match linked.wait_for(|it| it.get(&node).is_some_and(|it| !it.is_lost())).await {
                    Ok(linked) => Arc::clone(&linked[&node]),
                    Err(_) => return Err(Unanswered::NotSent),
                };
            match link.lane_for(request).ask(request, deadline).await {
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
        let all = Vec::from_iter(self.linked.borrow().values().map(|it| (it.status(), it.node)));
        for (number, group) in status.groups.iter_mut().enumerate() {
            let times =
                all.iter().filter_map(|(it, node)| Some((it.groups.get(number)?.log_time, *node)));
            group.log_time = self.highest_honest(times).unwrap_or_default();
        }
    }

    /// Returns whether the cluster has a custom state machine, if enough nodes say so in time.
    pub(crate) async fn has_custom_machine(&self, deadline: Instant) -> Option<bool> {
        let mut agreed = None;
        let is_known = |linked: &Linked| {
            let saying = |has| linked.values().filter(move |it| it.has_custom_machine == has);
            agreed = [false, true]
                .into_iter()
                .find(|has| self.include_honest(saying(*has).map(|it| it.node)));
            agreed.is_some() && self.is_informed(linked) || linked.len() == self.listed.len()
        };
        self.until(is_known, deadline).await;
        agreed
    }
}

async fn stay_linked(
    node: NodeId,
    links: &Links,
    trust: &Trust,
    linked: &watch::Sender<Linked>,
    failures: &Failures,
) {
    let mut backoff = BACKOFF;
    loop {
        let failure = match links.open_lasting(node).await {
            Ok(link) => loop {
                if let Err(failure) = trust.catch_up(GROUP, &link, LEARN_INTERVAL).await {
                    // The reason for a close says more than the call that it has ended.
                    break if link.is_lost() { link.lost().await.to_string() } else { failure };
                }
                failures.send_modify(|it| drop(it.remove(&node)));
                linked.send_modify(|it| drop(it.insert(node, Arc::clone(&link))));
                if timeout(LEARN_INTERVAL, link.lost()).await.is_err() {
                    backoff.reset();
                }
            },
            Err(failure) => failure,
        };
        failures.send_modify(|it| drop(it.insert(node, failure)));
        sleep(backoff.jittered(fastrand::f64())).await;
    }
}

fn reached(linked: &Linked) -> impl Iterator<Item = NodeId> {
    linked.values().filter(|link| !link.is_lost()).map(|link| link.node)
}

pub(super) fn names(nodes: impl Iterator<Item = NodeId>) -> String {
    let names = nodes.map(|node| node.to_string()).reduce(|all, next| all + ", " + &next);
    names.unwrap_or_else(|| "none".into())
}
