//! The signatures that decided a batch, and how they are verified.

use bytes::Bytes;
use data_encoding::HEXLOWER;

use crate::body::body_hash;
use crate::codec::{Malformed, Reader, Writer};
use crate::fault_model::FaultModel;
use crate::genesis::ChainId;
use crate::header::{BodyKind, Header, ValueId};
use crate::key::{PublicKey, Signature};
use crate::validator::{VALIDATORS_MAX, ValidatorSet};
use crate::vote::{VoteType, vote_bytes};

/// The precommits of a quorum for one batch.
///
/// Nodes may hold different certificates for the same batch, with different rounds or signers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    height: u64,
    round: u32,
    value: ValueId,
    /// Sorted by node, without duplicates.
    signatures: Vec<(u64, Signature)>,
}

const WHAT: &str = "certificate";
const VERSION: u8 = 1;

impl Certificate {
    /// Creates a certificate from `(node, signature)` pairs in any order.
    ///
    /// # Errors
    ///
    /// A node appears twice, or there are more signatures than the maximum number of validators.
    pub fn new(
        height: u64,
        round: u32,
        value: ValueId,
        mut signatures: Vec<(u64, Signature)>,
    ) -> Result<Self, Malformed> {
        signatures.sort_by_key(|(node, _)| *node);
        check(&signatures)?;
        Ok(Self { height, round, value, signatures })
    }

    /// Returns the decided height.
    pub const fn height(&self) -> u64 {
        self.height
    }

    /// Returns the round in which the batch was decided.
    pub const fn round(&self) -> u32 {
        self.round
    }

    /// Returns the id of the decided header.
    pub const fn value(&self) -> &ValueId {
        &self.value
    }

    /// Returns the `(node, signature)` pairs, sorted by node.
    pub fn signatures(&self) -> &[(u64, Signature)] {
        &self.signatures
    }

    /// Encodes the certificate for [`decode`](Self::decode).
    ///
    /// Layout, integers little-endian: version (1), height (8), round (4), value (32), count (2),
    /// and for each signature: node (8), length (2), bytes.
    pub fn encode(&self) -> Vec<u8> {
        let count = u16::try_from(self.signatures.len()).expect("there are at most 100 validators");
        let writer = Writer::default()
            .u8(VERSION)
            .u64(self.height)
            .u32(self.round)
            .bytes(&self.value)
            .u16(count);
        self.signatures
            .iter()
            .fold(writer, |writer, (node, signature)| writer.u64(*node).short(signature.as_bytes()))
            .done()
    }

    /// Decodes a certificate from its canonical encoding. Use [`verify_certificate`] to verify it.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(WHAT, bytes);
        reader.version(VERSION)?;
        let (height, round, value) = (reader.u64()?, reader.u32()?, reader.array()?);
        let count = usize::from(reader.u16()?);
        if count > VALIDATORS_MAX {
            return Err(
                reader.wrong(format!("{count} signatures exceed the limit of {VALIDATORS_MAX}"))
            );
        }
        let mut signatures = Vec::with_capacity(count);
        for _ in 0..count {
            let node = reader.u64()?;
            let signature = Signature::from_bytes(Bytes::copy_from_slice(reader.short()?))?;
            signatures.push((node, signature));
        }
        reader.end()?;
        check(&signatures)?;
        Ok(Self { height, round, value, signatures })
    }
}

fn check(signatures: &[(u64, Signature)]) -> Result<(), Malformed> {
    if signatures.len() > VALIDATORS_MAX {
        let problem =
            format!("{} signatures exceed the limit of {VALIDATORS_MAX}", signatures.len());
        return Err(Malformed::new(WHAT, problem));
    }
    for (earlier, later) in signatures.iter().zip(signatures.iter().skip(1)) {
        if earlier.0 == later.0 {
            return Err(Malformed::new(WHAT, format!("node {} signed it twice", later.0)));
        }
        if earlier.0 > later.0 {
            let problem =
                format!("node {} is out of order; nodes must be sorted and unique", later.0);
            return Err(Malformed::new(WHAT, problem));
        }
    }
    Ok(())
}

/// Why a certificate does not decide a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// The header is malformed.
    #[error(transparent)]
    Header(Malformed),
    /// The certificate and the header have different heights.
    #[error("the certificate is for height {certificate}, but the header has height {header}")]
    Height {
        /// The height of the certificate.
        certificate: u64,
        /// The height of the header.
        header: u64,
    },
    /// The certificate is for another header.
    #[error(
        "height {height}: the certificate is for header {}, but this header is {}",
        HEXLOWER.encode(.certificate),
        HEXLOWER.encode(.header)
    )]
    Value {
        /// The height of the batch.
        height: u64,
        /// The header id in the certificate.
        certificate: ValueId,
        /// The id of the header.
        header: ValueId,
    },
    /// The body does not match the header.
    #[error("height {height}: the batch does not match the hash in its header")]
    Body {
        /// The height of the batch.
        height: u64,
    },
    /// The header names the wrong validator set.
    #[error(
        "height {height}: the header names the wrong validator set; expected the set of epoch \
         {epoch}"
    )]
    Validators {
        /// The height of the batch.
        height: u64,
        /// The epoch of the expected validator set.
        epoch: u64,
    },
    /// The proposer is not a validator.
    #[error("height {height}: the proposer, node {node}, is not a validator of epoch {epoch}")]
    Proposer {
        /// The height of the batch.
        height: u64,
        /// The proposer.
        node: u64,
        /// The epoch of the validator set.
        epoch: u64,
    },
    /// A signer is not a validator.
    #[error(
        "height {height}: node {node} signed the certificate but is not a validator of epoch \
         {epoch}"
    )]
    Signer {
        /// The height of the batch.
        height: u64,
        /// The signer.
        node: u64,
        /// The epoch of the validator set.
        epoch: u64,
    },
    /// The signers do not form a quorum.
    #[error(
        "height {height}: no quorum: the signers have voting power {power} of {total} \
         ({fault_model})"
    )]
    NoQuorum {
        /// The height of the batch.
        height: u64,
        /// The voting power of the signers.
        power: u64,
        /// The total voting power.
        total: u64,
        /// The fault model that defines the quorum.
        fault_model: FaultModel,
    },
    /// A signature is invalid.
    #[error(
        "height {height}: the signature of node {node} is invalid for this chain, epoch, height, \
         round and header"
    )]
    Signature {
        /// The height of the batch.
        height: u64,
        /// The signer.
        node: u64,
    },
}

/// Verifies that `certificate` decides the given batch in `chain`.
///
/// The caller must supply the validator set of the batch's height. Every signature must be valid,
/// including those beyond the quorum. This function reads no clock and no file.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_certificate(
    chain: &ChainId,
    fault_model: FaultModel,
    validators: &ValidatorSet,
    certificate: &Certificate,
    header: &[u8],
    body: &[u8],
) -> Result<Header, CertificateError> {
    let header = verify_header(chain, fault_model, validators, certificate, header)?;
    let is_named = header.kind != BodyKind::Empty || body.is_empty();
    if !is_named || body_hash(header.kind, body) != header.body {
        return Err(CertificateError::Body { height: header.height });
    }
    Ok(header)
}

/// Like [`verify_certificate`], but does not check the body.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_header(
    chain: &ChainId,
    fault_model: FaultModel,
    validators: &ValidatorSet,
    certificate: &Certificate,
    header: &[u8],
) -> Result<Header, CertificateError> {
    verify_header_by(chain, fault_model, validators, certificate, header, PublicKey::verify)
}

/// Like [`verify_header`], but checks each signature with `verify`, which may use a cache.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_header_by(
    chain: &ChainId,
    fault_model: FaultModel,
    validators: &ValidatorSet,
    certificate: &Certificate,
    header: &[u8],
    verify: impl Fn(&PublicKey, &[u8], &Signature) -> bool,
) -> Result<Header, CertificateError> {
    let header = Header::decode(header).map_err(CertificateError::Header)?;
    let (height, epoch) = (header.height, validators.epoch());
    if certificate.height != height {
        return Err(CertificateError::Height { certificate: certificate.height, header: height });
    }
    if certificate.value != header.id() {
        let (certificate, header) = (certificate.value, header.id());
        return Err(CertificateError::Value { height, certificate, header });
    }
    if header.validators != validators.digest() {
        return Err(CertificateError::Validators { height, epoch });
    }
    if validators.get(header.proposer).is_none() {
        return Err(CertificateError::Proposer { height, node: header.proposer, epoch });
    }
    verify_signatures_by(chain, fault_model, validators, certificate, verify)?;
    Ok(header)
}

/// Verifies that a quorum of `validators` signed the height, round and value of `certificate`.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn verify_signatures(
    chain: &ChainId,
    fault_model: FaultModel,
    validators: &ValidatorSet,
    certificate: &Certificate,
) -> Result<(), CertificateError> {
    verify_signatures_by(chain, fault_model, validators, certificate, PublicKey::verify)
}

fn verify_signatures_by(
    chain: &ChainId,
    fault_model: FaultModel,
    validators: &ValidatorSet,
    certificate: &Certificate,
    verify: impl Fn(&PublicKey, &[u8], &Signature) -> bool,
) -> Result<(), CertificateError> {
    let Certificate { height, round, value, signatures } = certificate;
    let (height, epoch) = (*height, validators.epoch());
    let mut signers = Vec::with_capacity(signatures.len());
    for (node, signature) in signatures {
        let Some(validator) = validators.get(*node) else {
            return Err(CertificateError::Signer { height, node: *node, epoch });
        };
        signers.push((validator, signature));
    }
    // No signer counts twice: the constructors of `Certificate` reject duplicates.
    let power = signers.iter().map(|(validator, _)| validator.power).sum();
    if !validators.is_quorum(power, fault_model) {
        let total = validators.total_power();
        return Err(CertificateError::NoQuorum { height, power, total, fault_model });
    }
    for (validator, signature) in signers {
        let node = validator.node;
        let kind = VoteType::Precommit;
        let vote = vote_bytes(chain, epoch, kind, height, *round, Some(value), node);
        if !verify(&validator.key, &vote, signature) {
            return Err(CertificateError::Signature { height, node });
        }
    }
    Ok(())
}
