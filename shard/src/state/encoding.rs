//! Encodes values, commands and replies as MessagePack.
//!
//! Fields and variants are stored by name, so that a later program can add some.

use std::io;

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::canonical::Canonical;
use crate::envelope;
use crate::limits::{REPLY_BYTES_MAX, REQUEST_DEPTH_MAX};

/// Encodes `value`. Equal values give equal bytes, even if they contain hash tables.
///
/// # Errors
///
/// The value's `Serialize` fails.
pub fn encode(value: &(impl Serialize + ?Sized)) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(64);
    write(&mut bytes, value).map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Like [`encode`], but stops at the size of the largest reply.
///
/// # Errors
///
/// The value is too large, or its `Serialize` fails. The error continues a sentence.
pub fn encode_limited(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut limited = Limited(Vec::with_capacity(64));
    match write(&mut limited, value) {
        Ok(()) => Ok(limited.0),
        Err(rmp_serde::encode::Error::InvalidValueWrite(_)) => {
            Err(format!("has more than {REPLY_BYTES_MAX} bytes"))
        }
        Err(error) => Err(format!("cannot be encoded: {error}")),
    }
}

fn write(
    writer: impl io::Write,
    value: &(impl Serialize + ?Sized),
) -> Result<(), rmp_serde::encode::Error> {
    let mut serializer = rmp_serde::Serializer::new(writer).with_struct_map();
    value.serialize(Canonical(&mut serializer))
}

/// Decodes what a node has encoded.
///
/// # Errors
///
/// `bytes` does not hold a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| error.to_string())
}

/// Like [`decode`], for the bytes of a client.
///
/// # Errors
///
/// As [`decode`], or the nesting is too deep.
pub fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    // The decoder does not limit the depth of enums, so a recursive one could overflow the stack.
    // Each level takes at least one byte.
    if bytes.len() > REQUEST_DEPTH_MAX
        && envelope::decode_nested::<IgnoredAny>(bytes, REQUEST_DEPTH_MAX + 1).is_err()
    {
        return Err(format!("it is malformed, or nested deeper than {REQUEST_DEPTH_MAX} levels"));
    }
    decode(bytes)
}

/// A buffer that refuses to grow beyond [`REPLY_BYTES_MAX`].
struct Limited(Vec<u8>);

impl io::Write for Limited {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > REPLY_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
