//! Fixtures for the unit tests of the core's parts.

use std::ops::RangeInclusive;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{
    BatchEncoder, BatchHead, Demand, Engine, EngineStatus, HistoryHash, Input, Now, Output, Placed,
    ProtocolVersion,
};
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Frame, FrameId, GroupId, LogTime, NodeId, Outcomes,
    RestoreError, Role, SessionId, ShardKey, StateMachine,
};
use quorate_storage::{Body, Entry, Index, Tag};

use crate::calls::completion::ResponderId;
use crate::config::CoreConfig;
use crate::engine_loop::EngineLoop;
use crate::frames::hashed_frame::HashedFrame;
use crate::frames::pool::{Pending, Pool};
use crate::state::GroupState;
use crate::time::group_clock::GroupClock;

/// The deadline of all calls.
pub(crate) const LATER: Now = Duration::from_secs(30);

pub(crate) fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

/// Returns the default settings of node 1.
pub(crate) fn config() -> CoreConfig {
    CoreConfig::new(GroupId::new(0), node(1))
}

pub(crate) fn frame(serial: u32) -> HashedFrame {
    let id = FrameId { session: SessionId::new([1; 16]), serial: serial.into() };
    Frame::new(id, ShardKey::new("org", "ns").unwrap(), "payload").into()
}

/// Returns a frame with half a megabyte, in another session than [`frame`].
pub(crate) fn large_frame(serial: u32) -> HashedFrame {
    let id = FrameId { session: SessionId::new([2; 16]), serial: serial.into() };
    Frame::new(id, frame(serial).frame.shard, vec![0; 500_000]).into()
}

pub(crate) fn serials(frames: &[Pending]) -> Vec<u64> {
    frames.iter().map(|pending| pending.frame().id.serial).collect()
}

/// Returns a pool with one call per serial. Each responder has the number of its serial.
pub(crate) fn pool_with(serials: RangeInclusive<u32>) -> Pool {
    let mut pool = Pool::default();
    serials.for_each(|serial| pool.add_one(frame(serial), ResponderId(serial), LATER));
    pool
}

pub(crate) const fn placed(index: Index, tag: u8) -> Placed {
    Placed { index, tag: Tag([tag; 32]) }
}

pub(crate) const fn entry(index: Index, body: Body) -> Entry {
    Entry { index, tag: Tag::ZERO, head: Bytes::new(), body }
}

/// Returns a batch with the test frame `frame(1)`. Its head says that its proposer had the given
/// `history` hash.
pub(crate) fn batch(history: HistoryHash) -> Body {
    let head = BatchHead { log_time: LogTime::ZERO, witness: history };
    Body::Frames(BatchEncoder::default().encode(
        // The newest version for a state machine that keeps no frames for subscribers.
        ProtocolVersion::newest_for(false),
        &head,
        None,
        [&frame(1).frame].into_iter(),
    ))
}

/// Returns the state after `applied` empty batches.
pub(crate) fn state_at(applied: Index) -> GroupState {
    let mut state = GroupState::new(GroupId::new(0), 1, Box::new(Nothing), config().sessions);
    for index in 1..=applied {
        state.apply(index, LogTime::ZERO, std::iter::empty());
    }
    state
}

pub(crate) fn clock() -> GroupClock {
    GroupClock::new(&Recorder::new().0, config().log_time_drift_max, LogTime::ZERO, Now::ZERO)
}

/// Returns the loop of a [`Recorder`] that has produced `out`, and the inputs that it receives.
pub(crate) fn recorded(out: Output) -> (EngineLoop, Receiver<Input>) {
    let (engine, inputs) = Recorder::new();
    (EngineLoop::new(Box::new(engine), out), inputs)
}

/// An engine that records its inputs. It demands batches, and then refuses them.
#[derive(Debug)]
pub(crate) struct Recorder {
    pub(crate) status: EngineStatus,
    inputs: Sender<Input>,
}

impl Recorder {
    pub(crate) fn new() -> (Self, Receiver<Input>) {
        let (inputs, received) = channel();
        (Self { status: EngineStatus::new(Role::Follower), inputs }, received)
    }
}

impl Engine for Recorder {
    fn step(&mut self, _: Now, input: Input, _: &mut Output) {
        self.inputs.send(input).unwrap();
    }

    fn propose(&mut self, _: Now, batch: Body, _: &mut Output) -> Result<Placed, Body> {
        Err(batch)
    }

    fn settle(&mut self, _: Now, _: &mut Output) {}

    fn demand(&self) -> Demand {
        Demand::here(1)
    }

    fn status(&self) -> EngineStatus {
        self.status.clone()
    }
}

/// A state machine that allows everything and does nothing.
#[derive(Debug)]
pub(crate) struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: &Batch<'_>, _: &mut Outcomes) {}

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        Ok(())
    }
}
