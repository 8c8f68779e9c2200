//! MessagePack encoding, and decoding of untrusted data from disk or peers.

use quorate_replicator::support::msgpack;
use serde::Deserialize;

/// Maximum nesting depth. Our own encodings stay within it.
const DEPTH_MAX: usize = 8;

/// Why bytes cannot be decoded as exactly one value.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes do not begin with a value of the expected type.
    #[error(transparent)]
    Invalid(#[from] Box<rmp_serde::decode::Error>),
    /// More bytes follow the value.
    #[error("trailing bytes after the value")]
    TrailingBytes,
}

/// Decodes one value, which must consume all of `bytes`.
pub fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let value = msgpack::decode_all(bytes, DEPTH_MAX).map_err(Box::new)?;
    value.ok_or(DecodeError::TrailingBytes)
}

/// Encodes plain data, which cannot fail.
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("encoding to memory cannot fail")
}

/// Like [`encode`], but appends the encoding to `bytes`.
pub fn append<T: serde::Serialize>(bytes: &mut Vec<u8>, value: &T) {
    rmp_serde::encode::write(bytes, value).expect("encoding to memory cannot fail");
}
