//! The signature that a frame carries for its run.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The signature of a run of frames, carried by its first frame.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallSignature {
    /// The number of frames in the run, at least 1.
    pub frames: u32,
    /// The public key, from which the session id is derived.
    pub key: Bytes,
    /// The signature over the frames, in order.
    pub signature: Bytes,
}

impl CallSignature {
    /// Returns the size of the key and signature in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.signature.len()
    }
}

impl fmt::Debug for CallSignature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallSignature").field("frames", &self.frames).finish_non_exhaustive()
    }
}
