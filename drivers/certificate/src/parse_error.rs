//! The error for parsing tips, public keys, and the names of fault models and signature schemes.
//!
//! A *tip* names a decided batch by its height (index) and hash. A *fault model* says whether a
//! cluster tolerates malicious validators, or only crashes.

use crate::codec::Malformed;

/// Why a text is not a tip, a fault model, a signature scheme or a public key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// The text is not a tip, which names a batch of a history as `HEIGHT:HASH`.
    #[error(
        "invalid tip {0:?}; write HEIGHT:HASH as an audit prints it, with 64 hexadecimal digits"
    )]
    InvalidTip(String),
    /// No fault model has this name.
    #[error("unknown fault model {0:?}; expected `byzantine` or `crash`")]
    UnknownFaultModel(String),
    /// No signature scheme has this name.
    #[error("unknown signature scheme {0:?}; expected `ed25519`, `ml-dsa-65` or `hybrid`")]
    UnknownScheme(String),
    /// The key lacks its `SCHEME:` prefix.
    #[error("expected a key of the form SCHEME:HEX, as in ed25519:0a1b...")]
    KeyWithoutScheme,
    /// The key is not in hexadecimal.
    #[error("expected pairs of lower-case hexadecimal digits after the scheme of the key")]
    KeyNotHexadecimal,
    /// The bytes are not a valid key of the named scheme.
    #[error(transparent)]
    InvalidKey(#[from] Malformed),
}
