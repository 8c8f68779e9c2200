//! Certificates of decided batches, which anyone can verify with the validators' public keys.
//!
//! ```text
//!   Genesis ---> ValidatorSet of epoch 0, ChainId of each group
//!                      |
//!   Header 1 <--- Header 2 <--- Header 3      hashes of the previous header and of the batch
//!      ^             ^             ^
//!   Certificate   Certificate   Certificate   signatures of a quorum of that height's validators
//! ```
//!
//! To verify a history written by `quorate audit --export`:
//!
//! ```
//! use quorate_certificate::{
//!     FaultModel, Genesis, HistoryWriter, Scheme, SigningKey, Validator, audit_history,
//! };
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let key = SigningKey::generate(Scheme::Ed25519)?;
//! let validator = Validator { node: 1, power: 1, key: key.public().clone() };
//! let genesis =
//!     Genesis::new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, vec![validator])?;
//!
//! // An empty history, whose tip is the chain id.
//! let chain = genesis.chain(0);
//! let file = HistoryWriter::new(Vec::new(), &genesis, 0)?.end(0, 0, chain.as_bytes())?;
//!
//! let audited = audit_history(&file[..], &genesis, None)?;
//! assert_eq!((audited.height, audited.id), (0, *chain.as_bytes()));
//! # Ok(())
//! # }
//! ```
//!
//! This crate is all that an auditor has to read and trust. It performs I/O only through its
//! arguments, and uses no clock, no runtime and no other part of quorate.
//!
//! 1. A signed message includes its kind, chain (genesis and group), epoch, height, round, value
//!    and signer, so its signature is invalid in any other context.
//! 2. Signed or hashed data has exactly one encoding, and decoding consumes every byte.
//! 3. A certificate is valid if all its signatures are valid and the signers form a quorum. No
//!    signer counts twice.
//! 4. No input bytes cause a panic, and their length bounds the memory used.

mod audit;
mod audited_change;
mod body;
mod call;
mod call_frame;
mod certificate;
mod change;
mod change_proposal;
mod codec;
mod curve;
mod decided;
mod evidence;
mod fault_model;
mod genesis;
mod header;
mod history_file;
mod key;
mod parse_error;
mod proof;
mod scheme;
#[cfg(test)]
mod test_keys;
mod tip;
mod validator;
mod validator_history;
mod vote;

pub use audit::{Audit, AuditError, AuditReport};
pub use audited_change::AuditedChange;
pub use body::{FrameProof, FrameProofs, ProvenFrame, body_hash, frames_of, is_provable};
pub use call::{
    CALLS_MAX, CallError, CallKey, CallProblem, call_bytes, session_of, verify_body_calls,
    verify_calls, verify_calls_by,
};
pub use call_frame::{CallFrame, CallHead};
pub use certificate::{
    Certificate, CertificateError, verify_certificate, verify_header, verify_header_by,
    verify_signatures,
};
pub use change::{
    CHANGES_MAX, ChangeError, MembersBody, NOTE_BYTES_MAX, NewKey, ValidatorChange, key_bytes,
};
pub use change_proposal::{
    ApprovalError, CHANGE_PROPOSAL_BYTES_MAX, ChangeProposal, ChangeProposalError,
};
pub use codec::Malformed;
pub use decided::Decided;
pub use evidence::{Evidence, EvidenceError};
pub use fault_model::FaultModel;
pub use genesis::{ChainId, Genesis};
pub use header::{BodyKind, HEADER_BYTES, Header, ValueId};
pub use history_file::{HistoryFileError, HistoryWriter, RECORD_BYTES_MAX, audit_history};
pub use key::{PublicKey, SIGNATURE_BYTES_MAX, Signature, SigningError, SigningKey};
pub use parse_error::ParseError;
pub use proof::{DecidedFrame, PROOF_BYTES_MAX, PROOF_MAGIC, ProofError, VerifiedProof};
pub use scheme::Scheme;
pub use tip::Tip;
pub use validator::{POWER_MAX, VALIDATORS_MAX, Validator, ValidatorSet, ValidatorSetError};
pub use validator_history::{CHANGE_DELAY, HistoryError, ValidatorHistory};
pub use vote::{VoteType, checkpoint_bytes, proposal_bytes, vote_bytes};
