//! The envelope format of operations and their replies.
//!
//! ```text
//! operation:  version u8 | kind u16 LE | body, MessagePack
//! answer:     version u8 | status u8   | body: the extension's if 0, a refusal if 1
//! ```
//!
//! Bodies are tuples of numbers, byte strings and lists of such tuples, so decoding never recurses.
//! The frame size bounds a body, and each list has its own limit.

pub(crate) mod denial;
pub(crate) mod refusal;
mod version;

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use quorate_replicator::support::msgpack;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

pub use version::VERSION;

use crate::Refusal;

const DONE: u8 = 0;
const REFUSED: u8 = 1;
/// The status of a [stored reply](crate::extension::idempotency), which answers a repeated
/// idempotency key. Only the client that owns the key sees it.
pub(crate) const REPEATED: u8 = 2;

/// Maximum nesting depth. Exceeds that of any valid body, and keeps a malicious one from
/// overflowing the stack.
const DEPTH_MAX: usize = 8;

/// Returns the first bytes of every operation of `kind`.
pub(crate) const fn header(kind: u16) -> [u8; 3] {
    let [low, high] = kind.to_le_bytes();
    [VERSION, low, high]
}

/// Encodes an operation of `kind`.
pub fn encode_op(kind: u16, body: &impl Serialize) -> Bytes {
    let mut bytes = Vec::with_capacity(128);
    bytes.extend_from_slice(&header(kind));
    write_body(&mut bytes, body);
    bytes.into()
}

/// Returns the kind and body of an operation.
///
/// # Errors
///
/// The payload is truncated or has an unknown version.
pub fn open_op(payload: &[u8]) -> Result<(u16, &[u8]), Refusal> {
    // These texts are hashed into the history and must not change.
    match *payload {
        [] => Err(Refusal::malformed("it is empty")),
        [VERSION, a, b, ref body @ ..] => Ok((u16::from_le_bytes([a, b]), body)),
        [VERSION, ..] => Err(Refusal::malformed("it ends before its kind")),
        [version, ..] => Err(Refusal::UnknownVersion { version }),
    }
}

/// Decodes a body, borrowing byte strings from it. All bytes must be used up.
///
/// The limit on nesting does not count the variants of enums. For a recursive enum, first decode
/// the body as [`IgnoredAny`](serde::de::IgnoredAny), so that a client cannot overflow the stack.
///
/// # Errors
///
/// [`Refusal::Malformed`], with a message that does not depend on the decoder.
pub fn decode_body<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Refusal> {
    decode_nested(body, DEPTH_MAX)
}

/// Like [`decode_body`], with a maximum nesting depth of `depth_max`.
///
/// # Errors
///
/// Same as [`decode_body`].
pub fn decode_nested<'a, T: Deserialize<'a>>(
    body: &'a [u8],
    depth_max: usize,
) -> Result<T, Refusal> {
    // These texts are hashed into the history and must not change.
    match msgpack::decode_all(body, depth_max) {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(Refusal::malformed("bytes follow its body")),
        Err(_) => Err(Refusal::malformed("its body does not hold what its kind says")),
    }
}

/// Writes the header of a successful reply. The extension then appends the body.
pub fn begin_answer(bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&[VERSION, DONE]);
}

/// Encodes a successful reply.
pub(crate) fn encode_answer(body: &impl Serialize) -> Bytes {
    let mut bytes = vec![VERSION, DONE];
    write_body(&mut bytes, body);
    bytes.into()
}

/// Encodes the reply to a refused operation.
pub fn encode_refusal(refusal: &Refusal) -> Bytes {
    let mut bytes = vec![VERSION, REFUSED];
    write_body(&mut bytes, refusal);
    bytes.into()
}

/// Returns the extension's body of a reply, or the refusal that the reply carries.
///
/// # Errors
///
/// The reply is malformed or has an unknown version.
pub fn open_answer(answer: &[u8]) -> Result<Result<&[u8], Refusal>, AnswerError> {
    match *answer {
        [VERSION, DONE, ref body @ ..] => Ok(Ok(body)),
        [VERSION, REFUSED, ref body @ ..] => {
            Ok(Err(decode_body(body).map_err(|_| AnswerError::Malformed)?))
        }
        [VERSION, ..] | [] => Err(AnswerError::Malformed),
        [version, ..] => Err(AnswerError::UnknownVersion { version }),
    }
}

/// Appends the encoded `body` of an operation or reply.
pub fn write_body(bytes: &mut Vec<u8>, body: &impl Serialize) {
    rmp_serde::encode::write(bytes, body).expect("encoding a body into memory cannot fail");
}

/// Why a reply could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnswerError {
    /// Written by a later version.
    #[error(
        "answer has version {version}, but this program supports version {VERSION}; upgrade it"
    )]
    UnknownVersion {
        /// The reply's version.
        version: u8,
    },
    /// The bytes are not a valid reply to this operation.
    #[error("answer is malformed; was the operation of another kind?")]
    Malformed,
}

quorate_replicator::into_error!(AnswerError, ReplyLost);

/// A list that fails to decode once it exceeds `MAX` items, so that a small input cannot cause a
/// large allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounded<T, const MAX: usize>(pub Vec<T>);

impl<T: Serialize, const MAX: usize> Serialize for Bounded<T, MAX> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for Bounded<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct List<T, const MAX: usize>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for List<T, MAX> {
            type Value = Bounded<T, MAX>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a list of at most {MAX}")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                let mut list = Vec::new();
                while let Some(item) = seq.next_element()? {
                    if list.len() == MAX {
                        return Err(serde::de::Error::custom("list is too long"));
                    }
                    list.push(item);
                }
                Ok(Bounded(list))
            }
        }

        deserializer.deserialize_seq(List(PhantomData))
    }
}
