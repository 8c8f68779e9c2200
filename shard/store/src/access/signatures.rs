//! Verifies that a principal has signed the session of a frame.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_replicator::SessionId;

use super::policy::Policy;
use super::wire::{Attributed, session_bytes};

/// Returns whether `signature` is valid for `message` under the public `key` of a
/// [`Policy`]. All nodes must return the same result.
pub type Verifier = fn(key: &str, message: &[u8], signature: &[u8]) -> bool;

/// Maximum number of cached sessions. A post-quantum key and its signature take 7 KB.
const SESSIONS_MAX: usize = 4096;

/// A verifier with a cache, since all frames of a session carry the same signature.
///
/// The cache holds all inputs of a verification, so it never changes a result.
#[derive(Debug, Default)]
pub(super) struct Signatures {
    pub(super) verifier: Option<Verifier>,
    verified: Mutex<BTreeMap<SessionId, Verified>>,
}

#[derive(Debug)]
struct Verified {
    principal: String,
    key: String,
    signature: Vec<u8>,
}

impl Signatures {
    /// Returns whether `policy` accepts that `session` belongs to the principal of `author`.
    ///
    /// Without keys, the policy trusts the node that added the name.
    pub(super) fn is_proven(
        &self,
        policy: &Policy,
        author: Attributed<'_>,
        session: SessionId,
    ) -> bool {
        if !policy.has_keys() {
            return true;
        }
        let Attributed { principal, signature, .. } = author;
        let Some(key) = policy.key(principal) else { return false };
        let mut verified = self.verified.lock();
        if verified.get(&session).is_some_and(|it| {
            it.principal == principal && it.key == key && it.signature == signature
        }) {
            return true;
        }
        let verify = self.verifier.expect("a machine without a verifier never installs keys");
        if !verify(key, &session_bytes(principal, session), signature) {
            return false;
        }
        if verified.len() >= SESSIONS_MAX {
            verified.clear();
        }
        let (principal, key) = (principal.into(), key.into());
        verified.insert(session, Verified { principal, key, signature: signature.into() });
        true
    }
}
