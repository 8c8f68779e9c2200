//! The format of sessions in a checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_driver_api::msgpack;
use quorate_replicator::planted;
use quorate_replicator::{LogTime, Pair, Rejection, SessionId};
use serde::{Deserialize, Serialize};

use super::buffer::Buffer;
use super::session::{Decided, GroupPosition, Outcome, Session};
use crate::frames::content::{Fingerprint, PayloadHash};

/// The stored `settled` value of an ended session: all serials are settled.
const EVERYTHING: u64 = u64::MAX;

/// Sessions that changed, as they were when a checkpoint began.
#[derive(Debug)]
pub(crate) struct SessionChanges(pub(super) Vec<(SessionId, Written)>);

#[derive(Debug)]
pub(super) enum Written {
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
pub(super) struct StoredSession<'a> {
    opened: GroupPosition,
    last_used: u64,
    settled: u64,
    #[serde(borrow)]
    decided: Vec<StoredDecided<'a>>,
}

#[derive(Serialize, Deserialize)]
struct StoredDecided<'a> {
    serial: u64,
    #[serde(with = "serde_bytes")]
    hash: [u8; 16],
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
                Outcome::Accepted(reply) => (None, reply.map(|span| session.buffer.get(span))),
                Outcome::Rejected(rejection) => (Some(Rejection::clone(rejection)), None),
            };
            StoredDecided {
                serial: decided.serial,
                hash: *session.fingerprint(decided).hash().as_bytes(),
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
        Self { opened: GroupPosition::ZERO, last_used, settled: EVERYTHING, decided: Vec::new() }
    }

    /// Returns when the session ended, or `None` if it is live.
    pub(super) fn ended_at(&self) -> Option<LogTime> {
        (self.settled == EVERYTHING).then(|| LogTime::from_ms(self.last_used))
    }

    pub(super) fn restore(self) -> Result<Session, StoredSessionError> {
        let (mut reply_bytes, mut buffer) = (0, Buffer::default());
        let mut decided = VecDeque::with_capacity(self.decided.len());
        for stored in self.decided {
            if decided.back().is_some_and(|last: &Decided| last.serial >= stored.serial) {
                return Err(StoredSessionError::Unordered);
            }
            let outcome = match stored.rejected {
                Some(rejection) => Outcome::Rejected(Box::new(rejection)),
                None => Outcome::Accepted(stored.reply.map(|reply| buffer.push(reply))),
            };
            let (serial, place) = (stored.serial, stored.place);
            let fingerprint = Fingerprint::Hash(PayloadHash::from_bytes(stored.hash));
            let one = Decided { serial, fingerprint, place, outcome };
            reply_bytes += one.reply_bytes();
            decided.push_back(one);
        }
        Ok(Session {
            opened: self.opened,
            last_used: LogTime::from_ms(self.last_used),
            settled: self.settled,
            decided,
            buffer,
            reply_bytes,
            content_bytes: 0,
        })
    }
}

/// Why a session in a checkpoint cannot be restored.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoredSessionError {
    #[error("its id is not 16 bytes")]
    IdLength,
    #[error(transparent)]
    Malformed(#[from] msgpack::DecodeError),
    /// The serial numbers of the session's frames are not in ascending order.
    #[error("its serials are not in order")]
    Unordered,
}
