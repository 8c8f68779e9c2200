//! The replicated sessions behind one `Session`, and the choice among them.
//!
//! A frame's id is a session id plus a *serial* number. A group remembers the decision on each
//! serial until the writer *settles* it, which says that it needs the decision no more. A session
//! may have only a limited number of unsettled serials, so the pool adds sessions as needed.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use super::window::{SerialState, Window};
use crate::{Backend, Frame, FrameId, GroupId, SessionId, ShardKey, Signer};

/// The pool size from which idle attempts are evicted to free capacity.
///
/// An attempt that the application keeps ties up a full window of answers on every node. This
/// limit bounds that memory to a few megabytes for each group.
const EVICT_FROM_SESSIONS: usize = 64;

/// The number of moved namespaces whose groups a session remembers. For any other, the first frame
/// costs a rejection in the home group.
const MOVES_MAX: usize = 64 << 10;

/// Assigns frame ids so that no session exceeds its limit of unsettled serials.
pub(super) struct Pool {
    backend: Arc<dyn Backend>,
    /// Never empty; the most recently used session comes first.
    sessions: Vec<PooledSession>,
    /// The last known groups of namespaces that have moved.
    moves: HashMap<ShardKey, GroupId>,
    /// Whether the sessions outlive the pool.
    stays_open: bool,
}

pub(super) struct PooledSession {
    id: SessionId,
    signer: Option<Arc<Signer>>,
    /// The groups in which the session is open, each with one of its shards.
    opened: BTreeMap<GroupId, ShardKey>,
    /// The signed open frame for each group, until the group rejects it as expired.
    openings: BTreeMap<GroupId, Frame>,
    next_serial: u64,
    /// One for each group, so that a group without a leader delays no other.
    windows: BTreeMap<GroupId, Window>,
}

/// The state of a frame's session when a proposal starts.
pub(super) struct Start {
    pub(super) needs_opening: bool,
    /// The group may forget the serials below this one.
    pub(super) settled: u64,
}

impl Pool {
    pub(super) fn new(backend: Arc<dyn Backend>) -> io::Result<Self> {
        let sessions = vec![PooledSession::new(&*backend)?];
        Ok(Self { backend, sessions, moves: HashMap::new(), stays_open: false })
    }

    /// Records that the program knows an id, and may use it after the pool is gone.
    pub(super) fn keep_open(&mut self) {
        self.stays_open = true;
    }

    pub(super) fn current_id(&self) -> SessionId {
        self.sessions[0].id
    }

    /// Returns the group that `shard` is known to have moved to. Returns `None` for a key that is
    /// already addressed to a specific group.
    #[inline]
    pub(super) fn moved_to(&self, shard: &ShardKey) -> Option<GroupId> {
        if self.moves.is_empty() || shard.address().is_some() {
            return None;
        }
        self.moves.get(shard).copied()
    }

    /// [Assigns](Self::assign) a new frame id in `group`, to which the namespace `shard` has moved.
    /// Returns the id, and the signer of its session if frames are signed.
    ///
    /// Also marks the id `rejected` as finished, so that `old_group` may forget its decision.
    /// Remembers the move, so that later frames go straight to `group`.
    pub(super) fn follow_move(
        &mut self,
        (old_group, rejected): (GroupId, FrameId),
        shard: &ShardKey,
        group: GroupId,
    ) -> (FrameId, Option<Arc<Signer>>) {
        self.set(old_group, rejected, SerialState::Finished);
        // `moves` is only a cache: a forgotten move costs one more rejection.
        if self.moves.len() == MOVES_MAX {
            self.moves.clear();
        }
        self.moves.insert(shard.clone(), group);
        self.assign(group)
    }

    /// Returns a new frame id for `group`, and the signer of its session.
    pub(super) fn assign(&mut self, group: GroupId) -> (FrameId, Option<Arc<Signer>>) {
        // If no session can be created, the group refuses the frame as overloaded.
        let at = self.find_room(group).unwrap_or(0);
        if at > 0 {
            self.sessions[..=at].rotate_right(1);
        }
        let session = &mut self.sessions[0];
        let serial = session.next_serial;
        session.next_serial += 1;
        session.window(group).push(serial);
        (FrameId { session: session.id, serial }, session.signer.clone())
    }

    fn find_room(&mut self, group: GroupId) -> io::Result<usize> {
        let sessions = &mut self.sessions;
        if let Some(at) = sessions.iter_mut().position(|it| !it.window(group).is_full()) {
            return Ok(at);
        }
        if sessions.len() >= EVICT_FROM_SESSIONS
            && let Some(at) = sessions.iter_mut().rposition(|it| it.window(group).evict_oldest())
        {
            return Ok(at);
        }
        sessions.push(PooledSession::new(&*self.backend)?);
        Ok(sessions.len() - 1)
    }

    /// Returns the signing key of a session, or `None` if it has none or has left the pool.
    pub(super) fn signer(&mut self, id: SessionId) -> Option<Arc<Signer>> {
        self.session(id)?.signer.clone()
    }

    /// Protects `id` from eviction while it is proposed.
    pub(super) fn start(&mut self, group: GroupId, id: FrameId) -> Start {
        let Some(session) = self.session(id.session) else {
            // A session that has left the pool is never opened again.
            return Start { needs_opening: false, settled: 0 };
        };
        let window = session.window(group);
        window.set(id.serial, SerialState::Running);
        let settled = window.oldest().map_or(id.serial, |oldest| oldest.min(id.serial));
        Start { needs_opening: !session.opened.contains_key(&group), settled }
    }

    pub(super) fn set(&mut self, group: GroupId, id: FrameId, state: SerialState) {
        if let Some(session) = self.session(id.session) {
            session.window(group).set(id.serial, state);
        }
    }

    /// Returns the open frame to propose: an earlier one that may still be valid, or else `open`.
    ///
    /// A malicious node could report a future log time, keep the open frame that is signed for that
    /// time, and use it later to replay the session. A session therefore has only one valid open
    /// frame per group, and writes only after the group has accepted that frame.
    pub(super) fn opening(&mut self, group: GroupId, open: Frame) -> Option<Frame> {
        Some(self.session(open.id.session)?.openings.entry(group).or_insert(open).clone())
    }

    pub(super) fn forget_opening(&mut self, group: GroupId, expired: &Frame) {
        if let Some(session) = self.session(expired.id.session) {
            session.openings.retain(|of, it| (*of, it.valid_until) != (group, expired.valid_until));
        }
    }

    pub(super) fn mark_opened(&mut self, group: GroupId, id: SessionId, shard: &ShardKey) {
        if let Some(session) = self.session(id) {
            session.opened.insert(group, shard.clone());
        }
    }

    /// Replaces the session of `id`, which `group` has answered with `SessionEnded`.
    pub(super) fn replace_ended(&mut self, group: GroupId, id: FrameId) -> io::Result<()> {
        // Another attempt may have replaced it already.
        let Some(at) = self.sessions.iter().position(|it| it.id == id.session) else {
            return Ok(());
        };
        // An evicted serial gets the same answer from a session that is still open.
        if self.sessions[at].window(group).oldest().is_some_and(|oldest| oldest <= id.serial) {
            self.sessions[at] = PooledSession::new(&*self.backend)?;
            self.sessions[..=at].rotate_right(1);
        }
        Ok(())
    }

    /// Replaces all sessions with a new one and returns them, unless none was opened.
    pub(super) fn drain(&mut self) -> io::Result<Vec<PooledSession>> {
        if self.sessions.iter().all(|session| session.opened.is_empty()) {
            return Ok(Vec::new());
        }
        let new = vec![PooledSession::new(&*self.backend)?];
        Ok(std::mem::replace(&mut self.sessions, new))
    }

    fn session(&mut self, id: SessionId) -> Option<&mut PooledSession> {
        self.sessions.iter_mut().find(|session| session.id == id)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if !self.stays_open {
            // A session whose frame cannot be signed ends after the idle timeout.
            let frames = self.sessions.iter().flat_map(PooledSession::close_frames).flatten();
            frames.for_each(|close| self.backend.end_session(close));
        }
    }
}

impl PooledSession {
    fn new(backend: &dyn Backend) -> io::Result<Self> {
        let signer = backend.signer()?.map(Arc::new);
        let id = match &signer {
            Some(signer) => signer.session(),
            None => SessionId::random()?,
        };
        Ok(Self {
            id,
            signer,
            opened: BTreeMap::new(),
            openings: BTreeMap::new(),
            next_serial: 1,
            windows: BTreeMap::new(),
        })
    }

    /// Returns the frames that end the session in the groups in which it is open.
    pub(super) fn close_frames(&self) -> impl Iterator<Item = io::Result<Frame>> {
        self.opened.values().map(|shard| {
            let mut close = Frame::close_session(self.id, shard.clone());
            if let Some(signer) = &self.signer {
                signer.sign(std::slice::from_mut(&mut close))?;
            }
            Ok(close)
        })
    }

    fn window(&mut self, group: GroupId) -> &mut Window {
        self.windows.entry(group).or_default()
    }
}
