//! Self-contained proofs that a frame was decided.

use bytes::Bytes;
use data_encoding::HEXLOWER;

use crate::body::{FrameProof, ProvenFrame};
use crate::codec::{Malformed, Reader, Writer};
use crate::decided::Decided;
use crate::genesis::Genesis;
use crate::header::{BodyKind, HEADER_BYTES, ValueId};
use crate::validator_history::{HistoryError, ValidatorHistory};

/// The magic bytes at the start of a proof file. They must not change.
pub const PROOF_MAGIC: &[u8; 16] = b"quorate.proof.01";

/// Maximum size of a proof that the decoder accepts.
pub const PROOF_BYTES_MAX: usize = 64 << 20;

const WHAT: &str = "proof of a decided frame";

/// A self-contained proof that a frame was decided at its position.
///
/// The proof contains the frame, the header and certificate of its batch, and the validator changes
/// since the genesis. It does not prove that the frame had the intended effect, or that no later
/// frame exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecidedFrame {
    genesis: Genesis,
    group: u32,
    changes: Vec<Block>,
    header: Bytes,
    certificate: Bytes,
    frame: FrameProof,
}

/// An owned decided batch.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Block {
    header: Bytes,
    certificate: Bytes,
    body: Bytes,
}

impl Block {
    fn decided(&self) -> Decided<'_> {
        let Self { header, certificate, body } = self;
        Decided { header, body, certificate }
    }
}

/// The facts that a valid proof establishes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedProof {
    /// The genesis hash. A caller that supplied no trusted genesis must check this value.
    pub genesis: [u8; 32],
    /// The group that decided the frame.
    pub group: u32,
    /// The height of the frame's batch.
    pub height: u64,
    /// The id of the header of that height.
    pub id: ValueId,
    /// The frame.
    pub frame: ProvenFrame,
}

/// The reason why a proof is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The proof belongs to a different cluster.
    #[error("wrong cluster: the genesis hash is {}, expected {}", HEXLOWER.encode(.found), HEXLOWER.encode(.wanted))]
    Genesis {
        /// The genesis hash in the proof.
        found: [u8; 32],
        /// The trusted genesis hash.
        wanted: [u8; 32],
    },
    /// The batch is not decided.
    #[error(transparent)]
    Decision(#[from] HistoryError),
    /// The batch does not contain the frame.
    #[error("height {height}: {error}")]
    Frame {
        /// The height of the batch.
        height: u64,
        /// The cause.
        error: Malformed,
    },
}

impl DecidedFrame {
    /// Returns the proof of the frame in `slot` of `batch`, or `None` if there is no such frame.
    ///
    /// `changes` are the batches that changed the validators between the genesis and `batch`, in
    /// order.
    pub fn new<'a>(
        genesis: &Genesis,
        group: u32,
        changes: impl IntoIterator<Item = Decided<'a>>,
        batch: Decided<'_>,
        slot: u32,
    ) -> Option<Self> {
        let frame = FrameProof::new(&Bytes::copy_from_slice(batch.body), slot)?;
        let changes = changes.into_iter().map(|decided| Block {
            header: Bytes::copy_from_slice(decided.header),
            certificate: Bytes::copy_from_slice(decided.certificate),
            body: Bytes::copy_from_slice(decided.body),
        });
        Some(Self {
            genesis: genesis.clone(),
            group,
            changes: changes.collect(),
            header: Bytes::copy_from_slice(batch.header),
            certificate: Bytes::copy_from_slice(batch.certificate),
            frame,
        })
    }

    /// Verifies the proof.
    ///
    /// `genesis` must come from a trusted source: an attacker can forge a valid proof for a genesis
    /// that lists the attacker's keys.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails.
    pub fn verify(&self, genesis: &Genesis) -> Result<VerifiedProof, ProofError> {
        let found = self.genesis.hash();
        if genesis.hash() != found {
            return Err(ProofError::Genesis { found, wanted: genesis.hash() });
        }
        let mut validators = ValidatorHistory::new(&self.genesis, self.group);
        for change in &self.changes {
            validators.push(change.decided())?;
        }
        let header = validators.verify_header(&self.header, &self.certificate)?;
        let height = header.height;
        if header.kind != BodyKind::Frames {
            let error = Malformed::new(WHAT, format!("its batch carries {}", header.kind.name()));
            return Err(ProofError::Frame { height, error });
        }
        let frame = self.frame.verify(&header.body);
        let frame = frame.map_err(|error| ProofError::Frame { height, error })?;
        Ok(VerifiedProof { genesis: found, group: self.group, height, id: header.id(), frame })
    }

    /// Encodes the proof as a file.
    pub fn encode(&self) -> Vec<u8> {
        let changes = self.changes.iter().map(Block::decided);
        let mut file = Self::encode_validators(&self.genesis, self.group, changes);
        file.extend(Self::encode_height(&self.header, &self.certificate));
        file.extend(self.frame.encode());
        file
    }

    /// Encodes the file prefix shared by all frames that the validators decide after `changes`.
    ///
    /// The [height](Self::encode_height) and the [frame](FrameProof::encode) follow the prefix.
    pub fn encode_validators<'a>(
        genesis: &Genesis,
        group: u32,
        changes: impl ExactSizeIterator<Item = Decided<'a>>,
    ) -> Vec<u8> {
        let count = u32::try_from(changes.len()).expect("the number of changes fits in a u32");
        let writer =
            Writer::default().bytes(PROOF_MAGIC).u32(group).long(&genesis.encode()).u32(count);
        let write = |writer: Writer, Decided { header, body, certificate }| {
            writer.bytes(header).long(certificate).long(body)
        };
        changes.fold(writer, write).done()
    }

    /// Encodes the part of a proof file that all frames of one height share.
    pub fn encode_height(header: &[u8], certificate: &[u8]) -> Vec<u8> {
        Writer::default().bytes(header).long(certificate).done()
    }

    /// Decodes a proof file without verifying it; see [`verify`](Self::verify).
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(WHAT, bytes);
        if bytes.len() > PROOF_BYTES_MAX {
            return Err(reader.wrong(format!("{} bytes exceed the size limit", bytes.len())));
        }
        if reader.array()? != *PROOF_MAGIC {
            return Err(reader.wrong("wrong magic bytes"));
        }
        let group = reader.u32()?;
        let genesis = Genesis::decode(reader.long()?)?;
        let count = reader.u32()?;
        let mut changes = Vec::new();
        for _ in 0..count {
            changes.push(Block {
                header: bytes.slice_ref(reader.bytes(HEADER_BYTES)?),
                certificate: bytes.slice_ref(reader.long()?),
                body: bytes.slice_ref(reader.long()?),
            });
        }
        let header = bytes.slice_ref(reader.bytes(HEADER_BYTES)?);
        let certificate = bytes.slice_ref(reader.long()?);
        let frame = FrameProof::decode(&bytes.slice_ref(reader.rest()))?;
        Ok(Self { genesis, group, changes, header, certificate, frame })
    }
}
