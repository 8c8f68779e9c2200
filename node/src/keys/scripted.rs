//! A test backend that injects the faults that the contract allows: timeouts before or after the
//! decision, transient refusals, and reordering of concurrent calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate::error::{ProposeError, ReadError, Resource};
use quorate::frame::{FrameRole, SessionId};
use quorate::limits::SESSION_UNSETTLED_MAX;
use quorate::shard::envelope;
use quorate::*;
use quorate_conformance::fake::{FakeReplicator, Script};

#[derive(Debug, Default)]
struct SessionState {
    closed: bool,
    settled: u64,
    decided: BTreeMap<u64, Decision>,
}

#[derive(Debug, Default)]
struct ScriptState {
    sessions: BTreeMap<SessionId, SessionState>,
    /// Every frame that was applied, in order.
    applied: Vec<Frame>,
    random: u64,
    /// Number of frames to apply before the node simulates a crash.
    until_stop: Option<u64>,
    /// Whether the proofs of session openings have been trimmed.
    openings_unproved: bool,
    /// A serial whose frame is rejected.
    refused: Option<u64>,
    /// Whether a rate limit refuses some frames.
    is_limited: bool,
}

impl ScriptState {
    fn chance(&mut self, one_in: u64) -> bool {
        // xorshift64*: good enough to choose faults, and the same on every machine.
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33 < (1 << 31) / one_in
    }

    fn decide(&mut self, frame: &Frame) -> Result<Decision, ProposeError> {
        if frame.role() == FrameRole::OpenSession {
            let is_again = self.sessions.contains_key(&frame.id.session);
            let known = self.sessions.entry(frame.id.session).or_default();
            return match known.closed {
                true => Err(ProposeError::SessionEnded),
                false if is_again && self.openings_unproved => Ok(Decision::Timeout),
                false => Ok(self.accept()),
            };
        }
        let (accepted, is_limited) = (self.accept(), self.is_limited && self.chance(20));
        let Some(known) = self.sessions.get_mut(&frame.id.session).filter(|it| !it.closed) else {
            return Err(ProposeError::SessionEnded);
        };
        if frame.role() == FrameRole::CloseSession {
            known.closed = true;
            return Ok(accepted);
        }
        known.settled = known.settled.max(frame.settled);
        known.decided = known.decided.split_off(&known.settled);
        if frame.id.serial < known.settled {
            return Err(ProposeError::SessionEnded);
        }
        if let Some(decision) = known.decided.get(&frame.id.serial) {
            return Ok(decision.clone());
        }
        assert!(known.decided.len() < SESSION_UNSETTLED_MAX, "too many unsettled serials");
        if let Some(left) = &mut self.until_stop {
            if *left == 0 {
                return Err(stopped());
            }
            *left -= 1;
        }
        if self.refused == Some(frame.id.serial) {
            let rejected = Decision::Reject(Rejection::Refused { reason: "scripted".into() });
            known.decided.insert(frame.id.serial, rejected.clone());
            return Ok(rejected);
        }
        if is_limited {
            let reason = "rate limit exceeded: scripted";
            let denial = access::Denial::from_reason(reason).unwrap();
            let reply = Reply::Known(envelope::encode_refusal(&denial.into()));
            let Decision::Accept(commit) = accepted else { unreachable!() };
            // Simulate that a session remembers only a few refusals: a retry gets no reply.
            let evicted = Commit { reply: Reply::Forgotten, ..commit.clone() };
            known.decided.insert(frame.id.serial, Decision::Accept(evicted));
            return Ok(Decision::Accept(Commit { reply, ..commit }));
        }
        known.decided.insert(frame.id.serial, accepted.clone());
        self.applied.push(frame.clone());
        Ok(accepted)
    }

    fn accept(&self) -> Decision {
        let position = Position {
            group: GroupId::new(0),
            epoch: 0,
            index: self.applied.len() as u64 + 1,
            slot: 0,
        };
        // The reply to a put: its tag, and two revisions.
        let mut reply = Vec::new();
        envelope::begin_answer(&mut reply);
        reply.push(0);
        envelope::write_body(&mut reply, &(1, 1));
        let reply = Reply::Known(reply.into());
        Decision::Accept(Commit { position, reply, proof: None })
    }
}

fn stopped() -> ProposeError {
    ProposeError::Faulted { cause: "scripted".into(), submitted: true }
}

/// The script of the fault-injecting backend.
#[derive(Debug)]
pub(crate) struct Scripted(Mutex<ScriptState>);

impl Scripted {
    /// Creates a backend whose random faults are determined by `seed`.
    pub(crate) fn new(seed: u64) -> Arc<FakeReplicator<Self>> {
        FakeReplicator::new(Self(Mutex::new(ScriptState {
            // The generator's state must not be zero.
            random: seed | 1,
            ..ScriptState::default()
        })))
    }

    /// Stops the node after this many more frames. `None` keeps it running.
    pub(crate) fn stop_after(&self, frames: Option<u64>) {
        self.0.lock().unwrap().until_stop = frames;
    }

    /// Drops the proofs of session openings, as trimming the log does.
    pub(crate) fn forget_openings(&self) {
        self.0.lock().unwrap().openings_unproved = true;
    }

    /// Rejects the frame with this serial.
    pub(crate) fn refuse(&self, serial: u64) {
        self.0.lock().unwrap().refused = Some(serial);
    }

    /// Refuses some frames as a rate limit does.
    pub(crate) fn limit_rate(&self) {
        self.0.lock().unwrap().is_limited = true;
    }

    /// Ends all sessions, as if they had expired.
    pub(crate) fn end_sessions(&self) {
        self.0.lock().unwrap().sessions.values_mut().for_each(|known| known.closed = true);
    }

    /// Every frame that was applied, in order.
    pub(crate) fn applied(&self) -> Vec<Frame> {
        self.0.lock().unwrap().applied.clone()
    }

    fn chance(&self, one_in: u64) -> bool {
        self.0.lock().unwrap().chance(one_in)
    }
}

#[async_trait]
impl Script for Scripted {
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.propose_many(vec![frame], within).await.map(|mut decisions| decisions.remove(0))
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        _within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        // Randomly let other calls overtake this one.
        while self.chance(2) {
            tokio::task::yield_now().await;
        }
        if self.chance(8) {
            return Err(ProposeError::Overloaded { resource: Resource::Frames, limit: 1 });
        }
        let mut state = self.0.lock().unwrap();
        // Frames in a lost suffix stay undecided. A frame whose answer is lost is decided.
        let decided = if state.chance(8) { frames.len() / 2 } else { frames.len() };
        let mut decisions = Vec::new();
        for (at, frame) in frames.iter().enumerate() {
            if at >= decided {
                decisions.push(Decision::Timeout);
                continue;
            }
            let decision = state.decide(frame)?;
            decisions.push(if state.chance(100) { Decision::Timeout } else { decision });
        }
        Ok(decisions)
    }

    async fn decision(
        &self,
        _shard: &ShardKey,
        id: FrameId,
        _within: Duration,
    ) -> Result<Decision, ReadError> {
        let state = self.0.lock().unwrap();
        match state.sessions.get(&id.session).filter(|known| !known.closed) {
            Some(_) if id.serial == FrameId::OPEN => Ok(state.accept()),
            Some(known) if id.serial >= known.settled => {
                Ok(known.decided.get(&id.serial).cloned().unwrap_or(Decision::Undecided))
            }
            _ => Err(ReadError::Forgotten),
        }
    }
}
