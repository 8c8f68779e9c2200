//! How long a command waits for the nodes: `--within`, and the rules without it.

use std::future::pending;
use std::time::Duration;

use quorate::{Client, Health, NodeId, Status};
use tokio::time::sleep;

use crate::nodes::cluster_status::{STATUS_TIMEOUT, newest, status_hint};
use crate::nodes::target::{Target, TargetSpec};

/// Covers an election even with long timeouts, which a client cannot know.
const DEFAULT: Duration = Duration::from_secs(60);

/// Longer times are reduced to this, so that deadlines cannot overflow.
const MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Pause before each check for a lost majority. Most commands finish before the first.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node that has missed a first check may only be slow, so it gets the time of a handshake.
const SECOND_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A command has stopped waiting, because too few voters are reachable to elect a leader.
#[derive(Debug, thiserror::Error)]
#[error(
    "too few members are reachable (no answer from {}): {hint}; --within waits longer",
    .missing.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
)]
pub(crate) struct MajorityLost {
    /// The voters that do not answer.
    missing: Vec<NodeId>,
    /// Advice for the user, from [`status_hint`] at the time of the failure.
    hint: String,
}

/// The value of `--within`, if given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Within(Option<Duration>);

impl Within {
    pub(crate) fn new(given: Option<Duration>) -> Self {
        Self(given.map(|time| time.min(MAX)))
    }

    /// How long to wait for an answer that may need an election.
    pub(crate) fn time(self) -> Duration {
        self.or(DEFAULT)
    }

    /// The given time, or another default.
    pub(crate) fn or(self, default: Duration) -> Duration {
        self.0.unwrap_or(default)
    }

    /// Applies the given time to the first contact with a cluster, or to opening a local node.
    pub(crate) fn apply_to(self, mut spec: TargetSpec) -> TargetSpec {
        match (&mut spec, self.0) {
            (_, None) => {}
            (TargetSpec::Remote(config), Some(time)) => config.connect_within = time,
            // Zero would select the default.
            (TargetSpec::Local(config, _), Some(time)) => {
                config.node.open_within = time.max(Duration::from_millis(1));
            }
        }
        spec
    }

    /// Runs `work`. Without `--within`, drops it if no election can succeed, and returns why.
    ///
    /// The work has `at_least` in any case.
    pub(crate) async fn unless_majority_lost<T>(
        self,
        target: &Target,
        at_least: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, MajorityLost> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            reason = self.majority_lost(target, at_least) => Err(reason),
        }
    }

    async fn majority_lost(self, target: &Target, at_least: Duration) -> MajorityLost {
        let (None, Target::Client(client)) = (self.0, target) else { return pending().await };
        sleep(at_least).await;
        loop {
            sleep(CHECK_INTERVAL).await;
            if missing_voters(client, STATUS_TIMEOUT).await.is_some()
                && let Some(missing) = missing_voters(client, SECOND_CHECK_TIMEOUT).await
            {
                return MajorityLost { missing, hint: status_hint(client.kv()) };
            }
        }
    }
}

/// Returns the voters that do not answer, if the others are no majority.
async fn missing_voters(client: &Client, within: Duration) -> Option<Vec<NodeId>> {
    let statuses = client.statuses(within).await;
    // A node may reach members that this client cannot reach.
    if statuses.iter().any(|(_, status)| status.as_ref().is_ok_and(is_serving)) {
        return None;
    }
    let last = client.backend().status();
    let mut voters = newest(&statuses).or_else(|| last.groups.first())?.members.clone();
    if voters.is_empty() {
        // The cluster is not founded yet.
        voters.extend(statuses.iter().map(|(node, _)| *node));
    }
    let silent = statuses.iter().filter(|(_, status)| status.is_err()).map(|(node, _)| *node);
    let missing: Vec<_> = silent.filter(|node| voters.contains(node)).collect();
    (2 * missing.len() >= voters.len()).then_some(missing)
}

fn is_serving(status: &Status) -> bool {
    status.health == Health::Ready && status.active_groups().all(|group| group.reason.is_none())
}
