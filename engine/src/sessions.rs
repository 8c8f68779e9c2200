//! The replicated session table, which ensures that each frame is applied at most once.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::msgpack;
use quorate_replicator::limits::{REFUSAL_BYTES_MAX, REPLY_KEPT_BYTES_MAX};
use quorate_replicator::planted;
use quorate_replicator::{
    Commit, Decision, Frame, FrameId, FrameRole, GroupId, LogTime, Pair, Position, Rejection,
    Reply, Resource, RestoreError, SessionId, StateMachine,
};
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use crate::frame_outcome::FrameOutcome;
use crate::history::PayloadHash;

/// Limits of a session table. They affect replicated state, so all nodes of a group must use the
/// same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// Maximum number of live sessions, and of remembered ended sessions.
    pub sessions_max: usize,
    /// Maximum number of decided but unsettled serials per session.
    pub unsettled_max: usize,
    /// Maximum bytes of replies retained per session.
    pub reply_bytes_max: usize,
    /// Idle timeout of a session, in milliseconds of log time.
    pub idle_ms: u64,
}

impl Default for SessionLimits {
    fn default() -> Self {
        use quorate_replicator::limits;
        Self {
            sessions_max: limits::SESSIONS_MAX,
            unsettled_max: limits::SESSION_UNSETTLED_MAX,
            reply_bytes_max: limits::SESSION_REPLY_BYTES_MAX,
            idle_ms: limits::SESSION_IDLE_MS,
        }
    }
}

/// The sessions of one group.
///
/// 1. A live session is never evicted to make room.
/// 2. A serial is in the table, or below `settled`, or was never decided.
/// 3. A session ends with its close frame, or `idle_ms` of log time after its last frame.
/// 4. The id of an ended session is remembered until `sessions_max` more sessions have ended.
///    Otherwise a late copy of its open frame would revive the session, and late copies of its
///    other frames would be applied again. No timeout would be long enough, because a paused
///    process can delay a copy indefinitely.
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

/// A session and whether the next checkpoint must write it.
#[derive(Debug)]
struct TrackedSession {
    /// Shared with a checkpoint that is being written, and copied on the first change after that.
    session: Arc<Session>,
    changed: bool,
}

#[derive(Clone, Debug)]
struct Session {
    opened: GroupPosition,
    last_used: LogTime,
    settled: u64,
    /// Decided and not settled, by serial.
    decided: VecDeque<Decided>,
    reply_bytes: usize,
}

/// A position without its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct GroupPosition(u32, Index, u32);

impl GroupPosition {
    const fn of(position: Position) -> Self {
        Self(position.epoch, position.index, position.slot)
    }

    const fn in_group(self, group: GroupId) -> Position {
        Position { group, epoch: self.0, index: self.1, slot: self.2 }
    }
}

#[derive(Clone, Debug)]
struct Decided {
    serial: u64,
    hash: PayloadHash,
    place: GroupPosition,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
enum Outcome {
    Accepted(Reply),
    Rejected(Rejection),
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
            let end = kept.session.last_used.plus_ms(self.limits.idle_ms);
            if end <= now {
                self.end(id, now);
            } else {
                self.expiry_checks.insert((end, id));
            }
        }
    }

    /// Ends a session. Returns `false` if it was not live.
    fn end(&mut self, id: SessionId, now: LogTime) -> bool {
        let Some(TrackedSession { changed, .. }) = self.table.remove(&id) else { return false };
        if !changed {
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

    /// Returns the outcome of the frame at `position`, and records the decision if there is one.
    ///
    /// The reply to a fresh frame is added later by [`reply`](Self::reply). `machine` is in its
    /// state before the batch.
    pub(crate) fn evaluate(
        &mut self,
        frame: &Frame,
        hash: PayloadHash,
        position: Position,
        now: LogTime,
        machine: &dyn StateMachine,
    ) -> FrameOutcome {
        let place = GroupPosition::of(position);
        let limits = self.limits;
        match frame.role() {
            FrameRole::OpenSession => self.open(frame, position, now),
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
                session.evaluate(frame, hash, place, now, machine, &limits)
            }
        }
    }

    fn open(&mut self, frame: &Frame, position: Position, now: LogTime) -> FrameOutcome {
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
        // The client got the log time from a node, which may have lied in order to replay the open
        // frame later.
        let latest = now.plus_ms(self.limits.idle_ms);
        if frame.signed.is_some() && frame.valid_until.is_some_and(|until| until > latest) {
            return FrameOutcome::Rejected(Rejection::Refused { reason: OPEN_FOR_LATER.into() });
        }
        if self.table.len() >= self.limits.sessions_max {
            return FrameOutcome::NoRoom(Resource::Sessions, self.limits.sessions_max as u64);
        }
        let session = Session {
            opened: GroupPosition::of(position),
            last_used: now,
            settled: 1,
            decided: VecDeque::new(),
            reply_bytes: 0,
        };
        self.table.insert(id, TrackedSession { session: Arc::new(session), changed: true });
        self.changed.push(id);
        self.expiry_checks.insert((now.plus_ms(self.limits.idle_ms), id));
        FrameOutcome::Session(position)
    }

    /// Returns a live session for modification, and marks it as changed and used at `now`.
    fn change(&mut self, id: SessionId, now: LogTime) -> Option<&mut Session> {
        let kept = self.table.get_mut(&id)?;
        if !kept.changed {
            kept.changed = true;
            self.changed.push(id);
        }
        let session = Arc::make_mut(&mut kept.session);
        planted!(UseForgotten, now = session.last_used);
        session.last_used = now;
        Some(session)
    }

    /// Returns whether the frame's session has room for it, or `true` if the session is unknown.
    pub(crate) fn has_capacity(&self, frame: &Frame) -> bool {
        let kept =
            self.table.get(&frame.id.session).filter(|_| frame.role() == FrameRole::Mutation);
        kept.is_none_or(|kept| kept.session.has_capacity(frame, &self.limits))
    }

    /// Keeps the reply of a frame that [`evaluate`](Self::evaluate) found fresh.
    pub(crate) fn reply(&mut self, id: FrameId, reply: &Bytes) {
        // The client may have closed the session or settled the serial in the same batch.
        let Some(kept) = self.table.get_mut(&id.session) else { return };
        let limit = self.limits.reply_bytes_max;
        Arc::make_mut(&mut kept.session).reply(id.serial, reply, limit);
    }

    /// Returns the status of a frame. If `hash` differs from the decided frame's hash, the frame is
    /// reported as rejected.
    pub(crate) fn lookup(&self, group: GroupId, id: FrameId, hash: Option<PayloadHash>) -> Lookup {
        let Some(TrackedSession { session, .. }) = self.table.get(&id.session) else {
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
        planted!(IdReused, hash = None);
        if hash.is_some_and(|hash| hash != decided.hash) {
            return Lookup::Decided(Decision::Reject(Rejection::IdReused));
        }
        Lookup::Decided(match &decided.outcome {
            Outcome::Accepted(reply) => Decision::Accept(Commit {
                position: decided.place.in_group(group),
                reply: reply.clone(),
                proof: None,
            }),
            Outcome::Rejected(rejection) => Decision::Reject(rejection.clone()),
        })
    }

    /// Returns the sessions changed since the last call, to be encoded on another thread. Costs one
    /// `Arc` clone per session.
    pub(crate) fn begin_checkpoint(&mut self) -> SessionChanges {
        let changed = std::mem::take(&mut self.changed);
        SessionChanges(changed.into_iter().map(|id| (id, self.written(id))).collect())
    }

    /// Returns a session's record for the next checkpoint, and clears its `changed` flag.
    fn written(&mut self, id: SessionId) -> Written {
        if let Some(kept) = self.table.get_mut(&id) {
            kept.changed = false;
            return Written::Live(Arc::clone(&kept.session));
        }
        match self.ended.get_mut(&id) {
            Some(ended) => {
                ended.changed = false;
                Written::Ended(ended.at)
            }
            None => Written::Forgotten,
        }
    }

    /// Restores one session from a checkpoint.
    pub(crate) fn restore(&mut self, id: &[u8], bytes: &[u8]) -> Result<(), RestoreError> {
        let damaged = |problem: String| RestoreError::new(format!("session {id:02x?}: {problem}"));
        let id = <[u8; 16]>::try_from(id).map_err(|_| damaged("its id is not 16 bytes".into()))?;
        let id = SessionId::new(id);
        let stored: StoredSession<'_> = msgpack::decode_all(bytes).map_err(damaged)?;
        if stored.settled == EVERYTHING {
            let at = LogTime::from_ms(stored.last_used);
            self.ended.insert(id, Tombstone { at, changed: false });
            self.by_end.insert((at, id));
            return Ok(());
        }
        let session = stored.restore().map_err(damaged)?;
        self.expiry_checks.insert((session.last_used.plus_ms(self.limits.idle_ms), id));
        self.table.insert(id, TrackedSession { session: Arc::new(session), changed: false });
        Ok(())
    }
}

/// The stored `settled` value of an ended session: all serials are settled.
const EVERYTHING: u64 = u64::MAX;

impl Session {
    fn find(&self, serial: u64) -> Result<usize, usize> {
        // Fast path: serials usually arrive in order and belong at the end.
        match self.decided.back() {
            None => Err(0),
            Some(last) if last.serial < serial => Err(self.decided.len()),
            Some(_) => self.decided.binary_search_by_key(&serial, |decided| decided.serial),
        }
    }

    fn evaluate(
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
    fn has_capacity(&self, frame: &Frame, limits: &SessionLimits) -> bool {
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

    fn reply(&mut self, serial: u64, reply: &Bytes, bytes_max: usize) {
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

/// Refusal reason for a signed open frame that could be replayed after its session is forgotten.
/// This text is hashed into the history, so it must not change.
const OPEN_FOR_LATER: &str = "it opens a session and is valid for longer than one lives without \
    use; make it with the group's log time, which the node that was asked may have told wrong";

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
    fn reply_bytes(&self) -> usize {
        match &self.outcome {
            Outcome::Accepted(Reply::Known(reply)) => reply.len(),
            // The placeholder cannot be evicted, so it counts as zero bytes.
            Outcome::Rejected(Rejection::Refused { reason }) if reason != FORGOTTEN => reason.len(),
            Outcome::Accepted(Reply::Forgotten) | Outcome::Rejected(_) => 0,
        }
    }
}

/// Sessions that changed, as they were when a checkpoint began.
#[derive(Debug)]
pub(crate) struct SessionChanges(Vec<(SessionId, Written)>);

#[derive(Debug)]
enum Written {
    Live(Arc<Session>),
    /// The session ended at this log time.
    Ended(LogTime),
    Forgotten,
}

impl SessionChanges {
    /// Returns the changes as checkpoint pairs, with `key` prefixed to each session id.
    pub(crate) fn pairs(self, key: u8) -> impl Iterator<Item = Pair> + Send {
        self.0.into_iter().map(move |(id, session)| {
            let key: Vec<u8> = std::iter::once(key).chain(id.bytes()).collect();
            match session {
                Written::Live(session) => {
                    Pair::put(key, msgpack::encode(&StoredSession::of(&session)))
                }
                Written::Ended(at) => Pair::put(key, msgpack::encode(&StoredSession::ended(at))),
                Written::Forgotten => Pair::remove(key),
            }
        })
    }
}

#[derive(Serialize, Deserialize)]
struct StoredSession<'a> {
    opened: GroupPosition,
    last_used: u64,
    settled: u64,
    #[serde(borrow)]
    decided: Vec<StoredDecided<'a>>,
}

#[derive(Serialize, Deserialize)]
struct StoredDecided<'a> {
    serial: u64,
    #[serde(borrow, with = "serde_bytes")]
    hash: &'a [u8],
    place: GroupPosition,
    rejected: Option<Rejection>,
    #[serde(borrow, with = "serde_bytes")]
    reply: Option<&'a [u8]>,
}

impl<'a> StoredSession<'a> {
    fn of(session: &'a Session) -> Self {
        let decided = session.decided.iter();
        planted!(SerialsNotStored, decided = Default::default());
        let decided = decided.map(|decided| {
            let (rejected, reply) = match &decided.outcome {
                Outcome::Accepted(Reply::Known(reply)) => (None, Some(&reply[..])),
                Outcome::Accepted(Reply::Forgotten) => (None, None),
                Outcome::Rejected(rejection) => (Some(rejection.clone()), None),
            };
            StoredDecided {
                serial: decided.serial,
                hash: decided.hash.as_bytes(),
                place: decided.place,
                rejected,
                reply,
            }
        });
        Self {
            opened: session.opened,
            last_used: session.last_used.as_ms(),
            settled: session.settled,
            decided: decided.collect(),
        }
    }

    /// Returns the record of a session that ended at `at`.
    const fn ended(at: LogTime) -> Self {
        let last_used = at.as_ms();
        Self { opened: GroupPosition(0, 0, 0), last_used, settled: EVERYTHING, decided: Vec::new() }
    }

    fn restore(self) -> Result<Session, String> {
        let mut reply_bytes = 0;
        let mut decided = VecDeque::with_capacity(self.decided.len());
        for stored in self.decided {
            if decided.back().is_some_and(|last: &Decided| last.serial >= stored.serial) {
                return Err("its serials are not in order".into());
            }
            let hash = <[u8; 16]>::try_from(stored.hash).map_err(|_| "a hash is not 16 bytes")?;
            let outcome = match (stored.rejected, stored.reply) {
                (Some(rejection), _) => Outcome::Rejected(rejection),
                (None, Some(reply)) => {
                    Outcome::Accepted(Reply::Known(Bytes::copy_from_slice(reply)))
                }
                (None, None) => Outcome::Accepted(Reply::Forgotten),
            };
            let (serial, place) = (stored.serial, stored.place);
            let hash = PayloadHash::from_bytes(hash);
            let one = Decided { serial, hash, place, outcome };
            reply_bytes += one.reply_bytes();
            decided.push_back(one);
        }
        Ok(Session {
            opened: self.opened,
            last_used: LogTime::from_ms(self.last_used),
            settled: self.settled,
            decided,
            reply_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Batch, CheckpointPairs, CheckpointReader, Outcomes, ShardKey};

    use super::*;

    /// Allows everything, and does nothing.
    #[derive(Debug)]
    struct Nothing;

    impl StateMachine for Nothing {
        fn apply(&mut self, _: &Batch<'_>, _: &mut Outcomes) {}

        fn begin_checkpoint(&mut self) -> CheckpointPairs {
            Box::new(std::iter::empty())
        }

        fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
            Ok(())
        }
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
            let hash = PayloadHash::of(&frame);
            sessions.evaluate(&frame, hash, position, LogTime::ZERO, &Nothing)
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
            let (hash, now) = (PayloadHash::of(&frame), LogTime::ZERO);
            let position = Position::origin(GroupId::new(0));
            sessions.evaluate(&frame, hash, position, now, &Nothing)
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
