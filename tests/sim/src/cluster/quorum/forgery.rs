//! Invalid certificates, with too few signers or duplicate signers.

use bytes::Bytes;
use quorate_certificate::Certificate;

/// The offset of the signature count in a certificate, after version, height, round and value.
const COUNT_AT: usize = 1 + 8 + 4 + 32;

/// Encodes the certificate, repeating its last signature until there are `signatures` in total.
pub(super) fn doubled(certificate: &Certificate, signatures: usize) -> Vec<u8> {
    let mut bytes = certificate.encode();
    let known = certificate.signatures();
    let Some((_, last)) = known.last() else { return bytes };
    let last = bytes[bytes.len() - (8 + 2 + last.as_bytes().len())..].to_vec();
    for _ in known.len()..signatures {
        bytes.extend(&last);
    }
    let count = u16::try_from(signatures.max(known.len())).expect("there are few validators");
    bytes[COUNT_AT..COUNT_AT + 2].copy_from_slice(&count.to_le_bytes());
    bytes
}

/// Drops half of a certificate's signatures. With `doubles`, copies of the last remaining signature
/// replace them.
pub(super) fn halved(certificate: &Bytes, doubles: bool) -> Bytes {
    let Ok(whole) = Certificate::decode(certificate) else { return certificate.clone() };
    let all = whole.signatures();
    let half = all[..all.len() / 2].to_vec();
    let half = Certificate::new(whole.height(), whole.round(), *whole.value(), half);
    let half = half.expect("a subset of the signatures is well-formed");
    if doubles { doubled(&half, all.len()).into() } else { half.encode().into() }
}
