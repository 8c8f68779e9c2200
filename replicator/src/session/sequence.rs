//! Proposes any number of payloads in order.
//!
//! ```text
//!   payloads -> a chunk for each group -> propose_many until decided -> outcomes, in order
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;

use super::attempt::{Attempt, Try};
use super::error::SessionError;
use super::{Session, deadline_after, redirection, sign, signing_error};
use crate::limits::{RUN_BYTES_MAX, SESSION_UNSETTLED_MAX};
use crate::support::Backoff;
use crate::{Commit, Decision, GroupId, ProposeError, ShardKey};

/// A chunk is full with this many frames, which one session id can hold, or with this many bytes.
const CHUNK_FRAMES: usize = SESSION_UNSETTLED_MAX;
const CHUNK_BYTES: usize = RUN_BYTES_MAX;

/// The chunks of all groups together hold as much as this many full ones.
const FULL_CHUNKS: usize = 16;

type Outcome = Result<Commit, SessionError>;

/// An attempt, and the index of its payload.
type Numbered = (usize, Attempt);

impl Session {
    /// Proposes any number of payloads in order, and calls `report` with the index and the outcome
    /// of each.
    ///
    /// The call sends the frames in chunks of about a thousand frames or a megabyte, one for each
    /// group at a time, and takes no more from `payloads` than that. A chunk leaves only when it is
    /// full or `payloads` ends. The call retries through a failover,
    /// and each frame is applied at most once. It gives up when a group decides none of its frames
    /// for `within`.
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
    /// The first frame that is not accepted ends the call with its error, also one that the
    /// built-in store refuses. All frames before it are accepted. **Later frames of the chunks in
    /// flight may be applied, too.** `report` gets the outcomes in the order of the payloads, this
    /// error among them. A payload without a report was not applied, and never will be.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcomes unknown for the payloads that were taken and not yet
    /// reported. Each group applies its first few of them, possibly none or all.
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
            let begun =
                payloads.by_ref().map(|(at, (shard, it))| (at, own.begin(&shard, it, None)));
            let chunks = next_chunks(begun);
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

    /// Returns the outcomes in the order of the payloads.
    async fn decide_chunks(&self, mut chunks: Chunks, within: Duration) -> Vec<(usize, Outcome)> {
        let (mut outcomes, mut deadline) = (Vec::new(), None);
        while !chunks.is_empty() {
            let deciding = chunks.into_values().map(|chunk| self.decide_chunk(chunk, within));
            let mut moved = Vec::new();
            for mut chunk in join_all(deciding).await {
                outcomes.append(&mut chunk.outcomes);
                moved.append(&mut chunk.moved);
            }
            moved.sort_by_key(|(index, _)| *index);
            chunks = Chunks::new();
            for (index, attempt) in moved {
                // Two groups name each other while a move is under way.
                let now = self.backend().now();
                if now < *deadline.get_or_insert_with(|| deadline_after(now, within)) {
                    chunks.entry(attempt.ticket.group()).or_default().open.push((index, attempt));
                } else {
                    let health = self.backend().health();
                    outcomes.push((index, Err(SessionError::timed_out(attempt, health))));
                }
            }
        }
        outcomes.sort_by_key(|(index, _)| *index);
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
            let answer = match self.open_id_of(&mut chunk.open[0].1, until).await {
                Ok(true) => self.submit_many(&mut chunk.open[..count], until).await,
                Ok(false) => Ok(Vec::new()),
                Err(error) => {
                    chunk.fail(|it| SessionError::failed(it, error.clone()));
                    break;
                }
            };
            match answer {
                Ok(decisions) if decisions.iter().any(is_final) => {
                    chunk.record(decisions, self);
                    deadline = deadline_after(backend.now(), within);
                }
                Ok(_) if backend.now() < deadline => {}
                Ok(_) => chunk.fail(|it| SessionError::timed_out(it, backend.health())),
                // A node admits all frames or none. Halving finds what fits, or the wrong frame.
                Err(
                    ProposeError::Overloaded { .. }
                    | ProposeError::TooLarge { .. }
                    | ProposeError::Invalid { .. },
                ) if count > 1 => frames_max = count / 2,
                Err(error) => chunk.fail(|it| SessionError::failed(it, error.clone())),
            }
        }
        chunk
    }

    /// Opens the session id of an attempt if necessary. Returns false on a timeout.
    async fn open_id_of(
        &self,
        attempt: &mut Attempt,
        deadline: Instant,
    ) -> Result<bool, ProposeError> {
        let this_try = Try::begin(&attempt.ticket);
        this_try.address(&mut attempt.frame);
        let opened = match this_try.start.needs_opening {
            true => self.open(&attempt.frame, &this_try, deadline).await,
            false => Ok(true),
        };
        this_try.end(false);
        opened
    }

    /// Proposes frames of one open id and one group once.
    async fn submit_many(
        &self,
        attempts: &mut [Numbered],
        deadline: Instant,
    ) -> Result<Vec<Decision>, ProposeError> {
        let (mut frames, mut tries) = (Vec::with_capacity(attempts.len()), Vec::new());
        for (_, Attempt { frame, ticket, .. }) in attempts {
            let this_try = Try::begin(ticket);
            this_try.address(frame);
            frames.push(frame.clone());
            tries.push(this_try);
        }
        let answer = match sign(tries[0].signer.as_deref(), &mut frames) {
            Ok(()) => {
                let left = deadline.saturating_duration_since(self.backend().now());
                self.backend().propose_many(frames, left).await
            }
            Err(error) => Err(error),
        };
        // The id may have ended after some of the frames.
        let is_refused =
            answer.as_ref().is_err_and(|it| !it.may_commit() && *it != ProposeError::SessionEnded);
        tries.into_iter().for_each(|this_try| this_try.end(!is_refused));
        answer
    }
}

type Chunks = BTreeMap<GroupId, Chunk>;

/// Takes attempts until one chunk is full, or all together are.
fn next_chunks(attempts: impl Iterator<Item = Numbered>) -> Chunks {
    let (mut chunks, mut all_bytes) = (Chunks::new(), 0);
    for (all_frames, (index, attempt)) in (1..).zip(attempts) {
        let (bytes, chunk) =
            (attempt.frame.cost(), chunks.entry(attempt.ticket.group()).or_default());
        chunk.open.push((index, attempt));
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
#[derive(Default)]
struct Chunk {
    /// The frames without an outcome, in order.
    open: Vec<Numbered>,
    outcomes: Vec<(usize, Outcome)>,
    /// The frames that another group must decide.
    moved: Vec<Numbered>,
    bytes: usize,
}

impl Chunk {
    /// Returns how many open frames have the id of the first. The frames that arrive from several
    /// groups may need more than one id, and each id has its own signer.
    fn leading_run(&self) -> usize {
        let id = |(_, attempt): &Numbered| attempt.ticket.id().session;
        let first = self.open.first().map(id);
        self.open.iter().take_while(|it| Some(id(it)) == first).count()
    }

    /// Records the decisions on the first open frames.
    fn record(&mut self, decisions: Vec<Decision>, session: &Session) {
        let (mut decisions, mut is_rejected) = (decisions.into_iter(), false);
        for (index, attempt) in std::mem::take(&mut self.open) {
            match decisions.next() {
                Some(accept @ Decision::Accept(_)) => {
                    let judged = session.judge(&attempt.frame, accept);
                    let outcome = judged.and_then(|it| session.expect_commit(attempt, it));
                    is_rejected |= outcome.is_err();
                    self.outcomes.push((index, outcome));
                }
                Some(Decision::Reject(why)) => match redirection(&attempt.frame, &why) {
                    Some(group) => {
                        attempt.ticket.redirect(attempt.frame.id, &attempt.frame.shard, group);
                        self.moved.push((index, attempt));
                    }
                    None => {
                        is_rejected = true;
                        self.outcomes.push((index, Err(SessionError::Rejected(why))));
                    }
                },
                // After a rejection, drop the frames that were never sent. The others stay open.
                _ if is_rejected && !attempt.ticket.may_commit() => {}
                _ => self.open.push((index, attempt)),
            }
        }
    }

    /// Fails the first open frame, and the later ones that were sent. The others get no outcome.
    fn fail(&mut self, error: impl Fn(Attempt) -> SessionError) {
        for (at, (index, attempt)) in self.open.drain(..).enumerate() {
            if at == 0 || attempt.ticket.may_commit() {
                self.outcomes.push((index, Err(error(attempt))));
            }
        }
    }
}
