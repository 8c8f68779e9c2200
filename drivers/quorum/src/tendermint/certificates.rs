//! Verification of the core's commit, polka and round certificates.

use std::collections::BTreeSet;

use malachitebft_core_types::{
    CertificateError, CommitCertificate, NilOrVal, PolkaCertificate, RoundCertificate,
    RoundCertificateType, SignedVote, VoteType,
};

use super::context::{Context, Vote};
use super::params::HeightParams;
use super::wire;
use crate::keys::Keys;

type Verified = Result<(), CertificateError<Context>>;

/// How much power a certificate needs.
#[derive(Clone, Copy, Debug)]
enum RequiredPower {
    Quorum,
    /// Enough to include an honest validator.
    Honest,
}

pub(super) fn verify_commit(
    certificate: CommitCertificate<Context>,
    params: &HeightParams,
    keys: &Keys,
) -> Verified {
    let CommitCertificate { height, round, value_id, commit_signatures } = certificate;
    let (kind, value) = (VoteType::Precommit, NilOrVal::Val(value_id));
    let votes = commit_signatures.into_iter().map(|signed| {
        let vote = Vote { kind, height, round, value, validator: signed.address };
        SignedVote::new(vote, signed.signature)
    });
    verify_votes(votes.collect(), RequiredPower::Quorum, params, keys)
}

pub(super) fn verify_polka(
    polka: &PolkaCertificate<Context>,
    params: &HeightParams,
    keys: &Keys,
) -> Verified {
    let votes = polka.votes(&Context { first: params.first }).collect();
    verify_votes(votes, RequiredPower::Quorum, params, keys)
}

pub(super) fn verify_rounds(
    rounds: &RoundCertificate<Context>,
    params: &HeightParams,
    keys: &Keys,
) -> Verified {
    let votes: Vec<_> = rounds.votes(&Context { first: params.first }).collect();
    let needed = match rounds.cert_type {
        RoundCertificateType::Precommit => {
            if let Some(vote) = votes.iter().find(|vote| vote.message.kind == VoteType::Prevote) {
                return Err(CertificateError::InvalidVoteType(vote.message.validator));
            }
            RequiredPower::Quorum
        }
        RoundCertificateType::Skip => RequiredPower::Honest,
    };
    verify_votes(votes, needed, params, keys)
}

/// Checks that the votes are valid, come from distinct validators, and have the needed power.
fn verify_votes(
    votes: Vec<SignedVote<Context>>,
    needed: RequiredPower,
    params: &HeightParams,
    keys: &Keys,
) -> Verified {
    let validators = &params.validators;
    let mut voted = BTreeSet::new();
    let mut signed = 0;
    for vote in &votes {
        let address = vote.message.validator;
        if !voted.insert(address) {
            return Err(CertificateError::DuplicateVote(address));
        }
        let Some(validator) = validators.get(address.0) else {
            return Err(CertificateError::UnknownValidator(address));
        };
        signed += validator.power;
    }
    let (model, total) = (params.fault_model, validators.total_power());
    let is_enough = match needed {
        RequiredPower::Quorum => model.is_quorum(signed, total),
        RequiredPower::Honest => model.has_honest(signed, total),
    };
    if !is_enough {
        return Err(CertificateError::NotEnoughVotingPower { signed, total, expected: total });
    }
    for vote in &votes {
        let bytes = wire::signed_vote(keys.chain(), validators.epoch(), &vote.message);
        let key = validators.get(vote.message.validator.0).map(|known| &known.key);
        if !key.is_some_and(|key| keys.verify(key, &bytes, &vote.signature)) {
            return Err(CertificateError::VerificationError(None));
        }
    }
    Ok(())
}
