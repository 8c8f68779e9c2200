//! One live session: its decided serials, and the replies that it retains.

use std::collections::VecDeque;
use std::hint::black_box;

use quorate_replicator::limits::{REFUSAL_BYTES_MAX, REPLY_KEPT_BYTES_MAX};
use quorate_replicator::support::frozen_text::{FORGOTTEN, FrozenText};
use quorate_replicator::{Frame, GroupId, LogTime, Position, Rejection, Resource, planted};
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use super::buffer::{Buffer, Span};
use super::limits::SessionLimits;
use crate::frames::content::{Content, Fingerprint};
use crate::state::frame_outcome::FrameOutcome;

/// Maximum bytes of frame contents that a session retains in place of their hashes. This is local:
/// no outcome and no checkpoint depends on it.
const CONTENT_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    pub(super) opened: GroupPosition,
    pub(super) last_used: LogTime,
    pub(super) settled: u64,
    /// Decided and not settled, by serial.
    pub(super) decided: VecDeque<Decided>,
    /// Copies of the contents and replies of `decided`. A slice of a frame or of the state would
    /// keep its whole allocation alive, possibly an entire batch.
    pub(super) buffer: Buffer,
    pub(super) reply_bytes: usize,
    pub(super) content_bytes: usize,
}

/// A position without its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    pub(super) fingerprint: Fingerprint<Span>,
    pub(super) place: GroupPosition,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// Accepted, with the reply unless it is forgotten.
    Accepted(Option<Span>),
    Rejected(Box<Rejection>),
}

impl Session {
    /// Reads the memory that the next frame of the session is likely to change.
    pub(super) fn prefetch(&self) {
        let oldest = self.decided.front().map(|it| (it.serial, it.reply_bytes()));
        black_box((self.settled, self.content_bytes, oldest));
        self.buffer.prefetch();
    }

    pub(super) fn find(&self, serial: u64) -> Result<usize, usize> {
        // Fast path: serials usually arrive in order and belong at the end.
        match self.decided.back() {
            None => Err(0),
            Some(last) if last.serial < serial => Err(self.decided.len()),
            Some(last) => {
                // They usually have no gaps either.
                let behind = usize::try_from(last.serial - serial).ok();
                let guess = behind.and_then(|behind| (self.decided.len() - 1).checked_sub(behind));
                match guess {
                    Some(at) if self.decided[at].serial == serial => Ok(at),
                    _ => self.decided.binary_search_by_key(&serial, |decided| decided.serial),
                }
            }
        }
    }

    pub(super) fn fingerprint<'a>(&'a self, decided: &'a Decided) -> Fingerprint<&'a [u8]> {
        decided.fingerprint.resolve(|span| self.buffer.get(*span))
    }

    /// Returns whether `decided` had another content.
    pub(super) fn is_reused(&self, decided: &Decided, content: Content<'_>) -> bool {
        planted!(IdReused, return false);
        !content.matches(self.fingerprint(decided))
    }

    pub(super) fn evaluate(
        &mut self,
        content: Content<'_>,
        place: GroupPosition,
        now: LogTime,
        validate: impl FnOnce(&Frame) -> Result<(), String>,
        limits: &SessionLimits,
    ) -> FrameOutcome {
        let frame = content.frame;
        let serial = frame.id.serial;
        self.settle(frame.settled.min(serial));
        if serial < self.settled {
            return FrameOutcome::SessionEnded;
        }
        let found = self.find(serial);
        planted!(AppliedTwice, found = Err(found.unwrap_or_else(|at| at)));
        let at = match found {
            Ok(found) if self.is_reused(&self.decided[found], content) => {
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
            validate(frame).err().map(refused)
        };
        let (outcome, frame_outcome) = match rejection {
            Some(rejection) => {
                (Outcome::Rejected(Box::new(rejection.clone())), FrameOutcome::Rejected(rejection))
            }
            None => (Outcome::Accepted(None), FrameOutcome::Fresh),
        };
        let decided = Decided { serial, fingerprint: self.retain(content), place, outcome };
        self.reply_bytes += decided.reply_bytes();
        if at == self.decided.len() {
            self.decided.push_back(decided);
        } else {
            self.decided.insert(at, decided);
        }
        if self.reply_bytes > limits.reply_bytes_max {
            self.forget_replies(limits.reply_bytes_max);
        }
        frame_outcome
    }

    /// Copies a small content if there is capacity for it, and hashes it otherwise.
    fn retain(&mut self, content: Content<'_>) -> Fingerprint<Span> {
        let length = content.len();
        if !content.is_small() || self.content_bytes + length > CONTENT_BYTES_MAX {
            return Fingerprint::Hash(content.hash());
        }
        self.reserve(length);
        self.content_bytes += length;
        Fingerprint::Bytes(self.buffer.push_with(|bytes| content.append_to(bytes)))
    }

    fn reserve(&mut self, length: usize) {
        if self.buffer.spare() < length {
            self.compact(length);
        }
    }

    /// Moves the live bytes to a new buffer with capacity for `length` more.
    ///
    /// The spare capacity is proportional to this work, so the amortised cost of a byte is
    /// constant.
    #[cold]
    fn compact(&mut self, length: usize) {
        let needed = self.content_bytes + self.reply_bytes + length;
        let new = Buffer::with_capacity(2 * needed + self.decided.len());
        let old = std::mem::replace(&mut self.buffer, new);
        for decided in &mut self.decided {
            if let Fingerprint::Bytes(span) = &mut decided.fingerprint {
                *span = self.buffer.push(old.get(*span));
            }
            if let Outcome::Accepted(Some(span)) = &mut decided.outcome {
                *span = self.buffer.push(old.get(*span));
            }
        }
    }

    /// Returns whether [`evaluate`](Self::evaluate) would find capacity for the frame.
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
        while let Some(gone) = self.decided.pop_front_if(|decided| decided.serial < settled) {
            self.reply_bytes -= gone.reply_bytes();
            if let Fingerprint::Bytes(span) = gone.fingerprint {
                self.content_bytes -= span.len();
            }
        }
        if self.decided.is_empty() {
            // Start again at the front of both allocations, which is in the CPU's cache.
            self.decided.clear();
            self.buffer.clear();
        }
    }

    pub(super) fn reply(&mut self, serial: u64, reply: &[u8], bytes_max: usize) {
        let Ok(at) = self.find(serial) else { return };
        if reply.len() > REPLY_KEPT_BYTES_MAX {
            return;
        }
        self.reserve(reply.len());
        self.decided[at].outcome = Outcome::Accepted(Some(self.buffer.push(reply)));
        self.reply_bytes += reply.len();
        if self.reply_bytes > bytes_max {
            self.forget_replies(bytes_max);
        }
    }

    /// Evicts replies until they fit in `bytes_max`, based only on replicated state. Long replies
    /// go first, since there is capacity for all short ones, and older serials go before newer
    /// ones.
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
                    Outcome::Accepted(reply) => *reply = None,
                    Outcome::Rejected(rejection) => {
                        if let Rejection::Refused { reason } = &mut **rejection {
                            *reason = FORGOTTEN.into();
                        }
                    }
                }
            }
        }
    }
}

/// Maximum size of a short reply, which only reports the outcome. A session has capacity for one
/// short reply per unsettled serial.
const SHORT_REPLY_BYTES: usize = 60;

/// Returns a rejection with `reason`, truncated to the retained length.
fn refused(mut reason: String) -> Rejection {
    reason.truncate(reason.floor_char_boundary(REFUSAL_BYTES_MAX));
    reason.shrink_to_fit();
    Rejection::Refused { reason }
}

impl Decided {
    pub(super) fn reply_bytes(&self) -> usize {
        match &self.outcome {
            Outcome::Accepted(reply) => reply.map_or(0, Span::len),
            Outcome::Rejected(rejection) => match &**rejection {
                Rejection::Refused { reason } => match FrozenText::parse(reason) {
                    // The placeholder cannot be evicted, so it counts as zero bytes.
                    Some(FrozenText::Forgotten) => 0,
                    _ => reason.len(),
                },
                _ => 0,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{FrameId, SessionId, ShardKey};

    use super::*;
    use crate::frames::content::PayloadHash;
    use crate::frames::hashed_frame::HashedFrame;

    /// Returns a frame whose size varies around the limit of a small content.
    fn frame(serial: u64, settled: u64, fill: u8) -> HashedFrame {
        let id = FrameId { session: SessionId::new([1; 16]), serial };
        let payload = vec![fill; 150 + serial as usize % 100];
        let frame = Frame::new(id, ShardKey::new("org", "ns").unwrap(), payload);
        HashedFrame::lazy(Frame { settled, ..frame })
    }

    #[test]
    fn contents_and_replies_survive_compaction_in_bounded_memory() {
        let (mut session, limits) = (Session::default(), SessionLimits::default());
        let evaluate = |session: &mut Session, frame: HashedFrame| {
            session.evaluate(
                frame.content(),
                GroupPosition::ZERO,
                LogTime::ZERO,
                |_| Ok(()),
                &limits,
            )
        };
        // Swap neighbours, so that the buffer is not in the order of the serials.
        for serial in (2..5000_u64).map(|serial| serial ^ 1) {
            let fresh = frame(serial, serial.saturating_sub(1000), serial as u8);
            assert_eq!(evaluate(&mut session, fresh), FrameOutcome::Fresh);
            session.reply(serial, &serial.to_le_bytes(), limits.reply_bytes_max);
            assert!(session.buffer.capacity() <= 2 * CONTENT_BYTES_MAX + (20 << 10));
        }
        let is_copy = |decided: &&Decided| matches!(decided.fingerprint, Fingerprint::Bytes(_));
        assert!((500..800).contains(&session.decided.iter().filter(is_copy).count()));
        for serial in 4000..5000 {
            let (same, other) = (frame(serial, 0, serial as u8), frame(serial, 0, !serial as u8));
            let decided = &session.decided[session.find(serial).unwrap()];
            assert_eq!(session.fingerprint(decided).hash(), PayloadHash::of(&same.frame));
            let Outcome::Accepted(Some(reply)) = decided.outcome else { panic!("{decided:?}") };
            assert_eq!(session.buffer.get(reply), serial.to_le_bytes());
            assert_eq!(evaluate(&mut session, same), FrameOutcome::Repeated);
            assert_eq!(evaluate(&mut session, other), FrameOutcome::Rejected(Rejection::IdReused));
        }
    }
}
