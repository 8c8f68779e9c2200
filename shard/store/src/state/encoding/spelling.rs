//! The spellings that count as equal: a zero with and without its sign, as a float or as text.
//!
//! These rules affect bytes that are hashed, so adding a spelling needs a new protocol version.

use crate::msgpack::Head;

/// A scalar in a form that is the same for equal spellings.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum Spelling<'a> {
    Text(&'a str),
    ZeroFloat,
    Other(&'a [u8]),
}

impl<'a> Spelling<'a> {
    pub(super) fn of(head: Head<'a>, bytes: &'a [u8]) -> Self {
        match head {
            Head::Text(text) if is_negative_zero(text) => Self::Text(&text[1..]),
            Head::Text(text) => Self::Text(text),
            Head::Float(0.0) => Self::ZeroFloat,
            _ => Self::Other(bytes),
        }
    }
}

/// Returns whether a text is `-0`, `-0.0`, `-0.00` and so on.
#[inline]
pub fn is_negative_zero(text: &str) -> bool {
    match text.as_bytes() {
        [b'-', b'0'] => true,
        [b'-', b'0', b'.', decimals @ ..] => decimals.iter().all(|digit| *digit == b'0'),
        _ => false,
    }
}
