//! Handling of the core's effects. Signing and verification happen at once; all other work becomes
//! an [`Action`].

use malachitebft_core_consensus::{
    ConsensusMsg, Effect, Error, LivenessMsg, Resumable, Resume, SignedConsensusMsg,
};
use malachitebft_core_types::{
    CertificateError, CommitCertificate, Round, SignedMessage, SignedProposal, SignedVote,
};
use quorate_certificate::PublicKey;
use quorate_replicator::planted;

use super::action::Action;
use super::certificates::{verify_commit, verify_polka, verify_rounds};
use super::context::{Context, Id, Proposal, Vote};
use super::evidence::evidence_of;
use super::journal::{self, Replayed};
use super::params::HeightParams;
use super::timers::Timers;
use super::wire::{self, WireMessage};
use crate::config::Timing;
use crate::keys::Keys;

/// The environment of the core, and what the core's effects have revealed about its progress.
pub(super) struct Effects {
    pub(super) params: HeightParams,
    pub(super) timers: Timers,
    /// Empty except during replay.
    pub(super) replayed: Replayed,
    pub(super) round: u32,
    /// The round for which the core wants a candidate.
    pub(super) wanted_round: Option<u32>,
    /// Whether this node has precommitted to some candidate.
    pub(super) has_precommitted: bool,
    /// The round and value of this node's latest lock.
    locked: Option<(Round, Id)>,
    must_broadcast_lock: bool,
}

impl Effects {
    pub(super) fn new(params: HeightParams, timing: &Timing) -> Self {
        Self {
            params,
            timers: Timers::new(timing),
            replayed: Replayed::default(),
            round: 0,
            wanted_round: None,
            has_precommitted: false,
            locked: None,
            must_broadcast_lock: false,
        }
    }

    /// Returns this node's lock if its proof is due to be sent.
    pub(super) fn take_lock_to_broadcast(&mut self) -> Option<(Round, Id)> {
        let is_due = std::mem::take(&mut self.must_broadcast_lock);
        self.locked.filter(|_| is_due)
    }

    #[allow(
        clippy::result_large_err,
        reason = "the core defines the error type, and this function never fails"
    )]
    pub(super) fn handle(
        &mut self,
        effect: Effect<Context>,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) -> Result<Resume<Context>, Error<Context>> {
        Ok(match effect {
            Effect::CancelAllTimeouts(resume) => {
                self.timers.cancel_all(actions);
                resume.resume_with(())
            }
            Effect::CancelTimeout(timeout, resume) => {
                self.timers.cancel(timeout, actions);
                resume.resume_with(())
            }
            Effect::ScheduleTimeout(timeout, resume) => {
                self.timers.schedule(timeout, actions);
                resume.resume_with(())
            }
            Effect::StartRound(_, round, _, _, resume) => {
                self.start_round(round);
                resume.resume_with(())
            }
            Effect::GetValue(_, round, _, resume) => {
                self.wanted_round = round.as_u32();
                resume.resume_with(())
            }
            Effect::PublishConsensusMsg(message, resume) => {
                actions.push(self.publish(message));
                resume.resume_with(())
            }
            Effect::PublishLivenessMsg(message, resume) => {
                actions.push(broadcast(&liveness_message(message)));
                resume.resume_with(())
            }
            Effect::RepublishVote(vote, resume) => {
                actions.push(broadcast(&WireMessage::Vote(vote)));
                resume.resume_with(())
            }
            Effect::RepublishRoundCertificate(rounds, resume) => {
                actions.push(broadcast(&WireMessage::Rounds(rounds)));
                resume.resume_with(())
            }
            // If signing fails, the core gets a value that it does not expect and aborts the input.
            Effect::SignVote(vote, resume) => {
                planted!(LockIgnored, vote = ignore_lock(vote, self.locked.is_some(), actions));
                self.sign_vote(vote, keys).map_or(Resume::Continue, |it| resume.resume_with(it))
            }
            Effect::SignProposal(proposal, resume) => {
                let signed = self.sign_proposal(proposal, keys);
                signed.map_or(Resume::Continue, |it| resume.resume_with(it))
            }
            Effect::VerifySignature(message, key, resume) => {
                resume.resume_with(self.verify(&message, &key, keys))
            }
            Effect::VerifyCommitCertificate(certificate, _, _, resume) => {
                resume.resume_with(verify_commit(certificate, &self.params, keys))
            }
            Effect::VerifyPolkaCertificate(polka, _, _, resume) => {
                resume.resume_with(verify_polka(&polka, &self.params, keys))
            }
            Effect::VerifyRoundCertificate(rounds, _, _, resume) => {
                resume.resume_with(verify_rounds(&rounds, &self.params, keys))
            }
            Effect::WalAppend(_, input, resume) => {
                journal::append(&input, self.params.node, &self.replayed, actions);
                resume.resume_with(())
            }
            Effect::Decide(certificate, _, resume) => {
                actions.push(decide(certificate));
                resume.resume_with(())
            }
            Effect::Finalize(_, _, found, resume) => {
                let found = evidence_of(found, self.params.validators.epoch());
                actions.extend((!found.is_empty()).then_some(Action::Evidence(found)));
                resume.resume_with(())
            }
            // Every proposal is already sent with its batch.
            Effect::RestreamProposal(.., resume) => resume.resume_with(()),
            // Heights fetched during catch-up bypass the core.
            Effect::CertVerifiedSyncValue(_, _, resume) => resume.resume_with(()),
            Effect::CertRejectedSyncValue(_, _, _, resume) => resume.resume_with(()),
            // The engine does not use vote extensions.
            Effect::ExtendVote(.., resume) => resume.resume_with(None),
            Effect::VerifyVoteExtension(.., resume) => resume.resume_with(Ok(())),
            Effect::VerifyExtendedCommitCertificate(_, _, _, _, resume) => {
                resume.resume_with(Err(CertificateError::VerificationError(None)))
            }
        })
    }

    fn start_round(&mut self, round: Round) {
        self.round = round.as_u32().unwrap_or(0);
        self.wanted_round = None;
        self.must_broadcast_lock |= self.round > 0;
    }

    /// Broadcasts this node's own vote or proposal, and tracks the lock that a precommit takes.
    fn publish(&mut self, message: SignedConsensusMsg<Context>) -> Action {
        match message {
            SignedConsensusMsg::Vote(vote) => {
                if let Some(id) = vote.message.commitment() {
                    self.has_precommitted = true;
                    self.locked = Some((vote.message.round, id));
                    self.must_broadcast_lock |= vote.message.round > Round::ZERO;
                }
                broadcast(&WireMessage::Vote(vote))
            }
            SignedConsensusMsg::Proposal(proposal) => broadcast(&WireMessage::Proposal(proposal)),
        }
    }

    fn sign_vote(&self, vote: Vote, keys: &mut Keys) -> Option<SignedVote<Context>> {
        let bytes = wire::signed_vote(keys.chain(), self.params.validators.epoch(), &vote);
        Some(SignedMessage::new(vote, keys.sign(&bytes)?))
    }

    fn sign_proposal(
        &self,
        proposal: Proposal,
        keys: &mut Keys,
    ) -> Option<SignedProposal<Context>> {
        let bytes = wire::signed_proposal(keys.chain(), self.params.validators.epoch(), &proposal);
        Some(SignedMessage::new(proposal, keys.sign(&bytes)?))
    }

    fn verify(
        &self,
        signed: &SignedMessage<Context, ConsensusMsg<Context>>,
        key: &PublicKey,
        keys: &Keys,
    ) -> bool {
        planted!(VotesUnverified, return true);
        let (chain, epoch) = (keys.chain(), self.params.validators.epoch());
        let bytes = match &signed.message {
            ConsensusMsg::Vote(vote) => wire::signed_vote(chain, epoch, vote),
            ConsensusMsg::Proposal(proposal) => wire::signed_proposal(chain, epoch, proposal),
        };
        keys.verify(key, &bytes, &signed.signature)
    }
}

/// Returns the action that broadcasts `message`. A proposal is sent with its batch.
pub(super) fn broadcast(message: &WireMessage) -> Action {
    let candidate = match message {
        WireMessage::Proposal(proposal) => Some(proposal.message.value.0.0),
        WireMessage::Vote(_) | WireMessage::Polka(_) | WireMessage::Rounds(_) => None,
    };
    Action::Broadcast(message.encode(), candidate)
}

fn liveness_message(message: LivenessMsg<Context>) -> WireMessage {
    match message {
        LivenessMsg::Vote(vote) => WireMessage::Vote(vote),
        LivenessMsg::PolkaCertificate(polka) => WireMessage::Polka(polka),
        LivenessMsg::SkipRoundCertificate(rounds) => WireMessage::Rounds(rounds),
    }
}

fn decide(certificate: CommitCertificate<Context>) -> Action {
    let CommitCertificate { round, value_id, commit_signatures, .. } = certificate;
    let signatures = commit_signatures.into_iter().map(|it| (it.address.0, it.signature)).collect();
    Action::Decide { round: round.as_u32().unwrap_or(0), value: value_id.0, signatures }
}

/// The planted bug `LockIgnored`: a locked node prevotes for the candidate that it validated last.
#[cfg(quorate_planted)]
fn ignore_lock(vote: Vote, is_locked: bool, actions: &[Action]) -> Vote {
    use malachitebft_core_types::{NilOrVal, VoteType};

    let validated = actions.iter().rev().find_map(|action| match action {
        Action::Persist(value) => Some(NilOrVal::Val(Id(*value))),
        _ => None,
    });
    match validated {
        Some(value) if is_locked && vote.kind == VoteType::Prevote => Vote { value, ..vote },
        _ => vote,
    }
}
