//! MessagePack encoding, and decoding of untrusted data from disk or peers.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Maximum nesting depth. Our own encodings stay within it, and it keeps malicious input from
/// overflowing the stack.
const DEPTH_MAX: usize = 8;

/// Decodes one value, which must consume all of `bytes`.
pub fn decode_all<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(DEPTH_MAX);
    let value = T::deserialize(&mut deserializer).map_err(|error| error.to_string())?;
    // The deserializer does not expose its position, so check that reading another marker hits EOF.
    match IgnoredAny::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(error))
            if error.kind() == std::io::ErrorKind::UnexpectedEof =>
        {
            Ok(value)
        }
        _ => Err("trailing bytes after the value".into()),
    }
}

/// Encodes plain data, which cannot fail.
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("encoding to memory cannot fail")
}
