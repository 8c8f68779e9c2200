//! The errors of encoding and decoding.

use std::sync::Arc;

use crate::limits::{REQUEST_DEPTH_MAX, VALUE_DEPTH_MAX};
use crate::state::panics::Panic;

/// Why a value cannot be encoded.
///
/// Each message is the end of a sentence, such as "has more than 100 bytes". The caller puts the
/// name of the value in front.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The encoding exceeds this number of bytes.
    #[error("has more than {0} bytes")]
    TooLarge(usize),
    /// The value exceeds the limit on nesting.
    #[error("is nested deeper than {VALUE_DEPTH_MAX} levels")]
    TooDeep,
    /// The value's `Serialize`, or the MessagePack library, has failed with this message.
    #[error("cannot be encoded: {0}")]
    Custom(String),
    /// The type cannot decode its own encoding.
    #[error("cannot be decoded: {0}")]
    Undecodable(#[source] DecodeError),
    /// Decoding the encoded value returns a different value.
    #[error(
        "changes at `{path}` when it is decoded, so `Serialize` and `Deserialize` do not match"
    )]
    Changes {
        /// The path of the first field that differs.
        path: String,
    },
    /// The value contains a MessagePack extension type, which decoding would turn into a list.
    #[error("has an extension type of MessagePack at `{path}`, which would become a list")]
    Extension {
        /// The path of the field that has the extension type.
        path: String,
    },
}

impl serde::ser::Error for EncodeError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self::Custom(message.to_string())
    }
}

/// Why bytes cannot be decoded as a type.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes are not MessagePack, or the type's `Deserialize` refuses them.
    #[error(transparent)]
    Invalid(Arc<rmp_serde::decode::Error>),
    /// The bytes exceed the limit on nesting.
    #[error("it is nested deeper than {depth_max} levels")]
    TooDeep {
        /// The limit.
        depth_max: usize,
    },
    /// A command or query in plain MessagePack is malformed or nested too deeply. This is checked
    /// before the type decodes the request.
    #[error("it is malformed, or nested deeper than {REQUEST_DEPTH_MAX} levels")]
    MalformedRequest,
    /// A stored entry of a [`Map`](crate::state::Map) is not a key and a value.
    #[error("an entry is malformed")]
    MalformedEntry,
    /// The encoding has a number where a [`Map`](crate::state::Map) is expected. Checkpoints refer
    /// to stored maps by number, but no stored map has this one.
    #[error("expected a map, but found the number {number}")]
    NotAMap {
        /// The number.
        number: u64,
    },
    /// The application's code has panicked.
    #[error(transparent)]
    Panicked(#[from] Panic),
}

impl From<rmp_serde::decode::Error> for DecodeError {
    #[cold]
    fn from(error: rmp_serde::decode::Error) -> Self {
        Self::Invalid(Arc::new(error))
    }
}
