//! Proposes any number of payloads in order. A *chunk* holds the frames (writes) that are in flight
//! to one consensus group. A frame is *open* until it has an outcome.
//!
//! ```text
//!   payloads -> a chunk for each group -> propose_many until decided -> outcomes, in order
//! ```
//!
//! Each call uses a session of its own, so it tracks plain frames. It creates an [`Attempt`] only
//! for a frame that fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;

use super::attempt::{Attempt, Ticket};
use super::error::SessionError;
use super::window::SerialState;
use super::{Session, deadline_after, redirection, sign, signing_error};
use crate::limits::{RUN_BYTES_MAX, SESSION_UNSETTLED_MAX};
use crate::support::Backoff;
use crate::{Commit, Decision, Frame, GroupId, ProposeError, ShardKey};

/// A chunk is full with this many frames, which one session id can hold, or with this many bytes.
const CHUNK_FRAMES: usize = SESSION_UNSETTLED_MAX;
const CHUNK_BYTES: usize = RUN_BYTES_MAX;

/// Limits the frames in flight to all groups together, in multiples of a full chunk.
const FULL_CHUNKS: usize = 16;

type Outcome = Result<Commit, SessionError>;

/// A frame that has an id, but no outcome yet.
struct Open {
    /// The index of its payload in the caller's sequence.
    index: usize,
    frame: Frame,
    /// Whether the frame may have reached the log.
    may_commit: bool,
}

impl Session {
    /// Proposes any number of payloads in order, and calls `report` with the index and the outcome
    /// of each.
    ///
    /// The call sends the frames in chunks of about a thousand frames or a megabyte. Each group has
    /// one chunk in flight at a time, and the call reads no further ahead in `payloads`. A chunk is
    /// sent only when it is full or `payloads` ends.
    ///
    /// The call retries through a failover, and each frame is applied at most once. It times out
    /// when a group decides none of its frames for `within`.
    ///
    /// The frames of one group are decided in order; groups are independent. A namespace that has
    /// [moved](crate::Moved) keeps the order only among its own frames, and not during its move.
    /// The frames are no transaction, and those of other callers may come between them.
    ///
    /// Each call opens a session id of its own, so use [`propose`](Self::propose) for a single
    /// frame.
    ///
    /// # Errors
    ///
    /// The call fails with the error of the first frame that is not accepted, or whose operation
    /// the built-in store refuses. All frames before it are accepted. **Later frames of the chunks
    /// in flight may be applied, too.**
    ///
    /// `report` gets the outcomes in the order of the payloads, including this error. A payload
    /// without a report was not applied, and never will be.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcomes unknown for the payloads that were taken and not yet
    /// reported. Each group applies a prefix of its share of them, possibly none or all.
    pub async fn propose_all<P: Into<Bytes>>(
        &self,
        payloads: impl IntoIterator<Item = (ShardKey, P)>,
        within: Duration,
        mut report: impl FnMut(usize, &Result<Commit, SessionError>),
    ) -> Result<(), SessionError> {
        // Other tasks could fill the window of a shared id, or close it in the middle of a chunk.
        let own = Self::new(Arc::clone(self.backend()));
        let own = own.map_err(|error| SessionError::Propose(signing_error(error)))?;
        let mut payloads = payloads.into_iter().fuse().enumerate();
        loop {
            let numbered =
                payloads.by_ref().map(|(at, (shard, it))| own.number(at, shard, it.into()));
            let chunks = next_chunks(numbered);
            if chunks.is_empty() {
                return Ok(());
            }
            let mut first_error = None;
            for (index, outcome) in own.decide_chunks(chunks, within).await {
                report(index, &outcome);
                first_error = first_error.or_else(|| outcome.err());
            }
            first_error.map_or(Ok(()), Err)?;
        }
    }

    /// Builds the frame for the payload at `index` of the caller's sequence, with a new id. Returns
    /// it with the group that must decide it, which is the new group if `shard` is known to have
    /// moved.
    fn number(&self, index: usize, mut shard: ShardKey, payload: Bytes) -> (GroupId, Open) {
        let (mut group, mut pool) = (self.backend.group(&shard), self.pool.lock());
        if let Some(moved_to) = pool.moved_to(&shard) {
            (group, shard) = (moved_to, shard.in_group(moved_to));
        }
        let frame = Frame::new(pool.assign(group).0, shard, payload);
        (group, Open { index, frame, may_commit: false })
    }

    /// Returns an attempt with which the caller can learn the outcome of a frame for `group`.
    fn attempt(&self, group: GroupId, Open { frame, may_commit, .. }: Open) -> Attempt {
        let ticket = Ticket::adopt(&self.pool, group, frame.id, may_commit);
        Attempt::new(Arc::new(ticket), &frame.shard, frame.payload)
    }

    /// Proposes the chunks concurrently. Returns each outcome with the index of its payload, in the
    /// order of the payloads.
    ///
    /// Frames whose namespace has moved form new chunks for their new groups, and are proposed
    /// again.
    async fn decide_chunks(&self, mut chunks: Chunks, within: Duration) -> Vec<(usize, Outcome)> {
        let (mut outcomes, mut deadline) = (Vec::new(), None);
        while !chunks.is_empty() {
            let deciding = chunks.into_values().map(|chunk| self.decide_chunk(chunk, within));
            let mut moved = Vec::new();
            for mut chunk in join_all(deciding).await {
                outcomes.append(&mut chunk.outcomes);
                moved.append(&mut chunk.moved);
            }
            moved.sort_by_key(|(_, open)| open.index);
            chunks = Chunks::new();
            for (group, open) in moved {
                // While a move is under way, the old and the new group each redirect to the other.
                // So follow redirections only for `within`, counted from the first one.
                let now = self.backend().now();
                if now < *deadline.get_or_insert_with(|| deadline_after(now, within)) {
                    chunks.entry(group).or_insert_with(|| Chunk::new(group)).open.push(open);
                } else {
                    let (index, attempt) = (open.index, self.attempt(group, open));
                    let health = self.backend().health();
                    outcomes.push((index, Err(SessionError::timed_out(attempt, health))));
                }
            }
        }
        outcomes.sort_unstable_by_key(|(index, _)| *index);
        outcomes
    }

    /// Proposes the open frames of a chunk until none is left.
    async fn decide_chunk(&self, mut chunk: Chunk, within: Duration) -> Chunk {
        let backend = self.backend();
        let mut deadline = deadline_after(backend.now(), within);
        // A client leaves a node that is cut off only after a timeout, so one try is not enough.
        let mut timeouts = Backoff::new(within / 4, within);
        let mut frames_max = CHUNK_FRAMES;
        while !chunk.open.is_empty() {
            let count = chunk.leading_run().min(frames_max);
            let until = deadline.min(deadline_after(backend.now(), timeouts.pause()));
            let answer = match self.open_id_of(chunk.group, &chunk.open[0].frame, until).await {
                Ok(true) => self.submit_many(chunk.group, &mut chunk.open[..count], until).await,
                Ok(false) => Ok(Vec::new()),
                Err(error) => {
                    chunk.fail(self, |it| SessionError::failed(it, error.clone()));
                    break;
                }
            };
            match answer {
                Ok(decisions) if decisions.iter().any(is_final) => {
                    chunk.record(decisions, self);
                    deadline = deadline_after(backend.now(), within);
                }
                Ok(_) if backend.now() < deadline => {}
                Ok(_) => chunk.fail(self, |it| SessionError::timed_out(it, backend.health())),
                // A node admits all frames or none. Halving finds what fits, or the wrong frame.
                Err(
                    ProposeError::Overloaded { .. }
                    | ProposeError::TooLarge { .. }
                    | ProposeError::Invalid { .. },
                ) if count > 1 => frames_max = count / 2,
                Err(error) => chunk.fail(self, |it| SessionError::failed(it, error.clone())),
            }
        }
        chunk
    }

    /// Registers the frame's session with `group`, which takes frames only of sessions that it has
    /// opened. Returns `true` once the session is open, and `false` on a timeout.
    async fn open_id_of(
        &self,
        group: GroupId,
        frame: &Frame,
        deadline: Instant,
    ) -> Result<bool, ProposeError> {
        if !self.pool.lock().start(group, frame.id).needs_opening {
            return Ok(true);
        }
        let signer = self.pool.lock().signer(frame.id.session);
        self.open(&self.pool, frame, (group, signer.as_deref()), deadline).await
    }

    /// Proposes the frames in `open` once, and records whether they may have reached the log. They
    /// must all belong to `group`, and to one session that is already open there.
    async fn submit_many(
        &self,
        group: GroupId,
        open: &mut [Open],
        deadline: Instant,
    ) -> Result<Vec<Decision>, ProposeError> {
        let first = open[0].frame.id;
        // Each frame carries `settled`: the group may forget the decisions on lower serial numbers.
        let settled = self.pool.lock().start(group, first).settled;
        let signer = self.pool.lock().signer(first.session);
        let mut frames =
            Vec::from_iter(open.iter().map(|it| Frame { settled, ..it.frame.clone() }));
        sign(signer.as_deref(), &mut frames)?;
        let left = deadline.saturating_duration_since(self.backend().now());
        let answer = self.backend().propose_many(frames, left).await;
        // After `SessionEnded`, the frames may still have been decided in part: the session may
        // have ended after the first few.
        let is_refused =
            answer.as_ref().is_err_and(|it| !it.may_commit() && *it != ProposeError::SessionEnded);
        open.iter_mut().for_each(|it| it.may_commit |= !is_refused);
        answer
    }
}

type Chunks = BTreeMap<GroupId, Chunk>;

/// Sorts frames into one chunk per group, until one chunk is full or the total reaches
/// `FULL_CHUNKS`.
fn next_chunks(frames: impl Iterator<Item = (GroupId, Open)>) -> Chunks {
    let (mut chunks, mut all_bytes) = (Chunks::new(), 0);
    for (all_frames, (group, open)) in (1..).zip(frames) {
        let (bytes, chunk) =
            (open.frame.cost(), chunks.entry(group).or_insert_with(|| Chunk::new(group)));
        chunk.open.push(open);
        chunk.bytes += bytes;
        all_bytes += bytes;
        let is_full = |frames, bytes, chunks| {
            frames >= chunks * CHUNK_FRAMES || bytes >= chunks * CHUNK_BYTES
        };
        if is_full(chunk.open.len(), chunk.bytes, 1) || is_full(all_frames, all_bytes, FULL_CHUNKS)
        {
            break;
        }
    }
    chunks
}

const fn is_final(decision: &Decision) -> bool {
    matches!(decision, Decision::Accept(_) | Decision::Reject(_))
}

/// The frames that are in flight to one group.
struct Chunk {
    group: GroupId,
    /// The frames without an outcome, in the order of their payloads.
    open: Vec<Open>,
    outcomes: Vec<(usize, Outcome)>,
    /// The frames whose namespace has moved, each with the group that must now decide it.
    moved: Vec<(GroupId, Open)>,
    bytes: usize,
}

impl Chunk {
    const fn new(group: GroupId) -> Self {
        Self { group, open: Vec::new(), outcomes: Vec::new(), moved: Vec::new(), bytes: 0 }
    }

    /// Returns how many open frames at the front belong to the same session as the first.
    ///
    /// One call can propose only these together, because each session has its own signer. A chunk
    /// can span sessions when it collects moved frames from several groups.
    fn leading_run(&self) -> usize {
        let id = |open: &Open| open.frame.id.session;
        let first = self.open.first().map(id);
        self.open.iter().take_while(|it| Some(id(it)) == first).count()
    }

    /// Records the group's answer to one try. `self.open` lists the frames that have no outcome
    /// yet, and `decisions` belong to the first of them, in order.
    ///
    /// A frame with a final decision gets its outcome. A frame whose namespace has moved gets a new
    /// id, and goes to `moved`. Frames without a decision stay open for the next try.
    fn record(&mut self, decisions: Vec<Decision>, session: &Session) {
        self.outcomes.reserve(decisions.len());
        let (mut decisions, mut is_rejected) = (decisions.into_iter(), false);
        for mut open in std::mem::take(&mut self.open) {
            let (frame, decision) =
                (&mut open.frame, decisions.next().unwrap_or(Decision::Timeout));
            if let Decision::Reject(why) = &decision
                && let Some(group) = redirection(frame, why)
            {
                let rejected = (self.group, frame.id);
                frame.id = session.pool.lock().follow_move(rejected, &frame.shard, group).0;
                frame.shard = frame.shard.in_group(group);
                self.moved.push((group, Open { may_commit: false, ..open }));
                continue;
            }
            let outcome = match session.judge(frame, decision) {
                Ok(Decision::Accept(commit)) => Ok(commit),
                Ok(Decision::Reject(why)) => Err(SessionError::Rejected(why)),
                Err(error) => Err(error),
                Ok(Decision::Timeout | Decision::Undecided) => {
                    // Keep the frame for the next try. But the caller's sequence stops at its first
                    // rejection, so after one, keep only frames that may have reached the log.
                    // Their outcomes must still be reported.
                    self.open.extend((open.may_commit || !is_rejected).then_some(open));
                    continue;
                }
            };
            // The decision has arrived, so the group may forget it.
            session.pool.lock().set(self.group, frame.id, SerialState::Finished);
            is_rejected |= outcome.is_err();
            self.outcomes.push((open.index, outcome));
        }
    }

    /// Gives up on this chunk, the frames in flight to one group, after an error or a timeout.
    /// `error` builds a frame's outcome from an attempt with which the caller can resume that
    /// frame.
    ///
    /// `self.open` has the frames without an outcome. The first of them gets the error, and so does
    /// each later one that may have reached the log. The others had no effect, and are dropped
    /// without an outcome.
    fn fail(&mut self, session: &Session, error: impl Fn(Attempt) -> SessionError) {
        for (at, open) in self.open.drain(..).enumerate() {
            if at == 0 || open.may_commit {
                self.outcomes.push((open.index, Err(error(session.attempt(self.group, open)))));
            }
        }
    }
}
