//! Whole nodes behind slow uplinks, and the sessions that write to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::FaultModel;
use quorate_replicator::{
    Backend, Batch, CheckpointPairs, CheckpointReader, Decision, Frame, FrameId, GroupId, NodeId,
    Outcomes, RestoreError, SessionId, ShardKey, StateMachine,
};
use quorate_transport_memory::MemoryHub;
use tokio::time::{Instant, sleep};

use super::uplink::Uplink;
use crate::hosts::Hosts;
use crate::lockstep::validators;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};

/// How long anything may take that must happen.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Site {
    pub(super) node: Arc<dyn Backend>,
    pub(super) uplink: Arc<Uplink>,
}

/// Starts three Raft nodes or four validators, with the default settings.
pub(super) async fn start(driver: Driver, hub: &MemoryHub, groups: u32, rate: usize) -> Vec<Site> {
    let ids = Vec::from_iter((1..=if driver == Driver::Quorum { 4 } else { 3 }).map(NodeId::new));
    let (mut hosts, mut sites) = (Hosts::in_memory(driver, &ids, hub.clone()), Vec::new());
    hosts.validators = Some(validators(&ids, &[], FaultModel::Byzantine));
    (hosts.config.groups, hosts.config.leaders_together) = (groups, true);
    for id in ids {
        let mut uplink = None;
        let slowed = |transport| Arc::clone(uplink.insert(Uplink::start(transport, rate))) as _;
        let node = hosts.start_behind(id, Box::new(Sink), slowed).await;
        let node = node.expect("a node in memory starts");
        sites.push(Site { node, uplink: uplink.expect("the node has a transport") });
    }
    sites
}

/// A state machine that accepts every frame, and keeps nothing.
#[derive(Debug)]
struct Sink;

impl StateMachine for Sink {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        batch.frames.iter().for_each(|_| outcomes.answer(Vec::new()));
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        reader.next().map(drop)
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self))
    }

    fn may_block(&self) -> bool {
        false
    }
}

/// A session. A clone proposes the same frames.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) node: Arc<dyn Backend>,
    /// The time after which the writer proposes its frames again.
    pub(super) timeout: Duration,
    session: SessionId,
    shard: ShardKey,
    next_serial: u64,
}

impl Writer {
    pub(super) async fn open(site: &Site, number: u8) -> Checked<Self> {
        let shard = ShardKey::new("org", &format!("ns{number}")).expect("the names are valid");
        let (node, session) = (Arc::clone(&site.node), SessionId::new([number; 16]));
        let writer =
            Self { node, timeout: PATIENCE, session, shard: shard.clone(), next_serial: 1 };
        writer.propose(vec![Frame::open_session(session, shard)]).await.map(|_| writer)
    }

    /// Returns how long the call has taken.
    pub(super) async fn write(&mut self, frames: usize, bytes_each: usize) -> Checked<Duration> {
        let (session, payload) = (self.session, Bytes::from(vec![7; bytes_each]));
        let frame =
            |serial| Frame::new(FrameId { session, serial }, self.shard.clone(), payload.clone());
        let frames = Vec::from_iter((self.next_serial..).take(frames).map(frame));
        self.next_serial += frames.len() as u64;
        self.propose(frames).await
    }

    async fn propose(&self, mut frames: Vec<Frame>) -> Checked<Duration> {
        let began = Instant::now();
        while !frames.is_empty() {
            if began.elapsed() >= PATIENCE {
                return violation(format!(
                    "a write is never decided; its node is {}",
                    self.node.health()
                ));
            }
            match self.node.propose_many(frames.clone(), self.timeout).await {
                Ok(decisions) => {
                    let mut decisions = decisions.iter();
                    frames.retain(|_| !matches!(decisions.next(), Some(Decision::Accept(_))));
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
        Ok(began.elapsed())
    }
}
