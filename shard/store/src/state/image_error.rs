//! The error of storing a value in a checkpoint.
//!
//! A *value* is the instance of a replicated type in one namespace. A checkpoint stores its fields
//! as one encoding, and each entry of a `Map` separately.

use super::encoding::error::{DecodeError, EncodeError};
use super::panics::Panic;

/// Why a checkpoint cannot store a value, or cannot read the value back.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ImageError {
    /// The fields of the value cannot be encoded.
    #[error("it {0}")]
    Value(#[source] EncodeError),
    /// An entry of a [`Map`](super::Map) cannot be encoded.
    #[error("an entry of one of its maps {0}")]
    Entry(#[source] EncodeError),
    /// The type cannot decode the stored value.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A value in an older encoding decodes to a different value. That encoding does not show which
    /// field differs.
    #[error("decoding changes it, so its `Serialize` and `Deserialize` do not match")]
    Changes,
    /// An entry of a [`Map`](super::Map) has changed after a checkpoint took its copy of the map.
    /// The copy holds clones of the entries, so the entry must share mutable data with its clone.
    #[error(
        "the entry `{path}` of a `Map` shares something mutable with its clones, and so has \
         changed in the last checkpoint; keep plain data in a `Map`"
    )]
    SharedEntry {
        /// The path of the entry.
        path: String,
    },
    /// The application's code has panicked.
    #[error(transparent)]
    Panicked(#[from] Panic),
}
