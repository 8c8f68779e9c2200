//! Orderly shutdown of a node: end its locks, transfer its leadership, close its backend.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_replicator::{
    AdminError, Backend, Clock, CloseError, GroupId, GroupStatus, Health, NodeId, PeerState, Role,
    Transport,
};
use quorate_services::lock::Locks;

/// Total timeout for closing locks and for the transfers. A healthy cluster needs only a few round
/// trips.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of that timeout for locks, so that a guard that is never dropped leaves time for the
/// transfers.
const LOCKS_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for the [`LastCheckpoint`].
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);

/// The outcome of closing a node. `quorate serve` logs it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CloseReport {
    /// For each group that the node tried to hand over, the new leader or the last error.
    ///
    /// After an error the other nodes elect a leader. A group is absent if the node did not lead
    /// it, or reached too few voters for another one to take over.
    pub transfers: BTreeMap<GroupId, Result<NodeId, AdminError>>,
}

/// The checkpoint before a close. The next program is judged by the values that it has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LastCheckpoint {
    /// A single node has no peer with the results of its commands.
    Required,
    /// A member stores only what its peers have confirmed, so it must still run meanwhile.
    WithQuorum,
}

/// Closes a node. It spawns no task and sets no timer, so that it works on any thread.
pub(crate) async fn close(
    backend: &dyn Backend,
    transport: Option<&dyn Transport>,
    locks: Option<&Locks>,
    clock: &dyn Clock,
    last_checkpoint: Option<LastCheckpoint>,
) -> Result<CloseReport, CloseError> {
    let deadline = clock.now().saturating_add(PREPARE_TIMEOUT);
    let mut if_cancelled = CloseOnDrop(Some(backend));
    if let Some(locks) = locks {
        // A node that has stopped cannot release anything.
        let is_running = is_running(&backend.health());
        locks.close(if is_running { LOCKS_TIMEOUT } else { Duration::ZERO }).await;
    }
    let transfers = match transport {
        Some(transport) => hand_over(backend, transport, clock, deadline).await,
        None => BTreeMap::new(),
    };
    let checkpoint = match last_checkpoint.filter(|_| is_running(&backend.health())) {
        Some(LastCheckpoint::Required) => backend.admin().checkpoint(CHECKPOINT_TIMEOUT).await,
        Some(LastCheckpoint::WithQuorum) => {
            if let Err(error) = checkpoint_with_quorum(backend, transport).await {
                tracing::warn!(
                    "the node closes without a last checkpoint, so its next start may not notice \
                     a dropped field: {error}"
                );
            }
            Ok(())
        }
        None => Ok(()),
    };
    if_cancelled.0 = None;
    backend.close().await?;
    match checkpoint {
        // Another call has closed the node.
        Ok(()) | Err(AdminError::Closed) => Ok(CloseReport { transfers }),
        Err(AdminError::Unfinished { reason } | AdminError::Refused { reason }) => {
            Err(CloseError::NoCheckpoint { reason })
        }
        Err(error) => Err(CloseError::NoCheckpoint { reason: error.to_string() }),
    }
}

/// Waits for a checkpoint as long as the node has disk space for it, and reaches the peers that
/// must confirm it. Each attempt gets twice the time of the last, because it asks for a later
/// index.
async fn checkpoint_with_quorum(
    backend: &dyn Backend,
    transport: Option<&dyn Transport>,
) -> Result<(), AdminError> {
    let (mut within, mut left) = (PREPARE_TIMEOUT, CHECKPOINT_TIMEOUT);
    loop {
        let stored = backend.admin().checkpoint(within).await;
        left -= within;
        let (status, peers) = (backend.status(), transport.map(Transport::peers));
        let is_up = |node| {
            node == status.node || peers.iter().any(|it| it.contains(&(node, PeerState::Connected)))
        };
        let may_finish = matches!(stored, Err(AdminError::Unfinished { .. }))
            && status.health != Health::StorageFull
            && status.active_groups().all(|group| group.failures_tolerated(is_up).is_some());
        if !may_finish || left.is_zero() {
            return stored;
        }
        tracing::warn!("the node waits up to {left:?} more for its last checkpoint");
        within = left.min(2 * within);
    }
}

pub(crate) fn is_running(health: &Health) -> bool {
    !matches!(health, Health::Closed | Health::Faulted { .. })
}

/// Starts closing the backend if the shutdown future is dropped before it reaches that step.
struct CloseOnDrop<'a>(Option<&'a dyn Backend>);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(backend) = self.0 {
            // One poll is enough: `Backend::close` continues after its future is dropped.
            let _ = backend.close().as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

/// Transfers all groups that the node leads. Each round tries one more successor for each group.
async fn hand_over(
    backend: &dyn Backend,
    transport: &dyn Transport,
    clock: &dyn Clock,
    deadline: Duration,
) -> BTreeMap<GroupId, Result<NodeId, AdminError>> {
    let mut outcomes = BTreeMap::new();
    let mut tried = BTreeSet::new();
    loop {
        let (status, peers) = (backend.status(), transport.peers());
        let left = deadline.saturating_sub(clock.now());
        let mut round = Vec::new();
        for group in &status.groups {
            let id = group.group;
            if let Some(leader) = group.leader.filter(|leader| *leader != status.node) {
                // A transfer can complete after its timeout, or another voter can win.
                outcomes.entry(id).and_modify(|outcome| *outcome = Ok(leader));
            }
            if group.role != Role::Leader || left.is_zero() || !is_running(&status.health) {
                continue;
            }
            let mut untried = successors(group, &peers);
            untried.retain(|to| !tried.contains(&(id, *to)));
            let Some(&to) = untried.first() else { continue };
            // A peer that has just crashed still counts as connected: keep time for the next one.
            let within = if untried.len() > 1 { left / 2 } else { left };
            tried.insert((id, to));
            round.push(
                async move { (id, backend.admin().transfer(id, to, within).await.map(|()| to)) },
            );
        }
        if round.is_empty() {
            return outcomes;
        }
        outcomes.extend(join_all(round).await);
    }
}

/// The connected voters, by lag and then by last contact; none if they cannot win an election.
fn successors(group: &GroupStatus, peers: &[(NodeId, PeerState)]) -> Vec<NodeId> {
    let mut voters: Vec<_> = group
        .peers
        .iter()
        .filter(|peer| group.members.contains(&peer.node))
        .filter(|peer| peers.contains(&(peer.node, PeerState::Connected)))
        .collect();
    // The local node still votes, and completes the majority.
    if voters.len() < group.members.len() / 2 {
        return Vec::new();
    }
    voters.sort_by_key(|peer| {
        (peer.lag.unwrap_or(u64::MAX), peer.last_contact.unwrap_or(Duration::MAX), peer.node)
    });
    voters.into_iter().map(|peer| peer.node).collect()
}
