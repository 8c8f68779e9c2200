//! Conversion of the equivocations that the core detects into evidence that anyone can verify.

use malachitebft_core_consensus::MisbehaviorEvidence;
use malachitebft_core_types::{Round, SignedProposal, SignedVote};
use quorate_certificate::Evidence;

use super::context::{Context, Height, Id, Proposal, Value, signed_kind, signed_value};

/// Returns one piece of evidence for each pair of conflicting votes or proposals.
pub(super) fn evidence_of(found: MisbehaviorEvidence<Context>, epoch: u64) -> Vec<Evidence> {
    let position = |height: Height, round: Round| (epoch, height.0, round.as_u32().unwrap_or(0));
    let mut evidence = Vec::new();
    for (validator, pairs) in found.votes {
        for (one, other) in pairs {
            let at = position(one.message.height, one.message.round);
            let kind = signed_kind(one.message.kind);
            let vote = |vote: SignedVote<Context>| {
                (signed_value(&vote.message.value).copied(), vote.signature)
            };
            let votes = [vote(one), vote(other)];
            evidence.extend(Evidence::votes(at, validator.0, kind, votes));
        }
    }
    for (validator, pairs) in &found.proposals {
        for (one, other) in pairs {
            let at = position(one.message.height, one.message.round);
            let proposal = |it: &SignedProposal<Context>| {
                let Proposal { value: Value(Id(value)), pol_round, .. } = it.message;
                (pol_round.as_u32(), value, it.signature.clone())
            };
            let proposals = [proposal(one), proposal(other)];
            evidence.extend(Evidence::proposals(at, validator.0, proposals));
        }
    }
    evidence
}
