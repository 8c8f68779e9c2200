//! Sessions assign ids to frames (writes), so that each frame is applied at most once.
//!
//! An *attempt* is a frame with its id, which the caller can propose again. Its clones share a
//! *ticket*, which holds the id. A *try* is one submission of the frame to the backend, with its
//! own timeout. A *shard* is a namespace; it can *move* from one consensus group to another.

mod attempt;
mod error;
mod pool;
mod proposal;
mod sequence;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::attempt::Attempt;
use self::attempt::{Ticket, Try};
pub use self::error::{SessionCloseError, SessionError};
use self::pool::{Pool, PooledSession};
pub use self::proposal::Proposal;
use futures_util::future::join_all;

use crate::{
    Backend, Commit, Decision, ErrorKind, Frame, GroupId, LogTime, Moved, ProposeError, Rejection,
    SessionId, ShardKey, Signer, planted,
};

/// The minimum time that a retry waits for its decision. Each try waits twice as long as the one
/// before, so without this minimum, a tiny `Backend::first_try` would cause a busy loop.
const TRY_MIN: Duration = Duration::from_millis(100);

/// The error for a retry that the group rejects because its id was used with another payload.
///
/// Nodes add the name of the calling client (the principal) to a payload. The same frame therefore
/// has other bytes when it is retried under another name.
const OTHER_PRINCIPAL: &str = "its id was first used by another principal, or with another payload; \
                               repeat it through the node or client that first got it";

/// Proposes payloads and numbers them, so that each is applied at most once.
///
/// Each payload is sent as a *frame*, whose id is a session id plus a serial number. The consensus
/// group remembers its decision on that id, and answers a retry with the same decision. If a
/// frame's outcome is unknown, the caller gets an [`Attempt`], with which it can retry under the
/// same id.
///
/// The session registers its id with each group on first use. If a group ends it for being idle,
/// the session takes a new session id. It then retries a frame that has failed with
/// [`ProposeError::SessionEnded`], unless an earlier try of that frame may have been decided.
///
/// Any number of tasks can share a session. For each session id, a group remembers the decisions on
/// up to [`SESSION_UNSETTLED_MAX`](crate::limits::SESSION_UNSETTLED_MAX) frames, counted from the
/// oldest attempt that still exists. When a session id is full, the session continues with another.
///
/// Keeping an attempt, for example in an error, therefore never blocks new frames. But its outcome
/// is not kept forever. It is forgotten when its session id has been unused for ten minutes. Once
/// 64 session ids are full, old attempts are also given up in favour of new frames. Resuming a
/// forgotten attempt returns [`SessionError::Unknown`].
///
/// The session follows a namespace that has [moved](Moved). A frame goes to another group only
/// after its group has rejected it, and then gets a new id.
///
/// If the groups require [signed](Backend::signer) frames, each id has its own key, which signs
/// every attempt.
///
/// Once the session and its attempts are dropped, it ends in the background. There is one
/// exception. A program that has read the session's [id](Self::id), or the [frame](Attempt::frame)
/// of an attempt, may still use that to repeat a write. The session then stays open until the idle
/// timeout. [`close`](Self::close) ends it in any case.
pub struct Session {
    backend: Arc<dyn Backend>,
    pool: Arc<Mutex<Pool>>,
}

impl Session {
    /// Creates a session with a unique id.
    ///
    /// # Errors
    ///
    /// The system has no random source.
    pub fn new(backend: Arc<dyn Backend>) -> io::Result<Self> {
        let pool = Pool::new(Arc::clone(&backend))?;
        Ok(Self { backend, pool: Arc::new(Mutex::new(pool)) })
    }

    /// Returns the id in current use. It changes when that id is full, has ended, or is closed.
    pub fn id(&self) -> SessionId {
        let mut pool = self.pool.lock();
        pool.keep_open();
        pool.current_id()
    }

    /// Returns the backend that this session proposes to.
    pub fn backend(&self) -> &Arc<dyn Backend> {
        &self.backend
    }

    /// Proposes `payload` to `shard` and waits until it is accepted and applied on this node.
    ///
    /// # Errors
    ///
    /// [`SessionError::Rejected`] also covers operations that the built-in store refuses.
    /// [`SessionError::Unknown`] holds the attempt, which can be [resumed](Self::resume).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, and the frame cannot be retried under its
    /// id. Use [`begin`](Self::begin) and [`resume`](Self::resume) if that matters.
    pub async fn propose(
        &self,
        shard: &ShardKey,
        payload: impl Into<Bytes> + Send,
        within: Duration,
    ) -> Result<Commit, SessionError> {
        let attempt = self.begin(shard, payload, None);
        self.resume(attempt, within).await
    }

    /// Gives `payload` an id without proposing it yet.
    ///
    /// `valid_until` is a deadline on the replicated clock of one group, and means nothing in
    /// another. A frame that has it therefore does not follow a move: it goes to the group of
    /// `shard`, which may reject it as [moved](Moved).
    pub fn begin(
        &self,
        shard: &ShardKey,
        payload: impl Into<Bytes>,
        valid_until: Option<LogTime>,
    ) -> Attempt {
        let follows_move = valid_until.is_none();
        let ticket = self.ticket(shard, follows_move);
        let mut attempt = Attempt::new(ticket, shard, payload.into());
        attempt.frame.valid_until = valid_until;
        attempt
    }

    /// Assigns a new frame id for a write to `shard`, and returns the ticket that holds it.
    ///
    /// With `follows_move`, the id is for the group to which the namespace is known to have moved.
    /// Otherwise it is for the group that the backend names for `shard`.
    fn ticket(&self, shard: &ShardKey, follows_move: bool) -> Arc<Ticket> {
        let group = self.backend.group(shard);
        Arc::new(Ticket::new(Arc::clone(&self.pool), group, follows_move.then_some(shard)))
    }

    /// Proposes the frame of an attempt, for the first time or again.
    ///
    /// # Errors
    ///
    /// [`SessionError::Unknown`] returns the attempt for another retry. All other errors are final.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. Keep a clone of the attempt to resume it
    /// under the same id. Without a clone, the session lets the group forget the decision.
    pub async fn resume(
        &self,
        mut attempt: Attempt,
        within: Duration,
    ) -> Result<Commit, SessionError> {
        let decision = self.run(&mut attempt, within).await?;
        let decision = self.judge(&attempt.frame, decision)?;
        self.expect_commit(attempt, decision)
    }

    /// Like [`resume`](Self::resume), but an operation that the state machine has
    /// [refused](Backend::refusal) returns its commit, not an error. Use this to decode the reply
    /// yourself.
    ///
    /// # Errors
    ///
    /// As [`resume`](Self::resume).
    ///
    /// # Cancel safety
    ///
    /// As [`resume`](Self::resume).
    pub async fn commit(
        &self,
        mut attempt: Attempt,
        within: Duration,
    ) -> Result<Commit, SessionError> {
        let decision = self.run(&mut attempt, within).await?;
        self.expect_commit(attempt, decision)
    }

    /// Like [`resume`](Self::resume), but returns a rejection and a timeout as a [`Decision`].
    ///
    /// After [`Decision::Timeout`], call this again with the same attempt.
    ///
    /// # Errors
    ///
    /// The frame could not be proposed. [`SessionError::may_commit`] says whether it may have been
    /// applied nevertheless.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a timeout does.
    pub async fn decide(
        &self,
        attempt: &Attempt,
        within: Duration,
    ) -> Result<Decision, SessionError> {
        let mut attempt = attempt.clone();
        let decision = self.run(&mut attempt, within).await?;
        self.judge(&attempt.frame, decision)
    }

    /// Turns the acceptance of a frame into a rejection if the state machine has refused it.
    ///
    /// Consensus may accept a frame whose operation the store then refuses, as after a failed
    /// compare. Only the reply shows that, so this fails if the group no longer has the reply.
    fn judge(&self, frame: &Frame, decision: Decision) -> Result<Decision, SessionError> {
        let Decision::Accept(commit) = decision else { return Ok(decision) };
        match self.backend.refusal(frame, &commit.reply) {
            None => Ok(Decision::Accept(commit)),
            Some((ErrorKind::ReplyLost, _)) => {
                Err(SessionError::ReplyLost { position: commit.position })
            }
            Some((kind, reason)) => {
                Ok(Decision::Reject(Rejection::NotApplied { kind, reason, commit: commit.into() }))
            }
        }
    }

    /// Returns the commit of an accepted frame, and turns any other decision into an error. If the
    /// outcome is unknown, the error holds `attempt`, so that the caller can resume it.
    fn expect_commit(&self, attempt: Attempt, decision: Decision) -> Result<Commit, SessionError> {
        match decision {
            Decision::Accept(commit) => Ok(commit),
            Decision::Reject(rejection) => Err(SessionError::Rejected(rejection)),
            Decision::Timeout | Decision::Undecided => {
                Err(SessionError::timed_out(attempt, self.backend.health()))
            }
        }
    }

    /// Proposes the frame until it has a final decision, or `within` has passed.
    ///
    /// Each try that times out is followed by one that waits twice as long. The frame gets a new id
    /// if its namespace has moved, or if its session has ended before the frame could be applied.
    async fn run(&self, attempt: &mut Attempt, within: Duration) -> Result<Decision, SessionError> {
        let now = self.backend.now();
        let deadline = deadline_after(now, within);
        // The current try lasts `span`, and ends at `until`. Only the first try can reuse the clock
        // reading, which it takes from `started_at`.
        let mut span = self.backend.first_try(&attempt.frame.shard, within);
        let (mut until, mut started_at) = (deadline.min(deadline_after(now, span)), Some(now));
        loop {
            let error = match self.submit(attempt, started_at.take(), until).await {
                // The group has decided this id with another payload. The payload may have changed
                // between tries, as when a field was omitted for an older node. So propose the
                // earlier payloads, newest first. The group answers the one that it has decided
                // with that decision.
                Ok(Decision::Reject(Rejection::IdReused)) => match attempt.earlier_payloads.pop() {
                    Some(earlier) => {
                        attempt.frame.payload = earlier;
                        continue;
                    }
                    // No payload matches, yet only this attempt uses the id. Nodes add the client's
                    // name to a payload, so an earlier try must have had another name. It may have
                    // been applied, so do not report a rejection.
                    None => ProposeError::Invalid { reason: OTHER_PRINCIPAL.into() },
                },
                // If the namespace has moved, take a new id in its new group, and try there.
                Ok(Decision::Reject(rejection)) => match redirection(&attempt.frame, &rejection) {
                    Some(group) => {
                        attempt.ticket.redirect(attempt.frame.id, &attempt.frame.shard, group);
                        if self.backend.now() < deadline {
                            continue;
                        }
                        // Report a timeout, not a rejection: a clone of the attempt may still
                        // propose the frame in the new group.
                        return Ok(Decision::Timeout);
                    }
                    None => return Ok(Decision::Reject(rejection)),
                },
                Ok(Decision::Timeout | Decision::Undecided) if until < deadline => {
                    (span, until) = next_try(span, until, deadline);
                    continue;
                }
                Ok(Decision::Timeout | Decision::Undecided) => {
                    // A deliberate bug that the tests must catch, absent from normal builds: it
                    // sends a frame that may have been applied to a second group.
                    planted!(UnknownFollowsMove, {
                        let (mut shard, id) = (attempt.frame.shard.clone(), attempt.frame.id);
                        shard.clear_address();
                        let level = crate::Consistency::Local;
                        if let Ok(at) = self.backend.read_barrier(&shard, level, within).await
                            && at.group != self.backend.group(&attempt.frame.shard)
                        {
                            attempt.ticket.redirect(id, &shard, at.group);
                        }
                    });
                    return Ok(Decision::Timeout);
                }
                Ok(accept) => return Ok(accept),
                // Continue in a new session. `renew` returns `false` if an earlier try may have
                // been applied, because a new id could then apply the frame twice.
                Err(ProposeError::SessionEnded) if self.backend.now() < deadline => {
                    match attempt.ticket.renew(attempt.frame.id) {
                        Ok(true) => continue,
                        Ok(false) => ProposeError::SessionEnded,
                        Err(error) => signing_error(error),
                    }
                }
                // A try that reaches no node in its time ends with an error instead of a timeout.
                // So retry after an error in the last quarter of a try, if the call has time left.
                Err(_)
                    if until < deadline
                        && deadline_after(self.backend.now(), span / 4) >= until =>
                {
                    (span, until) = next_try(span, until, deadline);
                    continue;
                }
                Err(error) => error,
            };
            return Err(SessionError::failed(attempt.clone(), error));
        }
    }

    /// Makes one try: proposes the frame, after opening its session in the group if necessary.
    /// `now` is the current time, if the caller has just read it.
    ///
    /// The attempt's `ticket` holds the frame's id, and is shared with the attempt's clones.
    /// `this_try.end(true)` records in it that the frame may have reached the log. Such a frame
    /// must keep its id, or a retry could apply it twice.
    async fn submit(
        &self,
        attempt: &mut Attempt,
        now: Option<Instant>,
        deadline: Instant,
    ) -> Result<Decision, ProposeError> {
        let Attempt { frame, ticket, .. } = attempt;
        let this_try = Try::begin(ticket);
        // Copy the ticket's current id and group into the frame.
        this_try.address(frame);
        if this_try.start.needs_opening {
            let opened = self
                .open(&ticket.pool, frame, (this_try.group, this_try.signer.as_deref()), deadline)
                .await;
            // `Ok(false)` means that the opening has timed out. The frame itself was not sent.
            if opened != Ok(true) {
                this_try.end(false);
                return opened.map(|_| Decision::Timeout);
            }
        }
        if let Err(error) = sign(this_try.signer.as_deref(), std::slice::from_mut(frame)) {
            this_try.end(false);
            return Err(error);
        }
        // Opening and signing take time, so `now` is stale after either.
        let now = now.filter(|_| !this_try.start.needs_opening && this_try.signer.is_none());
        let left = deadline.saturating_duration_since(now.unwrap_or_else(|| self.backend.now()));
        let outcome = self.backend.propose(frame.clone(), left).await;
        match &outcome {
            Ok(Decision::Reject(why)) if redirection(frame, why).is_some() => this_try.end(false),
            // The id was decided with another payload, which may have been applied.
            Ok(Decision::Reject(Rejection::IdReused)) => this_try.end(true),
            Ok(Decision::Accept(_) | Decision::Reject(_)) => this_try.end_decided(),
            Ok(Decision::Timeout | Decision::Undecided) => this_try.end(true),
            Err(error) => this_try.end(error.may_commit()),
        }
        outcome
    }

    /// Ends the session in every group that it used. Later proposals get a new id.
    ///
    /// Frames in flight are either decided first or fail with [`ProposeError::SessionEnded`].
    ///
    /// # Errors
    ///
    /// A group may not have received the request. It ends the session after the idle timeout.
    ///
    /// # Cancel safety
    ///
    /// A dropped future may leave the session open in some groups, as an error does.
    pub async fn close(&self, within: Duration) -> Result<(), SessionCloseError> {
        let sessions = self.pool.lock().drain().map_err(signing_error)?;
        let mut closing = Vec::new();
        for close in sessions.iter().flat_map(PooledSession::close_frames) {
            closing.push(self.backend.propose(close.map_err(signing_error)?, within));
        }
        // Close concurrently, so that a failure in one group does not affect the others.
        join_all(closing).await.into_iter().try_for_each(|answer| match answer {
            Ok(Decision::Accept(_)) | Err(ProposeError::SessionEnded) => Ok(()),
            Ok(_) => Err(SessionCloseError::Timeout),
            Err(error) => Err(error.into()),
        })
    }

    /// Opens the session of `frame` in its group. Returns false on a timeout.
    async fn open(
        &self,
        pool: &Mutex<Pool>,
        frame: &Frame,
        (group, signer): (GroupId, Option<&Signer>),
        deadline: Instant,
    ) -> Result<bool, ProposeError> {
        loop {
            let open = match signer {
                Some(signer) => {
                    let open = signer.open_session(&frame.shard, &self.backend.status());
                    let open = pool.lock().opening(group, open.map_err(signing_error)?);
                    open.ok_or(ProposeError::SessionEnded)?
                }
                None => Frame::open_session(frame.id.session, frame.shard.clone()),
            };
            let left = deadline.saturating_duration_since(self.backend.now());
            match self.backend.propose(open.clone(), left).await? {
                Decision::Accept(_) => {
                    pool.lock().mark_opened(group, frame.id.session, &frame.shard);
                    return Ok(true);
                }
                // The frame is not proposed. The next attempt retries the opening.
                Decision::Timeout | Decision::Undecided => return Ok(false),
                // The log time of an idle group was stale. This decision updated it, so retry.
                Decision::Reject(Rejection::Expired)
                    if signer.is_some() && self.backend.now() < deadline =>
                {
                    pool.lock().forget_opening(group, &open)
                }
                Decision::Reject(rejection) => {
                    pool.lock().replace_ended(group, frame.id).map_err(signing_error)?;
                    return Err(ProposeError::Invalid {
                        reason: format!("the session could not be opened: {rejection}"),
                    });
                }
            }
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.pool.lock().current_id())
            .finish_non_exhaustive()
    }
}

/// Returns the group in which to propose a rejected frame again, if any.
fn redirection(frame: &Frame, rejection: &Rejection) -> Option<GroupId> {
    // `valid_until` has no meaning in the log time of another group.
    Moved::from_rejection(rejection).filter(|_| frame.valid_until.is_none()).map(|moved| moved.to)
}

/// Returns the duration and the deadline of the next try. It lasts twice as long as the previous
/// try, which had the duration `span` and ended at `until`.
fn next_try(span: Duration, until: Instant, deadline: Instant) -> (Duration, Instant) {
    let span = span.saturating_mul(2).max(TRY_MIN);
    (span, deadline.min(deadline_after(until, span)))
}

/// Returns the end of a timeout. If that overflows, the caller waits for one day.
fn deadline_after(now: Instant, within: Duration) -> Instant {
    now.checked_add(within).unwrap_or(now + Duration::from_secs(24 * 60 * 60))
}

fn sign(signer: Option<&Signer>, frames: &mut [Frame]) -> Result<(), ProposeError> {
    signer.map_or(Ok(()), |signer| signer.sign(frames)).map_err(signing_error)
}

fn signing_error(error: io::Error) -> ProposeError {
    ProposeError::Invalid { reason: error.to_string() }
}
