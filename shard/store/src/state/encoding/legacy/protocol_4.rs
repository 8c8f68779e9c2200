//! Writes the plain encoding, which protocol version 4 uses.

use std::io;

use serde::Serialize;

use super::canonical::Canonical;
use crate::state::encoding::error::EncodeError;

/// Encodes `value` as plain MessagePack, with named struct fields. Fails if the encoding exceeds
/// `bytes_max`.
pub(crate) fn encode(value: &impl Serialize, bytes_max: usize) -> Result<Vec<u8>, EncodeError> {
    let mut limited = Limited(Vec::with_capacity(64), bytes_max);
    match value
        .serialize(Canonical(&mut rmp_serde::Serializer::new(&mut limited).with_struct_map()))
    {
        Ok(()) => Ok(limited.0),
        // The output is in memory, so a write fails only at the size limit.
        Err(rmp_serde::encode::Error::InvalidValueWrite(_)) => {
            Err(EncodeError::TooLarge(bytes_max))
        }
        Err(error) => Err(EncodeError::Custom(error.to_string())),
    }
}

/// A buffer that refuses to grow beyond a size.
struct Limited(Vec<u8>, usize);

impl io::Write for Limited {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > self.1 {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
