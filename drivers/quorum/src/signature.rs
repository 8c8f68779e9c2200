//! Decoding of a signature inside a message.

use bytes::Bytes;
use quorate_certificate::{SIGNATURE_BYTES_MAX, Signature};
use quorate_driver_api::codec::{Malformed, Reader};

/// Reads a signature that was written as a byte string.
pub(crate) fn read(from: &mut Reader<'_>) -> Result<Signature, Malformed> {
    let bytes = Bytes::copy_from_slice(from.bytes(SIGNATURE_BYTES_MAX)?);
    Signature::from_bytes(bytes).map_err(|_| Malformed("invalid signature length"))
}
