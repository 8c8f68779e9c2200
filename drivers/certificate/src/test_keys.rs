//! Deterministic keys for tests.

use crate::key::SigningKey;
use crate::scheme::Scheme;

/// Returns the key derived from `number`.
pub(crate) fn key(scheme: Scheme, number: u8) -> SigningKey {
    let seeds = if scheme == Scheme::Hybrid { 64 } else { 32 };
    let bytes = [vec![scheme.code()], vec![number; seeds]].concat();
    SigningKey::from_bytes(&bytes).unwrap()
}
