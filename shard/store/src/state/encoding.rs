//! Encodes values, commands and replies as MessagePack.
//!
//! Fields and variants are stored by name, so that a later program can add some.
//!
//! ```text
//!   value -- writer --> draft -- trials --> sorted -- spelling --> canonical
//!                         |                   |                       |
//!                 commands, answers      checkpoints       replies, effects, digests
//! ```

pub(super) mod difference;
pub(super) mod draft;
pub(super) mod error;
pub(super) mod findings;
mod known_types;
pub(super) mod legacy;
pub(super) mod set_aside;
pub(super) mod spelling;
pub(super) mod tree;
mod trial;
mod trials;
pub(super) mod unstable;
pub(super) mod writer;

use quorate_replicator::support::msgpack;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use self::draft::{Draft, Echo};
use self::error::{DecodeError, EncodeError};
use self::legacy::{protocol_4, protocol_5};
use self::writer::{Writer, Written};
use crate::envelope;
use crate::limits::{REPLY_BYTES_MAX, REQUEST_DEPTH_MAX};
use crate::msgpack::{MARK, decode_marked};

/// Maximum nesting of replies and answers. A caller decodes them on its own stack.
const ANSWER_DEPTH_MAX: usize = 1024;

/// The form in which a type is sent or stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// The form of `rmp-serde`, which protocol version 4 uses. Some data, such as nested options,
    /// does not survive it.
    Plain,
    /// A marker byte, and then a form that preserves all that JSON does, and also nested options.
    #[default]
    Marked,
    /// The marked form as protocol version 5 writes it, which guesses which collections are hash
    /// tables.
    Guessed,
}

impl Encoding {
    /// Returns the encoding that `bytes` have.
    pub const fn of(bytes: &[u8]) -> Self {
        if let [MARK, ..] = bytes { Self::Marked } else { Self::Plain }
    }

    /// Returns this encoding as a group with this protocol version writes it.
    #[must_use]
    pub const fn under(self, protocol: u8) -> Self {
        match self {
            Self::Marked if crate::legacy::guesses_hash_tables(protocol) => Self::Guessed,
            other => other,
        }
    }

    /// Encodes `value`. Equal values give equal bytes, even if they contain hash tables.
    ///
    /// # Errors
    ///
    /// The value's `Serialize` fails, or the value is nested too deep. The error text is the end of
    /// a sentence, such as "cannot be encoded". Put the name of the value in front.
    pub fn encode<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
    ) -> Result<Vec<u8>, EncodeError> {
        // There is no size limit. Hash tables must be sorted, but serde does not say which
        // collections are hash tables. The encoder finds out with `echo`, which decodes bytes as
        // `T` and encodes them again: a hash table does not keep its order.
        self.encode_with(value, usize::MAX, &echo::<T>)
    }

    /// Like [`encode`](Self::encode), but stops at the size of the largest reply.
    ///
    /// # Errors
    ///
    /// As `encode`, or the value is too large.
    pub fn encode_limited<T>(self, value: &T) -> Result<Vec<u8>, EncodeError>
    where
        T: Serialize + DeserializeOwned,
    {
        self.encode_with(value, REPLY_BYTES_MAX, &echo::<T>)
    }

    /// Like [`encode_limited`](Self::encode_limited), for bytes that nobody hashes. Equal values
    /// may give different ones.
    ///
    /// # Errors
    ///
    /// As `encode_limited`.
    pub fn encode_answer<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
    ) -> Result<Vec<u8>, EncodeError> {
        if self != Self::Marked {
            return self.encode_limited(value);
        }
        let draft = Draft::write(REPLY_BYTES_MAX, |writer| writer.value(value));
        draft.and_then(|it| it.unsorted(&echo::<T>))
    }

    /// Encodes the answer to a read. Sorting hash tables can be slow, so they are sorted only if
    /// `is_compared` is set.
    pub(super) fn encode_read<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
        is_compared: bool,
    ) -> Result<Vec<u8>, EncodeError> {
        if is_compared { self.encode_limited(value) } else { self.encode_answer(value) }
    }

    pub(super) fn encode_with(
        self,
        value: &impl Serialize,
        bytes_max: usize,
        echo: Echo<'_>,
    ) -> Result<Vec<u8>, EncodeError> {
        let write = |writer: &mut Writer| writer.value(value);
        match self {
            Self::Plain => protocol_4::encode(value, bytes_max),
            Self::Marked => Draft::write(bytes_max, write).and_then(|it| it.canonical(echo)),
            Self::Guessed => {
                protocol_5::write(&|| Writer::new(bytes_max), &write, echo).map(|it| it.bytes)
            }
        }
    }
}

/// The [`Echo`] of a type.
pub(super) fn echo<T: Serialize + DeserializeOwned>(bytes: &[u8], writer: &mut Writer) -> Written {
    writer.value(&decode::<T>(bytes).map_err(EncodeError::Undecodable)?)
}

/// Decodes what a node has encoded, in either encoding.
///
/// # Errors
///
/// `bytes` does not hold a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_nested(bytes, ANSWER_DEPTH_MAX)
}

/// Decodes a value that may be nested up to `depth` levels. A first byte `MARK` selects the marked
/// encoding, which also preserves nested options. Other bytes are plain MessagePack.
pub(super) fn decode_nested<T: DeserializeOwned>(
    bytes: &[u8],
    depth: usize,
) -> Result<T, DecodeError> {
    let decoded = match bytes {
        [MARK, marked @ ..] => decode_marked(marked, depth),
        // `rmp-serde` already fails on reaching its limit, so allow one more level.
        plain => msgpack::decode_first(plain, depth + 1),
    };
    decoded.map_err(|error| match error {
        rmp_serde::decode::Error::DepthLimitExceeded => DecodeError::TooDeep { depth_max: depth },
        error => error.into(),
    })
}

/// Like [`decode`], for the bytes of a client.
///
/// # Errors
///
/// As [`decode`], or the nesting is too deep.
pub fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    // The plain decoder does not limit the depth of enums, so a recursive one could overflow the
    // stack. Each level takes at least one byte.
    if Encoding::of(bytes) == Encoding::Plain
        && bytes.len() > REQUEST_DEPTH_MAX
        && envelope::decode_nested::<IgnoredAny>(bytes, REQUEST_DEPTH_MAX + 1).is_err()
    {
        return Err(DecodeError::MalformedRequest);
    }
    decode_nested(bytes, REQUEST_DEPTH_MAX)
}
