//! The replicated session table, which ensures that each frame is applied at most once.

mod buffer;
mod limits;
mod session;
mod stored;
mod tracked;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::{ProtocolVersion, msgpack};
use quorate_replicator::planted;
use quorate_replicator::{
    Commit, Decision, Frame, FrameId, FrameRole, GroupId, LogTime, Position, Rejection, Reply,
    Resource, RestoreError, SessionId,
};

use crate::frames::content::Content;
use crate::legacy;
use crate::state::frame_outcome::FrameOutcome;
use session::{GroupPosition, Outcome, Session};
use stored::{SessionChanges, StoredSession, StoredSessionError, Written};
use tracked::TrackedSession;

pub use limits::SessionLimits;

/// The sessions of one group.
///
/// 1. A live session is never evicted to free capacity.
/// 2. A serial is in the table, or below `settled`, or was never decided.
/// 3. A session ends with its close frame, or `idle_ms` of log time after its last frame.
/// 4. The id of an ended session is remembered until `sessions_max` more sessions have ended.
///    Otherwise a late copy of its open frame would revive the session, and late copies of its
///    other frames would be applied again. No timeout would be long enough, because a paused
///    process can delay a copy indefinitely.
/// 5. A validator can end that many sessions on purpose. From protocol version 6 on, a signed open
///    frame is therefore refused if its session may have ended before the oldest remembered one.
#[derive(Debug)]
pub(crate) struct Sessions {
    limits: SessionLimits,
    /// Live sessions.
    table: Table<TrackedSession>,
    /// The next expiry check of each session, never later than its expiry. A check is rescheduled
    /// only when it is due, so a busy session causes no updates.
    expiry_checks: BTreeSet<(LogTime, SessionId)>,
    /// Ended sessions.
    ended: Table<Tombstone>,
    /// Ended sessions by end time. The oldest is forgotten first when the table is full.
    by_end: BTreeSet<(LogTime, SessionId)>,
    /// Sessions changed, ended or forgotten since the last checkpoint.
    changed: Vec<SessionId>,
}

/// Uses a randomly seeded hash, because clients choose the ids.
type Table<T> = HashMap<SessionId, T, foldhash::fast::RandomState>;

/// The tombstone of an ended session.
#[derive(Clone, Copy, Debug)]
struct Tombstone {
    at: LogTime,
    /// Whether the next checkpoint must write it.
    changed: bool,
}

/// The status of a frame in the session table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The frame was decided with this result.
    Decided(Decision),
    /// The session is live and the frame has not been decided.
    Undecided,
    /// The session is not open, or has settled the frame.
    Ended,
}

impl Sessions {
    pub(crate) fn new(limits: SessionLimits) -> Self {
        Self {
            limits,
            table: Table::default(),
            expiry_checks: BTreeSet::new(),
            ended: Table::default(),
            by_end: BTreeSet::new(),
            changed: Vec::new(),
        }
    }

    pub(crate) const fn limits(&self) -> SessionLimits {
        self.limits
    }

    /// Returns the number of live sessions.
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// Ends the sessions whose idle timeout has passed at `now`.
    pub(crate) fn expire(&mut self, now: LogTime) {
        while let Some((at, id)) = self.expiry_checks.first().copied()
            && at <= now
        {
            self.expiry_checks.pop_first();
            let Some(kept) = self.table.get(&id) else { continue };
            let end = kept.get().last_used.plus_ms(self.limits.idle_ms);
            if end <= now {
                self.end(id, now);
            } else {
                self.expiry_checks.insert((end, id));
            }
        }
    }

    /// Ends a session. Returns `false` if it was not live.
    fn end(&mut self, id: SessionId, now: LogTime) -> bool {
        let Some(kept) = self.table.remove(&id) else { return false };
        if !kept.is_changed() {
            self.changed.push(id);
        }
        self.ended.insert(id, Tombstone { at: now, changed: true });
        self.by_end.insert((now, id));
        if self.ended.len() > self.limits.sessions_max {
            self.forget_oldest();
        }
        true
    }

    fn forget_oldest(&mut self) {
        let Some((_, id)) = self.by_end.pop_first() else { return };
        if self.ended.remove(&id).is_some_and(|ended| !ended.changed) {
            self.changed.push(id);
        }
    }

    /// Loads the sessions of a batch into the CPU's cache.
    ///
    /// Reaching a session takes three cache misses in a row. In this short loop, the CPU overlaps
    /// those of many sessions.
    pub(crate) fn prefetch<'a>(&self, frames: impl Iterator<Item = &'a Frame>) {
        let mut ids = frames.map(|frame| frame.id.session);
        // The first session is needed at once, so a batch with only one causes no lookup here.
        let mut previous = ids.next();
        for id in ids.filter(|id| previous.replace(*id) != Some(*id)) {
            if let Some(kept) = self.table.get(&id) {
                kept.get().prefetch();
            }
        }
    }

    /// Returns the outcome of the frame at `position`, and records the decision if there is one.
    ///
    /// The reply to a fresh frame is added later by [`reply`](Self::reply). `validate` sees the
    /// state before the batch.
    pub(crate) fn evaluate(
        &mut self,
        content: Content<'_>,
        position: Position,
        (now, protocol): (LogTime, ProtocolVersion),
        validate: impl FnOnce(&Frame) -> Result<(), String>,
    ) -> FrameOutcome {
        let (frame, place) = (content.frame, GroupPosition::of(position));
        let limits = self.limits;
        match frame.role() {
            FrameRole::OpenSession => self.open(frame, position, now, protocol),
            FrameRole::CloseSession => {
                if self.end(frame.id.session, now) {
                    FrameOutcome::Session(position)
                } else {
                    FrameOutcome::SessionEnded
                }
            }
            FrameRole::Mutation => {
                let Some(session) = self.change(frame.id.session, now) else {
                    return FrameOutcome::SessionEnded;
                };
                session.evaluate(content, place, now, validate, &limits)
            }
        }
    }

    fn open(
        &mut self,
        frame: &Frame,
        position: Position,
        now: LogTime,
        protocol: ProtocolVersion,
    ) -> FrameOutcome {
        let id = frame.id.session;
        if let Some(session) = self.change(id, now) {
            return FrameOutcome::Session(session.opened.in_group(position.group));
        }
        if self.ended.contains_key(&id) {
            return FrameOutcome::SessionEnded;
        }
        // An attacker may have kept this frame and its successors until the session was forgotten.
        if frame.valid_until.is_some_and(|until| until < now) {
            return FrameOutcome::Rejected(Rejection::Expired);
        }
        if let Some(until) = frame.valid_until.filter(|_| frame.signed.is_some())
            && let Err(rejection) = self.check_signed_opening(until, now, protocol)
        {
            return FrameOutcome::Rejected(rejection);
        }
        if self.table.len() >= self.limits.sessions_max {
            return FrameOutcome::NoRoom(Resource::Sessions, self.limits.sessions_max as u64);
        }
        let session = Session {
            opened: GroupPosition::of(position),
            last_used: now,
            settled: 1,
            ..Session::default()
        };
        self.table.insert(id, TrackedSession::Changed(Box::new(session)));
        self.changed.push(id);
        self.expiry_checks.insert((now.plus_ms(self.limits.idle_ms), id));
        FrameOutcome::Session(position)
    }

    /// Rejects a signed open frame if its expiry time, `until`, would allow a replay of the
    /// session.
    fn check_signed_opening(
        &self,
        until: LogTime,
        now: LogTime,
        protocol: ProtocolVersion,
    ) -> Result<(), Rejection> {
        let is_strict = !legacy::has_long_signed_opens(protocol);
        // Every release of the client chooses half of the idle timeout.
        let validity_ms = if is_strict { self.limits.idle_ms / 2 } else { self.limits.idle_ms };
        // The client got the log time from a node, which may have lied in order to replay the open
        // frame later.
        if until > now.plus_ms(validity_ms) {
            return Err(Rejection::Refused { reason: OPEN_FOR_LATER.into() });
        }
        let may_have_forgotten = is_strict && self.ended.len() >= self.limits.sessions_max;
        match self.by_end.first() {
            // An honest client signs again, with a later time.
            Some((oldest, _)) if may_have_forgotten && until <= oldest.plus_ms(validity_ms) => {
                Err(Rejection::Expired)
            }
            _ => Ok(()),
        }
    }

    /// Returns a live session for modification, and marks it as changed and used at `now`.
    fn change(&mut self, id: SessionId, now: LogTime) -> Option<&mut Session> {
        let kept = self.table.get_mut(&id)?;
        if !kept.is_changed() {
            self.changed.push(id);
        }
        let session = kept.change();
        planted!(UseForgotten, now = session.last_used);
        session.last_used = now;
        Some(session)
    }

    /// Returns whether the frame's session has capacity for it, or `true` if the session is
    /// unknown.
    pub(crate) fn has_capacity(&self, frame: &Frame) -> bool {
        // The oldest open serial always fits, which saves most callers a lookup.
        if frame.id.serial <= frame.settled {
            return true;
        }
        let kept =
            self.table.get(&frame.id.session).filter(|_| frame.role() == FrameRole::Mutation);
        kept.is_none_or(|kept| kept.get().has_capacity(frame, &self.limits))
    }

    /// Keeps the reply of a frame that [`evaluate`](Self::evaluate) found fresh.
    pub(crate) fn reply(&mut self, id: FrameId, reply: &[u8]) {
        // The client may have closed the session or settled the serial in the same batch.
        let Some(kept) = self.table.get_mut(&id.session) else { return };
        kept.change().reply(id.serial, reply, self.limits.reply_bytes_max);
    }

    /// Returns the status of a frame. If `content` differs from that of the decided frame, the
    /// frame is reported as rejected.
    pub(crate) fn lookup(
        &self,
        group: GroupId,
        id: FrameId,
        content: Option<Content<'_>>,
    ) -> Lookup {
        let Some(session) = self.table.get(&id.session).map(TrackedSession::get) else {
            return Lookup::Ended;
        };
        match id.serial {
            FrameId::OPEN => {
                return Lookup::Decided(Decision::Accept(Commit {
                    position: session.opened.in_group(group),
                    reply: Reply::Known(Bytes::new()),
                    proof: None,
                }));
            }
            FrameId::CLOSE => return Lookup::Undecided,
            serial if serial < session.settled => return Lookup::Ended,
            _ => {}
        }
        let Ok(place) = session.find(id.serial) else { return Lookup::Undecided };
        let decided = &session.decided[place];
        if content.is_some_and(|content| session.is_reused(decided, content)) {
            return Lookup::Decided(Decision::Reject(Rejection::IdReused));
        }
        Lookup::Decided(match &decided.outcome {
            Outcome::Accepted(reply) => Decision::Accept(Commit {
                position: decided.place.in_group(group),
                reply: reply.map_or(Reply::Forgotten, |span| {
                    Reply::Known(Bytes::copy_from_slice(session.buffer.get(span)))
                }),
                proof: None,
            }),
            Outcome::Rejected(rejection) => Decision::Reject(Rejection::clone(rejection)),
        })
    }

    /// Returns the sessions changed since the last call, to be encoded on another thread. Costs one
    /// allocation per session.
    pub(crate) fn begin_checkpoint(&mut self) -> SessionChanges {
        let changed = std::mem::take(&mut self.changed);
        SessionChanges(changed.into_iter().map(|id| (id, self.written(id))).collect())
    }

    /// Like [`begin_checkpoint`](Self::begin_checkpoint), for a checkpoint that builds on no other.
    pub(crate) fn all(&mut self) -> SessionChanges {
        self.changed = self.table.keys().chain(self.ended.keys()).copied().collect();
        // The order of a hash table would change the layout of the file from run to run.
        self.changed.sort_unstable();
        self.begin_checkpoint()
    }

    /// Returns a session's record for the next checkpoint, and marks it as unchanged.
    fn written(&mut self, id: SessionId) -> Written {
        if let Some(kept) = self.table.get_mut(&id) {
            return Written::Live(kept.share());
        }
        match self.ended.get_mut(&id) {
            Some(ended) => {
                ended.changed = false;
                Written::Ended(ended.at)
            }
            None => Written::Forgotten,
        }
    }

    /// Restores one session from its key (`id`) and value (`bytes`) in a checkpoint.
    pub(crate) fn restore(&mut self, id: &[u8], bytes: &[u8]) -> Result<(), RestoreError> {
        let damaged = |problem: StoredSessionError| {
            RestoreError::new(format!("session {id:02x?}: {problem}"))
        };
        let id = <[u8; 16]>::try_from(id).map_err(|_| damaged(StoredSessionError::IdLength))?;
        let id = SessionId::new(id);
        let stored: StoredSession<'_> =
            msgpack::decode_all(bytes).map_err(|error| damaged(error.into()))?;
        // Of a session that has ended, only a tombstone with the time of its end remains.
        if let Some(at) = stored.ended_at() {
            self.ended.insert(id, Tombstone { at, changed: false });
            self.by_end.insert((at, id));
            return Ok(());
        }
        let session = stored.restore().map_err(damaged)?;
        self.expiry_checks.insert((session.last_used.plus_ms(self.limits.idle_ms), id));
        self.table.insert(id, TrackedSession::Stored(Arc::new(session)));
        Ok(())
    }
}

/// Refusal reason for a signed open frame that could be replayed after its session is forgotten.
/// This text is hashed into the history, so it must not change.
const OPEN_FOR_LATER: &str = "it opens a session and is valid for longer than one lives without \
    use; make it with the group's log time, which the node that was asked may have told wrong";

#[cfg(test)]
mod tests {
    use quorate_replicator::limits::SESSION_IDLE_MS;
    use quorate_replicator::{CallSignature, ShardKey};

    use super::*;
    use crate::frames::hashed_frame::HashedFrame;

    const START: (LogTime, ProtocolVersion) = (LogTime::ZERO, ProtocolVersion::NEWEST);

    /// A table with capacity for two sessions, whose clients sign their open frames.
    struct Signed(Sessions, ProtocolVersion);

    impl Signed {
        fn new(protocol: ProtocolVersion) -> Self {
            let limits = SessionLimits { sessions_max: 2, ..SessionLimits::default() };
            Self(Sessions::new(limits), protocol)
        }

        /// Opens, uses and closes a session at `now_ms`. Returns whether its write is applied.
        fn applies(&mut self, number: u8, signed_at_ms: u64, now_ms: u64) -> bool {
            let (session, shard) =
                (SessionId::new([number; 16]), ShardKey::new("org", "ns").unwrap());
            let signature = CallSignature { frames: 1, key: Bytes::new(), signature: Bytes::new() };
            let mut open = Frame::open_session(session, shard.clone());
            open.valid_until = Some(LogTime::from_ms(signed_at_ms + SESSION_IDLE_MS / 2));
            open.signed = Some(Box::new(signature));
            let write = Frame::new(FrameId { session, serial: 1 }, shard.clone(), "pay");
            let (position, at) =
                (Position::origin(GroupId::new(0)), (LogTime::from_ms(now_ms), self.1));
            let frames = [open, write, Frame::close_session(session, shard)].map(HashedFrame::lazy);
            frames.map(|it| self.0.evaluate(it.content(), position, at, |_| Ok(())))[1]
                == FrameOutcome::Fresh
        }
    }

    #[test]
    fn forgotten_session_cannot_be_replayed_under_protocol_6() {
        for (protocol, is_replayed) in [(ProtocolVersion::V5, true), (ProtocolVersion::V6, false)] {
            let mut table = Signed::new(protocol);
            assert!(table.applies(1, 0, 0) && table.applies(2, 0, 0) && table.applies(3, 1, 1));
            assert_eq!(table.applies(1, 0, 1), is_replayed);
        }
    }

    #[test]
    fn opening_from_the_future_is_refused_because_it_would_outlast_its_tombstone() {
        assert!(!Signed::new(ProtocolVersion::V6).applies(1, 1, 0));
        assert!(Signed::new(ProtocolVersion::V5).applies(1, 1, 0));
    }

    #[test]
    fn fast_turnover_of_sessions_refuses_no_new_one() {
        let mut table = Signed::new(ProtocolVersion::V6);
        assert!((1..100).all(|ms| table.applies(ms as u8, ms - 1, ms)));
    }

    /// A client that missed the reply to a write needs its outcome. Long replies to other frames
    /// must not evict that reply.
    #[test]
    fn long_replies_are_evicted_before_short_ones() {
        let limits = SessionLimits { reply_bytes_max: 1000, ..SessionLimits::default() };
        let mut sessions = Sessions::new(limits);
        let (session, shard) = (SessionId::new([1; 16]), ShardKey::new("org", "ns").unwrap());
        let position = Position::origin(GroupId::new(0));
        let mut evaluate = |frame: Frame| {
            sessions.evaluate(HashedFrame::lazy(frame).content(), position, START, |_| Ok(()))
        };
        evaluate(Frame::open_session(session, shard.clone()));
        let id = |serial| FrameId { session, serial };
        (1..=5).for_each(|serial| drop(evaluate(Frame::new(id(serial), shard.clone(), ""))));
        for (serial, bytes) in (1..).zip([60, 400, 400, 400, 1]) {
            sessions.reply(id(serial), &Bytes::from(vec![0; bytes]));
        }
        let is_kept = |serial| match sessions.lookup(GroupId::new(0), id(serial), None) {
            Lookup::Decided(Decision::Accept(commit)) => commit.reply != Reply::Forgotten,
            other => panic!("{other:?}"),
        };
        assert_eq!([1, 2, 3, 4, 5].map(is_kept), [true, false, true, true, true]);
    }

    /// A session may retain thousands of small replies, each from a different batch.
    #[test]
    fn retained_reply_does_not_keep_its_batch_alive() {
        let mut sessions = Sessions::new(SessionLimits::default());
        let (session, shard) = (SessionId::new([1; 16]), ShardKey::new("org", "ns").unwrap());
        let mut evaluate = |frame: Frame| {
            let position = Position::origin(GroupId::new(0));
            sessions.evaluate(HashedFrame::lazy(frame).content(), position, START, |_| Ok(()))
        };
        evaluate(Frame::open_session(session, shard.clone()));
        let batch = Bytes::from(vec![7; 1 << 20]);
        let id = FrameId { session, serial: 1 };
        assert_eq!(evaluate(Frame::new(id, shard, batch.slice(..9))), FrameOutcome::Fresh);
        sessions.reply(id, &batch.slice(..9));
        assert!(batch.is_unique(), "the reply does not share the batch");
        let Lookup::Decided(Decision::Accept(commit)) = sessions.lookup(GroupId::new(0), id, None)
        else {
            panic!("it was decided");
        };
        assert_eq!(commit.reply, Reply::Known(batch.slice(..9)));
    }
}
