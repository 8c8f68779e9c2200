//! One live session: its decided serials, and the replies that it retains.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_replicator::limits::{REFUSAL_BYTES_MAX, REPLY_KEPT_BYTES_MAX};
use quorate_replicator::planted;
use quorate_replicator::{
    Frame, GroupId, LogTime, Position, Rejection, Reply, Resource, StateMachine,
};
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use super::limits::SessionLimits;
use crate::frame_outcome::FrameOutcome;
use crate::history::PayloadHash;

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) opened: GroupPosition,
    pub(super) last_used: LogTime,
    pub(super) settled: u64,
    /// Decided and not settled, by serial.
    pub(super) decided: VecDeque<Decided>,
    pub(super) reply_bytes: usize,
}

/// A position without its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupPosition(u32, Index, u32);

impl GroupPosition {
    pub(super) const ZERO: Self = Self(0, 0, 0);

    pub(super) const fn of(position: Position) -> Self {
        Self(position.epoch, position.index, position.slot)
    }

    pub(super) const fn in_group(self, group: GroupId) -> Position {
        Position { group, epoch: self.0, index: self.1, slot: self.2 }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Decided {
    pub(super) serial: u64,
    pub(super) hash: PayloadHash,
    pub(super) place: GroupPosition,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Accepted(Reply),
    Rejected(Rejection),
}

impl Session {
    pub(super) fn find(&self, serial: u64) -> Result<usize, usize> {
        // Fast path: serials usually arrive in order and belong at the end.
        match self.decided.back() {
            None => Err(0),
            Some(last) if last.serial < serial => Err(self.decided.len()),
            Some(_) => self.decided.binary_search_by_key(&serial, |decided| decided.serial),
        }
    }

    pub(super) fn evaluate(
        &mut self,
        frame: &Frame,
        hash: PayloadHash,
        place: GroupPosition,
        now: LogTime,
        machine: &dyn StateMachine,
        limits: &SessionLimits,
    ) -> FrameOutcome {
        let serial = frame.id.serial;
        self.settle(frame.settled.min(serial));
        if serial < self.settled {
            return FrameOutcome::SessionEnded;
        }
        let found = self.find(serial);
        planted!(AppliedTwice, found = Err(found.unwrap_or_else(|at| at)));
        planted!(IdReused, hash = found.map_or(hash, |at| self.decided[at].hash));
        let at = match found {
            Ok(found) if self.decided[found].hash != hash => {
                return FrameOutcome::Rejected(Rejection::IdReused);
            }
            Ok(_) => return FrameOutcome::Repeated,
            Err(at) => at,
        };
        // Always admit the oldest open serial. The client needs its answer before it can settle
        // anything, so refusing it would leave the session full forever.
        let is_oldest = serial <= self.settled;
        planted!(OldestRefused, is_oldest = false);
        if self.decided.len() >= limits.unsettled_max && !is_oldest {
            return FrameOutcome::NoRoom(Resource::Unsettled, limits.unsettled_max as u64);
        }
        planted!(ExpiredEarly, now = now.plus_ms(1000));
        let rejection = if frame.valid_until.is_some_and(|until| until < now) {
            Some(Rejection::Expired)
        } else {
            machine.validate(frame).err().map(refused)
        };
        let (outcome, frame_outcome) = match rejection {
            Some(rejection) => {
                (Outcome::Rejected(rejection.clone()), FrameOutcome::Rejected(rejection))
            }
            None => (Outcome::Accepted(Reply::Forgotten), FrameOutcome::Fresh),
        };
        let decided = Decided { serial, hash, place, outcome };
        self.reply_bytes += decided.reply_bytes();
        self.decided.insert(at, decided);
        self.forget_replies(limits.reply_bytes_max);
        frame_outcome
    }

    /// Returns whether [`evaluate`](Self::evaluate) would find room for the frame.
    pub(super) fn has_capacity(&self, frame: &Frame, limits: &SessionLimits) -> bool {
        let serial = frame.id.serial;
        let settled = self.settled.max(frame.settled.min(serial));
        self.decided.len() < limits.unsettled_max
            || serial <= settled
            || self.find(serial).is_ok()
            || self.decided.len() - self.decided.partition_point(|it| it.serial < settled)
                < limits.unsettled_max
    }

    /// Forgets the serials below `settled`.
    fn settle(&mut self, settled: u64) {
        if settled <= self.settled {
            return;
        }
        self.settled = settled;
        while self.decided.front().is_some_and(|decided| decided.serial < settled) {
            let gone = self.decided.pop_front().expect("the queue is not empty");
            self.reply_bytes -= gone.reply_bytes();
        }
    }

    pub(super) fn reply(&mut self, serial: u64, reply: &Bytes, bytes_max: usize) {
        let Ok(at) = self.find(serial) else { return };
        if reply.len() > REPLY_KEPT_BYTES_MAX {
            return;
        }
        // Copy shared bytes. A small slice of a frame or of the state would keep its whole
        // allocation alive, possibly an entire batch.
        let kept = match reply.is_unique() {
            true => reply.clone(),
            false => Bytes::copy_from_slice(reply),
        };
        self.decided[at].outcome = Outcome::Accepted(Reply::Known(kept));
        self.reply_bytes += reply.len();
        self.forget_replies(bytes_max);
    }

    /// Evicts replies until they fit in `bytes_max`, based only on replicated state. Long replies
    /// go first, since there is room for all short ones, and older serials go before newer ones.
    fn forget_replies(&mut self, bytes_max: usize) {
        for kept in [SHORT_REPLY_BYTES, 0] {
            for decided in &mut self.decided {
                if self.reply_bytes <= bytes_max {
                    return;
                }
                let bytes = decided.reply_bytes();
                if bytes <= kept {
                    continue;
                }
                self.reply_bytes -= bytes;
                match &mut decided.outcome {
                    Outcome::Accepted(reply) => *reply = Reply::Forgotten,
                    Outcome::Rejected(Rejection::Refused { reason }) => *reason = FORGOTTEN.into(),
                    Outcome::Rejected(_) => {}
                }
            }
        }
    }
}

/// Maximum size of a short reply, which only reports the outcome. A session has room for one short
/// reply per unsettled serial.
const SHORT_REPLY_BYTES: usize = 60;

/// Replaces an evicted refusal reason. This text is stored and compared, so it must not change.
const FORGOTTEN: &str = "forgotten";

/// Returns a rejection with `reason`, truncated to the retained length.
fn refused(mut reason: String) -> Rejection {
    reason.truncate(reason.floor_char_boundary(REFUSAL_BYTES_MAX));
    reason.shrink_to_fit();
    Rejection::Refused { reason }
}

impl Decided {
    pub(super) fn reply_bytes(&self) -> usize {
        match &self.outcome {
            Outcome::Accepted(Reply::Known(reply)) => reply.len(),
            // The placeholder cannot be evicted, so it counts as zero bytes.
            Outcome::Rejected(Rejection::Refused { reason }) if reason != FORGOTTEN => reason.len(),
            Outcome::Accepted(Reply::Forgotten) | Outcome::Rejected(_) => 0,
        }
    }
}
