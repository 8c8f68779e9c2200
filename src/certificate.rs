//! Signing keys, vote certificates, and their verification.
//!
//! An auditor needs only the crate `quorate-certificate`, which defines them.

pub use quorate_certificate::{
    ApprovalError, Audit, AuditError, AuditReport, AuditedChange, BodyKind, CHANGE_DELAY,
    CHANGE_PROPOSAL_BYTES_MAX, CHANGES_MAX, Certificate, CertificateError, ChainId, ChangeError,
    ChangeProposal, ChangeProposalError, Decided, DecidedFrame, Evidence, EvidenceError,
    FaultModel, FrameProof, FrameProofs, Genesis, HEADER_BYTES, Header, HistoryError,
    HistoryFileError, HistoryWriter, Malformed, MembersBody, NOTE_BYTES_MAX, NewKey, POWER_MAX,
    PROOF_BYTES_MAX, PROOF_MAGIC, ParseError, ProofError, ProvenFrame, PublicKey, RECORD_BYTES_MAX,
    SIGNATURE_BYTES_MAX, Scheme, Signature, SigningError, SigningKey, Tip, VALIDATORS_MAX,
    Validator, ValidatorChange, ValidatorHistory, ValidatorSet, ValidatorSetError, ValueId,
    VerifiedProof, VoteType, audit_history, body_hash, frames_of, is_provable, verify_certificate,
    verify_header, verify_signatures,
};
