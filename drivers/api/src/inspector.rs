//! Checks that run outside the engine's thread.

use std::{fmt, io};

use bytes::Bytes;
use quorate_replicator::{Frame, NodeId, Signer};

use crate::message::Message;

/// Runs an engine's expensive message checks, mainly signature verification, on the receiving
/// thread.
///
/// Inspection is only an optimization. An engine handles an uninspected message the same way, but
/// takes longer.
pub trait Inspector: fmt::Debug + Send + Sync {
    /// Checks a message from the authenticated sender `from`, and stores the result for the engine
    /// in a bounded cache.
    fn inspect(&self, from: NodeId, message: &Message);

    /// Returns whether a snapshot offered by `from` could be useful now.
    ///
    /// The host calls this before receiving any of the snapshot. An engine whose peers push
    /// snapshots without being asked accepts all of them.
    fn wants_snapshot(&self, from: NodeId) -> bool {
        let _ = from;
        true
    }

    /// Returns whether frames must be signed, which makes them expensive to check.
    fn wants_signed(&self) -> bool {
        false
    }

    /// Checks that frames carry their clients' signatures, if the members require signatures.
    ///
    /// The host checks every frame that it is to propose, because one badly signed frame makes the
    /// other members vote against the whole batch.
    ///
    /// # Errors
    ///
    /// Returns a message for the client that says what is missing.
    fn admits(&self, frames: &[Frame]) -> Result<(), String> {
        let _ = frames;
        Ok(())
    }

    /// Like [`admits`](Self::admits), for frames that another node forwarded as an encoded batch.
    fn admits_batch(&self, batch: &Bytes) -> bool {
        let _ = batch;
        true
    }

    /// Generates a signing key for a client of a cluster with `groups` groups. Returns `None` if
    /// frames need no signatures.
    ///
    /// # Errors
    ///
    /// The system's random number generator failed.
    fn signer(&self, groups: u32) -> io::Result<Option<Signer>> {
        let _ = groups;
        Ok(None)
    }

    /// Returns the member that a piece of [evidence](crate::Output::evidence) accuses, and what the
    /// member did, such as "prevoted for two values at height 7, round 0". The host logs both.
    fn describe_evidence(&self, evidence: &[u8]) -> Option<(NodeId, String)> {
        let _ = evidence;
        None
    }
}
