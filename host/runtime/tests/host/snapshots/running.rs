//! Snapshots that reach a node with an engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_conformance::until;
use quorate_driver_api::{
    Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Input, Now, Opening, Output,
    Placed,
};
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted, LogConfig};
use quorate_host_core::{
    CheckpointJob, CoreConfig, Effects, HashedFrame, HostCore, Responders, Start,
};
use quorate_replicator::{
    Backend, Capabilities, ClusterId, Consistency, Decision, Driver, Env, Frame, Health,
    MonotonicClock, NodeId, OpenError, SessionId, Tolerance,
};
use quorate_storage::{Body, Index, Record, Recovered, SimDisk};
use quorate_transport_memory::MemoryHub;

use super::fixture::{GROUP, LONG, Node, hub};
use crate::counter::{Counter, frame, shard};
use crate::gated::Gated;

const SESSION: SessionId = SessionId::new([1; 16]);

const RUNNING: NodeId = NodeId::new(1);

/// The local engine, extended to install every snapshot that is ahead of its log.
#[derive(Clone, Debug)]
struct Follows;

#[derive(Debug)]
struct FollowsEngine {
    local: Box<dyn Engine>,
    last: Index,
}

impl EngineDriver for Follows {
    const NAME: &'static str = "none";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::SingleNode, &[]);
    type Config = LocalConfig;

    fn open(
        &self,
        config: &LocalConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let last = opening.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        Ok(Box::new(FollowsEngine { local: Local.open(config, opening, out)?, last }))
    }
}

impl Engine for FollowsEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        match input {
            Input::SnapshotStaged { index, mark, .. } if index > self.last => {
                self.last = index;
                let after = out.write(true, Record::Reset { index });
                out.deliveries.push(Delivery { after, what: Deliver::Install { index, mark } });
            }
            // Nothing is trimmed.
            Input::SnapshotStaged { .. } | Input::Checkpointed { .. } => {}
            input => self.local.step(now, input, out),
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        let placed = self.local.propose(now, batch, out)?;
        self.last = placed.index;
        Ok(placed)
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.local.settle(now, out);
    }

    fn demand(&self) -> Demand {
        self.local.demand()
    }

    fn status(&self) -> EngineStatus {
        self.local.status()
    }
}

/// The responders of a core whose answers are ignored.
#[derive(Debug)]
struct NoResponders;

impl Responders for NoResponders {
    type Propose = ();
    type ProposeMany = ();
    type Read = ();
    type Decision = ();
    type Subscribe = ();
    type Admin = ();
}

/// A checkpoint at this index or soon after it.
fn checkpoint(from: Index) -> CheckpointJob {
    let mut config = CoreConfig::new(GROUP, NodeId::new(2));
    config.volatile = true;
    config.checkpoint.log_bytes = 1;
    let start = Start {
        members: vec![NodeId::new(2)],
        incarnation: [2; 16],
        seed: 2,
        machine: Box::<Counter>::default(),
        checkpoint: None,
        log: Recovered::default(),
    };
    let now = Duration::ZERO;
    let mut core =
        HostCore::<NoResponders>::open(config, &Local, &LocalConfig::default(), start, now)
            .unwrap();
    let mut effects = Effects::default();
    for serial in 1.. {
        let frame = HashedFrame::from(frame(SESSION, serial, 0, vec![1; 100]));
        core.propose(frame, LONG, (), &mut effects);
        core.turn(now, &mut effects);
        match effects.checkpoint.take() {
            Some(job) if job.index >= from => return job,
            Some(job) => core.checkpointed(now, job.index, &mut effects),
            None => {}
        }
    }
    unreachable!("there are always more")
}

async fn open(
    hub: &MemoryHub,
    disk: &SimDisk,
    machine: Gated,
) -> Result<Arc<dyn Backend>, OpenError> {
    let mut config = HostConfig::default();
    config.cluster = Some(ClusterId::new([1; 16]));
    config.disk = Some(Arc::new(disk.clone()));
    config.log = LogConfig::default();
    config.log.segment_bytes = 8 << 20;
    config.log.block_bytes_max = 64 << 10;
    config.checkpoint.log_bytes = 1;
    let mut env = Env::new(RUNNING, "unused", Arc::new(MonotonicClock::new()), 1);
    env.transport = Some(hub.connect(RUNNING));
    Hosted::new(Follows, config).open(LocalConfig::default(), env, Box::new(machine)).await
}

/// If the connection breaks at the end of a transfer, the sender offers the snapshot again. Here
/// the first copy is still waiting behind a running checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_offered_twice_is_installed_once() {
    let (hub, disk) = (hub(), SimDisk::new(1));
    let (machine, gate) = Gated::new();
    let node = open(&hub, &disk, machine).await.unwrap();
    let opened = node.propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    let mut from = Node::new(&hub, 2);
    let job = checkpoint(10);
    let index = job.index;
    from.store().write(job.into_write(0)).unwrap();
    for _ in 0..2 {
        from.snapshots.send(GROUP, RUNNING, index, Bytes::new());
        assert_eq!(from.sent().await, Ok(()));
        // After this read, the engine has handled the report and any discard has happened.
        node.read_barrier(&shard(), Consistency::Local, LONG).await.unwrap();
    }
    drop(gate);
    let seen = || (node.status().health, node.status().groups[0].applied);
    let is_over = |(health, applied): &(Health, _)| {
        *applied == index || matches!(health, Health::Faulted { .. })
    };
    let (health, applied) = until("the installed snapshot", LONG, seen, is_over).await;
    assert_eq!(applied, index, "{health:?}");
    node.close().await.unwrap();
    let node = open(&hub, &disk, Gated::new().0).await.unwrap();
    assert_eq!(node.status().groups[0].applied, index);
    node.close().await.unwrap();
    from.close().await;
}
