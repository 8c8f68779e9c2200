//! Signed calls. If the genesis requires signed frames, clients sign each call: a sequence of
//! frames of one session.
//!
//! ```text
//!   session   = hash of the public key
//!   signature = over (chain, session, frame count, hash of the frames in order)
//! ```
//!
//! 1. Without the session's key, an attacker cannot add or modify a frame, move a frame to another
//!    shard, or settle a serial.
//! 2. The signature covers the whole call. Removing, adding or reordering a frame invalidates it.
//! 3. An attacker that recorded all frames of a forgotten session can replay them until the frame
//!    that opened the session expires.

use std::fmt;

use crate::body::calls_of;
use crate::call_frame::{CallFrame, CallHead};
use crate::codec::{Malformed, Writer, hash};
use crate::genesis::{ChainId, Genesis};
use crate::key::{PublicKey, Signature, SigningError, SigningKey};
use crate::scheme::Scheme;

/// Domain separator of call signatures. It must not change.
const CALL: &[u8; 16] = b"quorate.call.001";

/// Maximum number of calls in a batch.
///
/// Each validator verifies all calls before it votes, which delays the decision.
pub const CALLS_MAX: usize = 1024;

/// The first problem found in the calls of a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("frame {slot}: {problem}")]
pub struct CallError {
    /// The slot of the offending frame.
    pub slot: usize,
    /// The cause.
    pub problem: CallProblem,
}

/// The reason why a call is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallProblem {
    /// The batch cannot be read.
    #[error("the batch cannot be read")]
    Unread,
    /// No signature covers the frame.
    #[error("it is not signed, but the genesis requires signed frames")]
    Unsigned,
    /// A call starts inside another call.
    #[error("a call starts before the previous call ends")]
    Within,
    /// The call has fewer frames than its head declares.
    #[error("the call has fewer frames than its signature covers")]
    Cut,
    /// The session of a frame does not match the signing key.
    #[error("the session does not match the signing key")]
    Session,
    /// The key is not valid for the scheme of the genesis.
    #[error("the key is not valid for the signature scheme of the genesis")]
    Key,
    /// The signature is invalid.
    #[error("the signature of the call is invalid")]
    Signature,
    /// The batch has too many calls.
    #[error("the batch has more than {CALLS_MAX} calls")]
    TooMany,
}

/// Returns the session id derived from `key`.
///
/// The id is a hash truncated to 128 bits, so finding a key for a given session takes 2^128 tries.
pub fn session_of(key: &PublicKey) -> [u8; 16] {
    // The label is hashed and must not change.
    let hash = hash("quorate 1 session", &[&[key.scheme().code()], key.as_bytes()]);
    let mut session = [0; 16];
    session.copy_from_slice(hash.split_at(16).0);
    session
}

/// Returns the bytes to sign for a call.
///
/// Layout, integers little-endian: domain (16), chain (32), session (16), frame count (4), hash of
/// the frames (32). For each frame, the hash covers: serial (8), settled (8), expiry flag (1),
/// expiry or zeros (8), shard length (4), shard, payload length (4), payload.
pub fn call_bytes<'a>(
    chain: &ChainId,
    session: &[u8; 16],
    frames: impl IntoIterator<Item = CallFrame<'a>>,
) -> Vec<u8> {
    // The label is hashed and must not change.
    let mut hasher = blake3::Hasher::new_derive_key("quorate 1 call");
    let mut count: u32 = 0;
    for frame in frames {
        count = count.saturating_add(1);
        let front = Writer::default()
            .u64(frame.serial)
            .u64(frame.settled)
            .u8(frame.valid_until_ms.is_some().into())
            .u64(frame.valid_until_ms.unwrap_or(0))
            .long(frame.shard.as_bytes())
            .long(frame.payload)
            .done();
        hasher.update(&front);
    }
    Writer::default()
        .bytes(CALL)
        .bytes(chain.as_bytes())
        .bytes(session)
        .u32(count)
        .bytes(hasher.finalize().as_bytes())
        .done()
}

/// Verifies that every frame of a batch is part of a complete, correctly ordered call that the
/// owner of its session signed.
///
/// `scheme` is the scheme of the genesis. `frames` lists all frames of the batch, with a head on
/// the first frame of each call.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_calls<'a>(
    chain: &ChainId,
    scheme: Scheme,
    frames: &[(Option<CallHead<'a>>, CallFrame<'a>)],
) -> Result<(), CallError> {
    verify_calls_by(chain, scheme, frames, PublicKey::verify)
}

/// Like [`verify_calls`], but checks each signature with `verify`, which may use a cache.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_calls_by<'a>(
    chain: &ChainId,
    scheme: Scheme,
    frames: &[(Option<CallHead<'a>>, CallFrame<'a>)],
    verify: impl Fn(&PublicKey, &[u8], &Signature) -> bool,
) -> Result<(), CallError> {
    if frames.iter().filter(|(head, _)| head.is_some()).count() > CALLS_MAX {
        return Err(CallError { slot: 0, problem: CallProblem::TooMany });
    }
    let mut rest = frames;
    while let Some((head, _)) = rest.first() {
        let slot = frames.len() - rest.len();
        let wrong = |problem| CallError { slot, problem };
        let head = head.ok_or_else(|| wrong(CallProblem::Unsigned))?;
        let count = usize::try_from(head.frames).unwrap_or(usize::MAX);
        if count == 0 {
            return Err(wrong(CallProblem::Cut));
        }
        let (call, others) = rest.split_at_checked(count).ok_or_else(|| wrong(CallProblem::Cut))?;
        if call.iter().skip(1).any(|(head, _)| head.is_some()) {
            return Err(wrong(CallProblem::Within));
        }
        let key = PublicKey::from_bytes(scheme, head.key).map_err(|_| wrong(CallProblem::Key))?;
        let session = session_of(&key);
        if call.iter().any(|(_, frame)| *frame.session != session) {
            return Err(wrong(CallProblem::Session));
        }
        let signature = Signature::from_bytes(bytes::Bytes::copy_from_slice(head.signature));
        let message = call_bytes(chain, &session, call.iter().map(|(_, frame)| *frame));
        if !signature.is_ok_and(|signature| verify(&key, &message, &signature)) {
            return Err(wrong(CallProblem::Signature));
        }
        rest = others;
    }
    Ok(())
}

/// Like [`verify_calls`], but takes an encoded batch.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_body_calls(chain: &ChainId, scheme: Scheme, body: &[u8]) -> Result<(), CallError> {
    let unread = CallError { slot: 0, problem: CallProblem::Unread };
    verify_calls(chain, scheme, &calls_of(body).ok_or(unread)?)
}

/// The key with which a client signs its calls. Each key serves one session and is never stored.
pub struct CallKey {
    genesis: Genesis,
    key: SigningKey,
    session: [u8; 16],
}

impl CallKey {
    /// Generates a key for the cluster of `genesis`.
    ///
    /// # Errors
    ///
    /// The system's random number generator failed.
    pub fn generate(genesis: &Genesis) -> Result<Self, SigningError> {
        Ok(Self::of(genesis, SigningKey::generate(genesis.validators().scheme())?))
    }

    /// Wraps an existing key, which must not be shared or used for another session.
    pub fn of(genesis: &Genesis, key: SigningKey) -> Self {
        let session = session_of(key.public());
        Self { genesis: genesis.clone(), key, session }
    }

    /// Returns the private key, as [`SigningKey::to_bytes`] does.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.key.to_bytes()
    }

    /// Restores a key from the output of [`to_bytes`](Self::to_bytes). The new key signs for the
    /// same cluster as `self`.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid private key.
    pub fn with_bytes(&self, bytes: &[u8]) -> Result<Self, Malformed> {
        Ok(Self::of(&self.genesis, SigningKey::from_bytes(bytes)?))
    }

    /// Returns the session id derived from this key.
    pub const fn session(&self) -> [u8; 16] {
        self.session
    }

    /// Returns the public key.
    pub const fn public(&self) -> &PublicKey {
        self.key.public()
    }

    /// Signs frames of this key's session as one call in `group`.
    ///
    /// # Errors
    ///
    /// The system's random number generator failed.
    pub fn sign<'a>(
        &self,
        group: u32,
        frames: impl IntoIterator<Item = CallFrame<'a>>,
    ) -> Result<Signature, SigningError> {
        self.key.sign(&call_bytes(&self.genesis.chain(group), &self.session, frames))
    }
}

impl fmt::Debug for CallKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallKey").field("key", &self.key).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_model::FaultModel;
    use crate::test_keys::key;
    use crate::validator::Validator;

    fn genesis(scheme: Scheme) -> Genesis {
        let validator = Validator { node: 1, power: 1, key: key(scheme, 1).public().clone() };
        let model = FaultModel::Byzantine;
        Genesis::new([7; 16], model, scheme, 500, vec![validator]).unwrap().with_signed_frames()
    }

    struct Signed {
        key: CallKey,
        signature: Signature,
    }

    impl Signed {
        fn new(genesis: &Genesis, serials: std::ops::Range<u64>) -> Self {
            let key = CallKey::generate(genesis).unwrap();
            let session = key.session();
            let signature = key.sign(0, serials.map(|serial| frame(&session, serial))).unwrap();
            Self { key, signature }
        }

        fn head(&self, frames: u32) -> CallHead<'_> {
            let (key, signature) = (self.key.public().as_bytes(), self.signature.as_bytes());
            CallHead { frames, key, signature }
        }
    }

    fn frame(session: &[u8; 16], serial: u64) -> CallFrame<'_> {
        let (shard, payload) = ("org/ns", &b"payload"[..]);
        CallFrame { session, serial, settled: 1, shard, payload, valid_until_ms: None }
    }

    #[test]
    fn any_modification_invalidates_signed_call() {
        for scheme in Scheme::ALL {
            let genesis = genesis(scheme);
            let signed = Signed::new(&genesis, 1..4);
            let other = Signed::new(&genesis, 4..5);
            let (session, other_session) = (signed.key.session(), other.key.session());
            let others = frame(&other_session, 4);
            let frame = |serial| frame(&session, serial);
            let call = [
                (Some(signed.head(3)), frame(1)),
                (None, frame(2)),
                (None, frame(3)),
                (Some(other.head(1)), others),
            ];
            let found = |frames: &[_], group| {
                let found = verify_calls(&genesis.chain(group), scheme, frames);
                found.map_err(|error| (error.slot, error.problem))
            };
            assert_eq!(found(&call, 0), Ok(()));
            assert_eq!(found(&[], 0), Ok(()));
            // Another group has a different chain id, as another cluster would.
            assert_eq!(found(&call, 1), Err((0, CallProblem::Signature)));
            // Calls that are split, reordered, missing their head, or have repeated or extra
            // frames.
            let [a, b, c, d] = call;
            assert_eq!(found(&[d, a, b, c], 0), Ok(()));
            assert_eq!(found(&[d, a, b], 0), Err((1, CallProblem::Cut)));
            assert_eq!(found(&[a, b, d, c], 0), Err((0, CallProblem::Within)));
            assert_eq!(found(&[a, c, b, d], 0), Err((0, CallProblem::Signature)));
            assert_eq!(found(&[a, b, b, d], 0), Err((0, CallProblem::Signature)));
            assert_eq!(found(&[b, c], 0), Err((0, CallProblem::Unsigned)));
            assert_eq!(found(&[d, b], 0), Err((1, CallProblem::Unsigned)));
            let headed = |head, (_, frame)| (Some(head), frame);
            let (two, none) = (signed.head(2), signed.head(0));
            assert_eq!(found(&[headed(two, a), b], 0), Err((0, CallProblem::Signature)));
            assert_eq!(found(&[headed(two, b), c], 0), Err((0, CallProblem::Signature)));
            assert_eq!(found(&[headed(none, a)], 0), Err((0, CallProblem::Cut)));
            // The signature covers every field of a frame.
            for changed in [
                CallFrame { session: &other_session, ..frame(3) },
                CallFrame { serial: 9, ..frame(3) },
                CallFrame { settled: 2, ..frame(3) },
                CallFrame { shard: "org/nt", ..frame(3) },
                CallFrame { payload: b"Payload", ..frame(3) },
                CallFrame { valid_until_ms: Some(0), ..frame(3) },
            ] {
                let found = found(&[a, b, (None, changed)], 0);
                let problem = match *changed.session == session {
                    true => CallProblem::Signature,
                    false => CallProblem::Session,
                };
                assert_eq!(found, Err((0, problem)), "{changed:?}");
            }
            // Another session's key, a malformed key, and an empty signature.
            assert_eq!(found(&[headed(other.head(1), a)], 0), Err((0, CallProblem::Session)));
            let short = CallHead { key: &[1; 3], ..signed.head(3) };
            assert_eq!(found(&[headed(short, a), b, c], 0), Err((0, CallProblem::Key)));
            let unsigned = CallHead { signature: &[], ..signed.head(3) };
            assert_eq!(found(&[headed(unsigned, a), b, c], 0), Err((0, CallProblem::Signature)));
        }
    }

    #[test]
    fn batch_with_too_many_calls_is_rejected() {
        let genesis = genesis(Scheme::Ed25519);
        let signed = Signed::new(&genesis, 1..2);
        let session = signed.key.session();
        let frames = vec![(Some(signed.head(1)), frame(&session, 1)); CALLS_MAX + 1];
        let found = verify_calls(&genesis.chain(0), Scheme::Ed25519, &frames);
        assert_eq!(found.unwrap_err().problem, CallProblem::TooMany);
    }
}
