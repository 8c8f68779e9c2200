//! MessagePack encoding, and decoding of untrusted data from disk or peers.

use quorate_replicator::support::msgpack;
use serde::Deserialize;

/// Maximum nesting depth. Our own encodings stay within it.
const DEPTH_MAX: usize = 8;

/// Decodes one value, which must consume all of `bytes`.
pub fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let value = msgpack::decode_all(bytes, DEPTH_MAX).map_err(|error| error.to_string())?;
    value.ok_or_else(|| "trailing bytes after the value".into())
}

/// Encodes plain data, which cannot fail.
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("encoding to memory cannot fail")
}

/// Like [`encode`], at the end of `bytes`.
pub fn append<T: serde::Serialize>(bytes: &mut Vec<u8>, value: &T) {
    rmp_serde::encode::write(bytes, value).expect("encoding to memory cannot fail");
}
