//! Verification of client signatures, for clusters whose genesis requires signed frames.
//!
//! Frames are verified where they enter the node, off the engine thread. A caller's frames are
//! verified on the caller's thread; forwarded frames and proposals, where the packet arrives.
//! Decided batches are not verified again, because a quorum voted for them.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_certificate::{
    CallFrame, CallHead, CallKey, CallProblem, ChainId, Genesis, PublicKey, Signature,
    verify_calls_by,
};
use quorate_driver_api::DecodedBatch;
use quorate_replicator::{CallSignature, Frame, FrameId, GroupId, LogTime, SessionId, Signer};

use crate::keys::SignatureCache;

/// Verifies calls.
#[derive(Debug)]
pub(crate) struct Calls {
    /// `None` if the genesis does not require signed frames.
    genesis: Option<Genesis>,
    chain: ChainId,
    cache: Arc<SignatureCache>,
}

impl Calls {
    pub(crate) fn new(genesis: &Genesis, group: u32, cache: Arc<SignatureCache>) -> Self {
        let chain = genesis.chain(group);
        let genesis = genesis.signed_frames().then(|| genesis.clone());
        Self { genesis, chain, cache }
    }

    pub(crate) const fn are_signed(&self) -> bool {
        self.genesis.is_some()
    }

    /// Returns whether all calls in `batch` are valid. The result is cached for all callers.
    pub(crate) fn verify_batch(&self, batch: &Bytes) -> bool {
        if self.genesis.is_none() {
            return true;
        }
        let mut hasher = blake3::Hasher::new_derive_key("quorate 1 calls looked at");
        let fingerprint = *hasher.update(batch).finalize().as_bytes();
        self.cache.get_or_compute(fingerprint, || {
            DecodedBatch::decode(batch).is_ok_and(|batch| self.admits(&batch.frames).is_ok())
        })
    }

    /// Checks that `frames` are complete calls, each signed by the owner of its session.
    ///
    /// # Errors
    ///
    /// Returns the first problem.
    pub(crate) fn admits(&self, frames: &[Frame]) -> Result<(), InvalidCall> {
        let Some(genesis) = &self.genesis else { return Ok(()) };
        let listed: Vec<_> =
            frames.iter().map(|frame| (head_of(frame), call_frame(frame))).collect();
        // Cache each signature, because a batch may repeat all but one call of an earlier batch.
        let verify = |key: &PublicKey, message: &[u8], signature: &Signature| {
            self.cache.verify(key, message, signature)
        };
        let scheme = genesis.validators().scheme();
        verify_calls_by(&self.chain, scheme, &listed, verify).map_err(|error| InvalidCall {
            frame: frames.get(error.slot).map(|frame| frame.id),
            problem: error.problem,
        })
    }

    /// Returns a signer with a new key, or `None` if frames are not signed.
    pub(crate) fn signer(&self, groups: u32) -> io::Result<Option<Signer>> {
        let Some(genesis) = &self.genesis else { return Ok(None) };
        let key = CallKey::generate(genesis).map_err(io::Error::other)?;
        Ok(Some(signer(key, groups)))
    }
}

/// A call (frames that a client signs together) that fails verification. The error message is
/// written for the client.
#[derive(Debug, thiserror::Error)]
pub(crate) struct InvalidCall {
    /// The frame to name in the message, if any.
    frame: Option<FrameId>,
    #[source]
    problem: CallProblem,
}

impl fmt::Display for InvalidCall {
    /// Adds advice if the call is unsigned, or if its session does not belong to the signing key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { frame, problem } = self;
        if let Some(frame) = frame {
            write!(f, "{frame}: ")?;
        }
        match problem {
            CallProblem::Unsigned | CallProblem::Session => write!(
                f,
                "{problem}; propose through a Session, which signs its frames (a client also \
                 needs genesis_file); if you assign frame ids yourself, use the session of \
                 Backend::signer"
            ),
            _ => write!(f, "{problem}"),
        }
    }
}

/// Returns a signer that uses `key`, for a cluster with `groups` groups.
pub(crate) fn signer(key: CallKey, groups: u32) -> Signer {
    let (session, key) = (SessionId::new(key.session()), Arc::new(key));
    let (bytes, model) = (key.to_bytes(), Arc::clone(&key));
    let sign = move |group: GroupId, frames: &[&Frame]| {
        let calls = frames.iter().map(|frame| call_frame(frame));
        let signature = key.sign(group.number(), calls).map_err(io::Error::other)?;
        Ok(CallSignature {
            frames: u32::try_from(frames.len()).map_err(io::Error::other)?,
            key: Bytes::copy_from_slice(key.public().as_bytes()),
            signature: Bytes::copy_from_slice(signature.as_bytes()),
        })
    };
    Signer::new(session, groups, sign).resumable(bytes, move |bytes| {
        Ok(signer(model.with_bytes(bytes).map_err(io::Error::other)?, groups))
    })
}

fn head_of(frame: &Frame) -> Option<CallHead<'_>> {
    let CallSignature { frames, key, signature } = frame.signed.as_deref()?;
    Some(CallHead { frames: *frames, key, signature })
}

fn call_frame(frame: &Frame) -> CallFrame<'_> {
    CallFrame {
        session: frame.id.session.as_bytes(),
        serial: frame.id.serial,
        settled: frame.settled,
        shard: frame.shard.as_str(),
        payload: &frame.payload,
        valid_until_ms: frame.valid_until.map(LogTime::as_ms),
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::FaultModel;
    use quorate_driver_api::{BatchEncoder, BatchHead, HistoryHash, ProtocolVersion};
    use quorate_replicator::{FrameId, ShardKey};

    use super::*;
    use crate::engine::testing::genesis;

    /// Otherwise a Byzantine proposer could force thousands of verifications by changing one call
    /// at a time.
    #[test]
    fn cached_call_is_not_verified_again_in_another_batch() {
        let genesis = genesis(FaultModel::Byzantine, 1..=4).with_signed_frames();
        let calls = Calls::new(&genesis, 0, Arc::default());
        let call = |payload: &'static str| {
            let signer = calls.signer(1).unwrap().unwrap();
            let id = FrameId { session: signer.session(), serial: 1 };
            let mut frame = Frame::new(id, ShardKey::new("org", "ns").unwrap(), payload);
            signer.sign(std::slice::from_mut(&mut frame)).unwrap();
            frame
        };
        let batch = |frames: &[Frame]| {
            let witness = HistoryHash { index: 0, history: [0; 32] };
            let head = BatchHead { log_time: LogTime::ZERO, witness };
            BatchEncoder::default().encode(
                ProtocolVersion::newest_for(false),
                &head,
                None,
                frames.iter(),
            )
        };
        let mut frames: Vec<_> = ["a", "b", "c", "d"].map(call).into();
        assert!(calls.verify_batch(&batch(&frames)));
        let cached = calls.cache.len();
        assert_eq!(cached, 4 + 1, "each call, and the batch");
        frames[3].payload = "changed".into();
        assert!(!calls.verify_batch(&batch(&frames)));
        assert_eq!(calls.cache.len(), cached + 1 + 1, "the one that is new, and the batch");
    }
}
