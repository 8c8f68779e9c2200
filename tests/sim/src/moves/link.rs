//! The backend that tasks use. Like a remote client, it reaches the nodes over a faulty network.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::{
    Backend, Consistency, Decision, Frame, Moved, Position, ProposeError, ReadError, SessionId,
    ShardKey,
};
use tokio::time::sleep;

use super::world::{Shared, lock, pause};

/// Sessions measure this in real time, so it must never pass. The link draws the timeouts.
pub(super) const WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest delay of a late frame.
const DELAY_MS_MAX: u64 = 500;

/// The longest timeout of a call to a node.
const TIMEOUT_MS_MAX: u64 = 200;

/// How long a frame can be on its way after its sender has stopped, with time to decide it.
pub(super) const FRAME_LIFETIME: Duration =
    Duration::from_millis(DELAY_MS_MAX + 2 * TIMEOUT_MS_MAX);

/// Reads from one node until that stops, and proposes through any.
#[derive(Debug)]
pub(super) struct Link {
    world: Shared,
    node: Arc<dyn Backend>,
}

impl Link {
    pub(super) fn open(world: &Shared, node: Arc<dyn Backend>) -> Arc<dyn Backend> {
        FakeReplicator::new(Self { world: Arc::clone(world), node })
    }
}

/// Draws a timeout, from less than a round trip to more than an election.
fn timeout(world: &Shared) -> Duration {
    Duration::from_millis(lock(world).rng.u64(2..TIMEOUT_MS_MAX))
}

/// Passes a frame to a random node. The node's answer is unknown if it stops.
async fn deliver(world: &Shared, frame: Frame) -> Result<Decision, ProposeError> {
    let (elapsed, burst_ms) = {
        let world = lock(world);
        (world.elapsed().as_millis() as u64, world.burst_ms)
    };
    sleep(Duration::from_millis(burst_ms - elapsed % burst_ms)).await;
    let Some(node) = lock(world).any_node() else { return Ok(Decision::Timeout) };
    match node.backend.propose(frame, timeout(world)).await {
        Err(ProposeError::Closed { .. } | ProposeError::Faulted { .. }) => Ok(Decision::Timeout),
        answer => answer,
    }
}

#[async_trait]
impl Script for Link {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.node)
    }

    async fn propose(&self, mut frame: Frame, _: Duration) -> Result<Decision, ProposeError> {
        let [is_repeated, is_lost, is_unanswered] = {
            let mut world = lock(&self.world);
            // Random ids would change the pages of checkpoints, and so what a power cut leaves.
            let next = world.sessions.len() as u128 + 1;
            let number = world.sessions.entry(frame.id.session).or_insert(next);
            frame.id.session = SessionId::new(number.to_be_bytes());
            [(); 3].map(|()| world.network_fault())
        };
        // A lost frame is often only late.
        if is_repeated || is_lost && lock(&self.world).rng.bool() {
            let (world, copy) = (Arc::clone(&self.world), frame.clone());
            tokio::spawn(async move {
                pause(&world, 1..DELAY_MS_MAX).await;
                deliver(&world, copy).await
            });
        }
        if is_lost {
            pause(&self.world, 1..50).await;
            return Ok(Decision::Timeout);
        }
        let answer = deliver(&self.world, frame).await;
        if let Ok(Decision::Reject(rejection)) = &answer {
            lock(&self.world).report.redirected +=
                u64::from(Moved::from_rejection(rejection).is_some());
        }
        if is_unanswered { Ok(Decision::Timeout) } else { answer }
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        _: Duration,
    ) -> Result<Position, ReadError> {
        let position = self.node.read_barrier(shard, level, timeout(&self.world)).await;
        // Batches are applied between a barrier and its read, too.
        pause(&self.world, 0..3).await;
        position
    }
}
