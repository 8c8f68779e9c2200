//! Batch headers. Validators vote for the hash of a header.

use crate::codec::{Malformed, Reader, Writer, hash};

/// The id of a header, which also identifies its batch and all earlier ones. The log calls it a
/// tag.
pub type ValueId = [u8; 32];

/// The kind of content in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(clippy::exhaustive_enums)]
pub enum BodyKind {
    /// An empty batch.
    Empty,
    /// A batch of frames.
    Frames,
    /// A validator change.
    Members,
}

impl BodyKind {
    const ALL: [Self; 3] = [Self::Empty, Self::Frames, Self::Members];

    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Empty => 0,
            Self::Frames => 1,
            Self::Members => 2,
        }
    }

    /// Returns the name used in error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "nothing",
            Self::Frames => "frames",
            Self::Members => "a change of the validators",
        }
    }
}

/// The header of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct Header {
    /// The height of the batch, which is its index in the log. Heights start at 1.
    pub height: u64,
    /// The id of the previous header; at height 1, the bytes of the [`ChainId`](crate::ChainId).
    pub previous: ValueId,
    /// The node that built the batch, regardless of the round that decides it.
    pub proposer: u64,
    /// The digest of the validators of this height.
    pub validators: [u8; 32],
    /// The digest of the next height's validators, known already because a change takes two
    /// heights.
    pub next_validators: [u8; 32],
    /// The latest index whose history hash the proposer knew, or 0 if none.
    pub state_index: u64,
    /// The history hash at `state_index`. A validator that votes for this header has the same hash,
    /// or does not know the hash yet.
    pub state: [u8; 32],
    /// The kind of the body.
    pub kind: BodyKind,
    /// The [`body_hash`](crate::body_hash) of the body.
    pub body: [u8; 32],
}

const VERSION: u8 = 1;

/// Size of an encoded header.
pub const HEADER_BYTES: usize = 186;

impl Header {
    /// Encodes the header for [`decode`](Self::decode).
    ///
    /// Layout, integers little-endian: version (1), kind (1), height (8), previous (32), proposer
    /// (8), validators (32), next validators (32), state index (8), state (32), body (32).
    pub fn encode(&self) -> Vec<u8> {
        Writer::default()
            .u8(VERSION)
            .u8(self.kind.code())
            .u64(self.height)
            .bytes(&self.previous)
            .u64(self.proposer)
            .bytes(&self.validators)
            .bytes(&self.next_validators)
            .u64(self.state_index)
            .bytes(&self.state)
            .bytes(&self.body)
            .done()
    }

    /// Decodes a header from its canonical encoding.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new("header", bytes);
        reader.version(VERSION)?;
        let code = reader.u8()?;
        let kind = BodyKind::ALL.into_iter().find(|kind| kind.code() == code);
        let header = Self {
            kind: kind.ok_or_else(|| reader.wrong(format!("unknown body kind {code}")))?,
            height: reader.u64()?,
            previous: reader.array()?,
            proposer: reader.u64()?,
            validators: reader.array()?,
            next_validators: reader.array()?,
            state_index: reader.u64()?,
            state: reader.array()?,
            body: reader.array()?,
        };
        reader.end()?;
        Ok(header)
    }

    /// Returns the hash that identifies this header.
    pub fn id(&self) -> ValueId {
        // The label is hashed and must not change.
        hash("quorate 1 header", &[&self.encode()])
    }
}
