//! A frame (one write) that can be proposed repeatedly and is applied at most once.
//!
//! The clones of an attempt share a *ticket*, which holds the frame's id and its consensus group.
//! The *pool* is the part of a session that assigns ids. A *shard* is a namespace.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;

use super::pool::{Pool, Start};
use super::window::SerialState;
use crate::{Frame, FrameId, GroupId, Health, ShardKey, Signer};

/// A frame with its id. Resume it to learn its outcome.
///
/// Clones are the same attempt: the frame is applied at most once, whichever is resumed. Keeping
/// an attempt blocks no other write; [`Session`](crate::Session) says how long it can be resumed.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub(super) frame: Frame,
    pub(super) ticket: Arc<Ticket>,
    /// The node's health at the last timeout, unless it was ready.
    pub(super) health: Option<Health>,
    /// The payloads with which the request was proposed before it was re-encoded, oldest first.
    pub(super) earlier_payloads: Vec<Bytes>,
}

impl Attempt {
    /// Creates an attempt: a frame that can be proposed repeatedly under one id. `ticket` holds
    /// that id, and the group that must decide it. If the namespace `shard` is known to have moved
    /// to another group, the frame names that group explicitly.
    #[inline]
    pub(super) fn new(ticket: Arc<Ticket>, shard: &ShardKey, payload: Bytes) -> Self {
        let state = ticket.state.lock();
        let shard = if state.is_redirected { shard.in_group(state.group) } else { shard.clone() };
        let frame = Frame::new(state.id, shard, payload);
        drop(state);
        Self { frame, ticket, health: None, earlier_payloads: Vec::new() }
    }

    /// Returns the frame as it is proposed.
    pub fn frame(&self) -> &Frame {
        self.ticket.pool.lock().keep_open();
        &self.frame
    }

    /// Replaces the payload with another encoding of the same request. The frame keeps its id, so a
    /// group applies at most one of the encodings, and resuming returns the decision on that one.
    #[must_use]
    pub fn reencoded(mut self, payload: Bytes) -> Self {
        let earlier = std::mem::replace(&mut self.frame.payload, payload);
        self.earlier_payloads.push(earlier);
        self
    }
}

/// The serial of an attempt, shared by its clones and released with the last of them.
pub(super) struct Ticket {
    pub(super) pool: Arc<Mutex<Pool>>,
    /// Locked before `pool`.
    state: Mutex<TicketState>,
}

struct TicketState {
    id: FrameId,
    /// The only group that may receive `id`.
    group: GroupId,
    /// Whether the frame must be addressed to `group`, because its namespace has moved.
    is_redirected: bool,
    signer: Option<Arc<Signer>>,
    /// The number of proposals in progress.
    running: u32,
    /// Whether a finished proposal may have reached the log.
    submitted: bool,
}

impl TicketState {
    fn may_commit(&self) -> bool {
        self.submitted || self.running > 0
    }
}

impl Ticket {
    /// Takes a new frame id from `pool`, and returns it as a *ticket*, which all retries of the
    /// frame share.
    ///
    /// The id is for use in `group`. If the namespace `shard` is known to have moved, the id is for
    /// its new group instead. Pass `None` as `shard` if the frame must go to `group` regardless.
    pub(super) fn new(pool: Arc<Mutex<Pool>>, group: GroupId, shard: Option<&ShardKey>) -> Self {
        let mut locked = pool.lock();
        let moved_to = shard.and_then(|shard| locked.moved_to(shard));
        let (group, is_redirected) = (moved_to.unwrap_or(group), moved_to.is_some());
        let (id, signer) = locked.assign(group);
        drop(locked);
        let state = TicketState { id, group, is_redirected, signer, running: 0, submitted: false };
        Self { pool, state: Mutex::new(state) }
    }

    /// Wraps a frame id that `pool` has already assigned in `group`, so that the frame can be
    /// retried under it. A *ticket* holds the id for an attempt and its clones.
    ///
    /// `Session::propose_all` sends many frames with bare ids. It calls this only for a frame that
    /// fails, to return an attempt to its caller.
    ///
    /// `submitted` says whether the frame may already have reached the log.
    pub(super) fn adopt(
        pool: &Arc<Mutex<Pool>>,
        group: GroupId,
        id: FrameId,
        submitted: bool,
    ) -> Self {
        let signer = pool.lock().signer(id.session);
        let state = TicketState { id, group, is_redirected: false, signer, running: 0, submitted };
        Self { pool: Arc::clone(pool), state: Mutex::new(state) }
    }

    /// Replaces the id `rejected` with one in `group`, to which `shard` has moved.
    pub(super) fn redirect(&self, rejected: FrameId, shard: &ShardKey, group: GroupId) {
        let mut state = self.state.lock();
        // A clone of the attempt may have followed the move already.
        if state.id != rejected {
            return;
        }
        let mut pool = self.pool.lock();
        (state.id, state.signer) = pool.follow_move((state.group, rejected), shard, group);
        // The rejection is final, so no earlier proposal can still be applied.
        (state.group, state.is_redirected, state.submitted) = (group, true, false);
    }

    pub(super) fn may_commit(&self) -> bool {
        self.state.lock().may_commit()
    }

    /// Replaces the id `ended`, whose session has ended. Returns `false` and keeps the id if the
    /// frame may already be committed with it.
    pub(super) fn renew(&self, ended: FrameId) -> io::Result<bool> {
        let mut state = self.state.lock();
        if state.id != ended {
            return Ok(true);
        }
        if state.may_commit() {
            return Ok(false);
        }
        let mut pool = self.pool.lock();
        pool.replace_ended(state.group, ended)?;
        (state.id, state.signer) = pool.assign(state.group);
        Ok(true)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.pool.lock().set(state.group, state.id, SerialState::Finished);
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Ticket").field(&self.state.lock().id).finish()
    }
}

/// One proposal of an attempt's frame to the backend. The attempt keeps its id while a try exists.
pub(super) struct Try<'a> {
    ticket: &'a Arc<Ticket>,
    id: FrameId,
    pub(super) group: GroupId,
    is_redirected: bool,
    pub(super) signer: Option<Arc<Signer>>,
    pub(super) start: Start,
    /// True from the start, because a cancelled proposal may have reached the log.
    submitted: bool,
    /// Whether the ticket is dropped right after this proposal, and so needs no update.
    is_last: bool,
}

impl<'a> Try<'a> {
    pub(super) fn begin(ticket: &'a Arc<Ticket>) -> Self {
        let mut state = ticket.state.lock();
        state.running += 1;
        let start = ticket.pool.lock().start(state.group, state.id);
        Self {
            ticket,
            id: state.id,
            group: state.group,
            is_redirected: state.is_redirected,
            signer: state.signer.clone(),
            start,
            submitted: true,
            is_last: false,
        }
    }

    /// Gives the frame its present id and group. A clone of the attempt may have changed them.
    #[inline]
    pub(super) fn address(&self, frame: &mut Frame) {
        frame.id = self.id;
        frame.settled = self.start.settled;
        if self.is_redirected {
            frame.shard = frame.shard.in_group(self.group);
        }
    }

    pub(super) fn end(mut self, submitted: bool) {
        self.submitted = submitted;
    }

    /// Ends the proposal with a final decision. The caller must drop its attempt next.
    pub(super) fn end_decided(mut self) {
        // Only a clone of the attempt could still use the ticket.
        self.is_last = Arc::strong_count(self.ticket) == 1;
    }
}

impl Drop for Try<'_> {
    fn drop(&mut self) {
        if self.is_last {
            return;
        }
        let mut state = self.ticket.state.lock();
        state.running -= 1;
        state.submitted |= self.submitted;
        if state.running == 0 {
            self.ticket.pool.lock().set(state.group, state.id, SerialState::Idle);
        }
    }
}
