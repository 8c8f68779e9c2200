//! The format of an operation with an idempotency key.
//!
//! ```text
//! version u8 | 115 u16 LE | scope | hash of the request [32] | step u32 LE | ttl_ms u32 LE
//! | the operation, unchanged
//!
//! scope:  principal length u8 | principal | key length u8 | key
//! ```

use bytes::Bytes;

use crate::envelope::header;

/// The kind of the operation, and the code of its refusals. It must not change.
pub(crate) const KIND: u16 = 115;

/// An operation with the key of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keyed<'a> {
    /// The principal and its key, which together name the row of the stored reply.
    pub(crate) scope: &'a [u8],
    pub(crate) request: &'a [u8; 32],
    /// The number of the write within its request.
    pub(crate) step: u32,
    pub(crate) ttl_ms: u32,
    pub(crate) operation: &'a [u8],
}

impl<'a> Keyed<'a> {
    /// Returns `None` if the payload has no key.
    #[inline]
    pub(crate) fn decode(payload: &'a [u8]) -> Option<Self> {
        Self::decode_body(payload.strip_prefix(&header(KIND))?)
    }

    fn decode_body(body: &'a [u8]) -> Option<Self> {
        let key_at = 1 + usize::from(*body.first()?);
        let (scope, rest) = body.split_at_checked(key_at + 1 + usize::from(*body.get(key_at)?))?;
        let (request, rest) = rest.split_first_chunk()?;
        let (step, rest) = rest.split_first_chunk()?;
        let (ttl_ms, operation) = rest.split_first_chunk()?;
        let [step, ttl_ms] = [*step, *ttl_ms].map(u32::from_le_bytes);
        Some(Self { scope, request, step, ttl_ms, operation })
    }

    pub(crate) fn encode(self) -> Bytes {
        let [step, ttl_ms] = [self.step, self.ttl_ms].map(u32::to_le_bytes);
        [&header(KIND), self.scope, self.request, &step, &ttl_ms, self.operation].concat().into()
    }

    pub(crate) fn principal(self) -> &'a [u8] {
        &self.scope[1..=usize::from(self.scope[0])]
    }
}

/// Encodes a scope. Returns `None` if a part is empty or too long.
pub(crate) fn scope(principal: &str, key: &[u8]) -> Option<Vec<u8>> {
    let length = |part: &[u8]| u8::try_from(part.len()).ok().filter(|length| *length > 0);
    let principal = principal.as_bytes();
    Some([&[length(principal)?], principal, &[length(key)?], key].concat())
}
