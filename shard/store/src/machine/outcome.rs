//! Determines from a reply whether the store has applied an operation.
//!
//! Consensus can accept a frame whose operation the store then refuses, so only the reply shows
//! whether anything has changed.

use quorate_replicator::{ErrorKind, Frame, Reply};

use crate::Refusal;
use crate::access::wire::operation_of;
use crate::envelope::{self, REPEATED, VERSION};
use crate::kv::{kind, reply};

/// What the built-in store has done with the operation of an accepted frame.
///
/// Both sides classify replies with this type, so they agree. The proposing side uses it to report
/// an operation that was not applied. The state machine uses it to mark frames as
/// [void](quorate_replicator::Outcomes::void), which hides them from subscribers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The operation has run. This includes a delete of a missing key, and a command of a
    /// replicated type that returned an application error.
    Applied,
    /// The operation has run earlier, under the same idempotency key.
    Repeated,
    /// The store has refused the operation.
    Refused(Refusal),
    /// A condition did not hold, so nothing was written. This covers a put, a delete, and a
    /// transaction without `otherwise` steps.
    CompareFailed,
    /// The reply is no longer retained, so it is unknown whether the store refused the operation.
    Unknown,
}

impl Outcome {
    /// Classifies the reply to a frame.
    pub fn of(frame: &Frame, reply: &Reply) -> Self {
        match (reply, operation_of(&frame.payload)) {
            (Reply::Known(answer), _) => Self::of_answer(&frame.payload, answer),
            // The group no longer has the reply. If the payload was for the store, only that reply
            // could tell whether it was refused. Store operations start with the byte `VERSION`,
            // and the store also answers an empty payload.
            (Reply::Forgotten, [] | [VERSION, ..]) => Self::Unknown,
            // The payload is not a store operation. It can only belong to a state machine that
            // wraps the store, so the store cannot have refused it.
            (Reply::Forgotten, _) => Self::Applied,
        }
    }

    /// Classifies `answer`, the encoded reply to a frame with this `payload`.
    #[inline]
    pub(crate) fn of_answer(payload: &[u8], answer: &[u8]) -> Self {
        // The store puts this header before the stored reply of an idempotency key.
        if answer.starts_with(&[VERSION, REPEATED]) {
            return Self::Repeated;
        }
        // Only key-value operations have conditions. Another service's reply may have the same
        // bytes by chance.
        let is_of_keys = || {
            envelope::open_op(operation_of(payload)).is_ok_and(|(it, _)| kind::ALL.contains(&it))
        };
        match envelope::open_answer(answer) {
            Ok(Err(refusal)) => Self::Refused(refusal),
            Ok(Ok(body)) if reply::is_failed_compare(body) && is_of_keys() => Self::CompareFailed,
            // `Err` means that the reply is not in the store's format, so it is no refusal of the
            // store.
            Ok(Ok(_)) | Err(_) => Self::Applied,
        }
    }

    /// Returns why the operation was not applied, in the form of
    /// [`Backend::refusal`](quorate_replicator::Backend::refusal), or `None` if it was applied.
    pub fn refusal(self) -> Option<(ErrorKind, String)> {
        match self {
            Self::Applied | Self::Repeated => None,
            Self::Refused(refusal) => Some((refusal.kind(), refusal.to_string())),
            Self::CompareFailed => {
                Some((ErrorKind::Conflict, "condition does not hold; read the key again".into()))
            }
            Self::Unknown => Some((ErrorKind::ReplyLost, "the reply is no longer retained".into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_replicator::{FrameId, SessionId, ShardKey};

    use super::*;
    use crate::kv::Op;
    use crate::kv::reply::EncodedResult;

    fn outcome(payload: &Bytes, write: impl FnOnce(&mut Vec<u8>)) -> Outcome {
        let mut answer = Vec::new();
        envelope::begin_answer(&mut answer);
        write(&mut answer);
        Outcome::of_answer(payload, &answer)
    }

    #[test]
    fn failed_transaction_is_applied_if_it_has_run_steps() {
        let payload = envelope::encode_op(kind::TRANSACTION, &());
        let of = |succeeded, results: &[EncodedResult<'_>]| {
            outcome(&payload, |answer| reply::write_transaction(answer, 7, succeeded, results))
        };
        assert_eq!(of(false, &[]), Outcome::CompareFailed);
        assert_eq!(of(true, &[]), Outcome::Applied);
        // This value ends like the reply of a failed transaction without steps.
        assert_eq!(of(false, &[EncodedResult::got(b"k", 1, 1, b"\xc2\x90")]), Outcome::Applied);
    }

    #[test]
    fn reply_of_another_service_is_no_failed_compare() {
        let failed = |answer: &mut Vec<u8>| reply::write_compare_failed(answer, 7, 3);
        assert_eq!(outcome(&Op::put(b"k", b"").encode(), failed), Outcome::CompareFailed);
        assert_eq!(outcome(&envelope::encode_op(200, &()), failed), Outcome::Applied);
    }

    #[test]
    fn forgotten_reply_of_the_store_is_unknown() {
        let id = FrameId { session: SessionId::new([7; 16]), serial: 1 };
        let of = |payload: Bytes| {
            let frame = Frame::new(id, ShardKey::new("acme", "users").unwrap(), payload);
            Outcome::of(&frame, &Reply::Forgotten)
        };
        assert_eq!(of(Op::delete(b"k").encode()), Outcome::Unknown);
        assert_eq!(of("for a wrapper".into()), Outcome::Applied);
    }
}
