//! Verifies the signatures of principals. The library is large, and only `quorum` needs it.

use quorate_shard::access::Verifier;

/// The function that verifies signatures, or `None` without the feature `signatures`.
#[cfg(feature = "signatures")]
pub const VERIFIER: Option<Verifier> = Some(|key, message, signature| {
    use quorate_certificate::{PublicKey, Signature};

    let Ok(key) = PublicKey::try_from(key.to_owned()) else { return false };
    let signature = Signature::from_bytes(signature.to_vec().into());
    // Anyone can sign for a key of small order.
    key.check_usable().is_ok() && signature.is_ok_and(|it| key.verify(message, &it))
});

/// The function that verifies signatures, or `None` without the feature `signatures`.
#[cfg(not(feature = "signatures"))]
pub const VERIFIER: Option<Verifier> = None;
