//! The errors of encoding and decoding.

use std::sync::Arc;

use crate::limits::{REQUEST_DEPTH_MAX, VALUE_DEPTH_MAX};
use crate::state::panics::Panic;

/// Why a value cannot be encoded. The text lacks a subject, which the caller puts in front.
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
    /// The type decodes its own encoding to another value.
    #[error(
        "changes at `{path}` when it is decoded, so `Serialize` and `Deserialize` do not match"
    )]
    Changes {
        /// The first part that differs.
        path: String,
    },
    /// Decoding would lose an extension type of MessagePack.
    #[error("has an extension type of MessagePack at `{path}`, which would become a list")]
    Extension {
        /// The part that has the extension type.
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
    /// A request in the plain encoding has failed the check that precedes its decoding.
    #[error("it is malformed, or nested deeper than {REQUEST_DEPTH_MAX} levels")]
    MalformedRequest,
    /// A stored entry of a [`Map`](crate::state::Map) is not a key and a value.
    #[error("an entry is malformed")]
    MalformedEntry,
    /// A number is in the place of a [`Map`](crate::state::Map), and refers to no stored map.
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
