//! The formats of access control in frames and queries.
//!
//! ```text
//! attributed operation:  version u8 | 110 u16 LE | name length u8 | name
//!                        | signature length u16 LE | signature | the operation, unchanged
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use quorate_replicator::{Frame, SessionId};

use super::principal;
use crate::envelope::header;
use crate::extension::idempotency::wire::Keyed;

// These kinds are stored in the log and must not change.
const ATTRIBUTED: u16 = 110;
pub(crate) const CHANGE: u16 = 111;
/// Its body is `true` if the client knows totals and revoked keys, and nil otherwise. Older nodes
/// ignore it.
pub(crate) const READ_POLICY: u16 = 112;
pub(super) const EDIT: u16 = 113;
pub(super) const REVOKE: u16 = 116;
/// Asks for the revocations that can affect one client. The body has the client's name and the
/// policy version that it knows. The answer has the current version, and the revocations if the two
/// versions differ.
pub const READ_REVOCATIONS: u16 = 117;
/// Asks for the node's default rules. The answer encodes them as a policy.
pub(crate) const READ_DEFAULT_RULES: u16 = 118;

/// Separates a principal's signatures from all others. It must not change.
const DOMAIN: &[u8; 16] = b"quorate.access.1";

/// An operation together with the principal that proposed it, as the log stores it.
///
/// Wrappers of the state machine see this form, as do tools that read the log or a proof.
/// Subscribers and rules get the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attributed<'a> {
    /// The name of the principal.
    pub principal: &'a str,
    /// The principal's signature of the frame's session. It is empty if a node added the name.
    pub signature: &'a [u8],
    /// The payload that the client proposed.
    pub operation: &'a [u8],
}

impl<'a> Attributed<'a> {
    /// Decodes a payload. Returns `None` if it names no principal.
    #[inline]
    pub fn decode(payload: &'a [u8]) -> Option<Self> {
        Self::decode_body(payload.strip_prefix(&header(ATTRIBUTED))?)
    }

    fn decode_body(body: &'a [u8]) -> Option<Self> {
        let (length, rest) = body.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(*length))?;
        let (length, rest) = rest.split_first_chunk()?;
        let (signature, operation) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        let principal = str::from_utf8(name).ok()?;
        principal::check_name(principal).ok()?;
        Some(Self { principal, signature, operation })
    }

    /// Encodes the payload. The caller has checked the name and the length of the signature.
    pub(crate) fn encode(self) -> Bytes {
        let name_length = u8::try_from(self.principal.len()).expect("the name was checked");
        let signature_length = u16::try_from(self.signature.len()).expect("it was checked");
        let parts: [&[u8]; 6] = [
            &header(ATTRIBUTED),
            &[name_length],
            self.principal.as_bytes(),
            &signature_length.to_le_bytes(),
            self.signature,
            self.operation,
        ];
        parts.concat().into()
    }
}

/// Returns a payload of the log without its principal and its idempotency key.
#[inline]
pub fn operation_of(payload: &[u8]) -> &[u8] {
    let payload = Attributed::decode(payload).map_or(payload, |it| it.operation);
    Keyed::decode(payload).map_or(payload, |it| it.operation)
}

/// Returns the frame with the [operation](operation_of) that its client wrote.
#[inline]
pub(crate) fn without_principal(frame: &Frame) -> Cow<'_, Frame> {
    let operation = operation_of(&frame.payload);
    if operation.len() == frame.payload.len() {
        return Cow::Borrowed(frame);
    }
    Cow::Owned(Frame { payload: frame.payload.slice_ref(operation), ..frame.clone() })
}

/// Returns whether an operation changes the policy.
#[inline]
pub(crate) fn is_change(operation: &[u8]) -> bool {
    [CHANGE, EDIT, REVOKE].into_iter().any(|kind| operation.starts_with(&header(kind)))
}

/// Returns whether a query reads the policy. A server must require [`Admin`](super::Right::Admin)
/// on all namespaces for it.
pub fn is_policy_query(query: &[u8]) -> bool {
    [READ_POLICY, READ_DEFAULT_RULES].into_iter().any(|kind| query.starts_with(&header(kind)))
}

/// Returns whether a query is [`READ_REVOCATIONS`], which reads nothing of its namespace.
pub fn is_revocations_query(query: &[u8]) -> bool {
    query.starts_with(&header(READ_REVOCATIONS))
}

/// Returns the bytes that a principal signs to prove that a session is its own.
pub(super) fn session_bytes(principal: &str, session: SessionId) -> Vec<u8> {
    [DOMAIN, session.as_bytes(), principal.as_bytes()].concat()
}
