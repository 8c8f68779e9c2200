//! The journal: the inputs that the core has handled at a height, for replay after a restart.

use std::collections::BTreeSet;

use bytes::Bytes;
use malachitebft_core_consensus::{Input, ProposedValue};
use malachitebft_core_types::{Round, Validity};
use quorate_certificate::ValueId;
use quorate_driver_api::codec::Malformed;

use super::action::Action;
use super::context::{Address, Context, Height, Vote};
use super::wire;

/// The decoded journal of one height.
pub(crate) struct Journal {
    pub(super) inputs: Vec<Input<Context>>,
    pub(super) replayed: Replayed,
}

impl Journal {
    pub(crate) fn decode(notes: &[Bytes]) -> Result<Self, Malformed> {
        let inputs = notes.iter().map(|note| wire::decode_note(note)).collect::<Result<_, _>>()?;
        let replayed = Replayed(notes.iter().map(|note| *blake3::hash(note).as_bytes()).collect());
        Ok(Self { inputs, replayed })
    }

    /// Returns the votes that `node` has cast.
    pub(super) fn votes_of(&self, node: u64) -> impl Iterator<Item = &Vote> {
        self.inputs.iter().filter_map(move |input| vote_by(node, input))
    }
}

/// The hashes of the records that are being replayed, so that they are not written again.
#[derive(Default)]
pub(super) struct Replayed(BTreeSet<[u8; 32]>);

impl Replayed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Writes an input of `node`'s core to the journal, preceded by the batch that it refers to.
pub(super) fn append(
    input: &Input<Context>,
    node: u64,
    replayed: &Replayed,
    actions: &mut Vec<Action>,
) {
    let Some(note) = wire::encode_note(input) else { return };
    if let Input::ProposedValue(ProposedValue { value, validity: Validity::Valid, .. }, _) = input {
        actions.push(Action::Persist(value.0.0));
    }
    // Journal a repeated message again. The core forgets old rounds when it locks, so the
    // repeat may have changed its state.
    if !replayed.0.contains(blake3::hash(&note).as_bytes()) {
        let is_own = match input {
            Input::Vote(vote) => vote.message.validator == Address(node),
            Input::Proposal(proposal) => proposal.message.proposer == Address(node),
            _ => false,
        };
        actions.push(Action::Note { note, is_own });
    }
}

/// Returns the round and value if the journal record is a non-nil precommit by `node`.
pub(crate) fn commitment_of(node: u64, note: &[u8]) -> Result<Option<(u32, ValueId)>, Malformed> {
    let input = wire::decode_note(note)?;
    let commitment = |vote: &Vote| Some((vote.round.as_u32().unwrap_or(0), vote.commitment()?.0));
    Ok(vote_by(node, &input).and_then(commitment))
}

/// Decodes a journal record and encodes it again.
#[cfg(feature = "simulation")]
pub(crate) fn round_trip_note(note: &[u8]) -> Option<Bytes> {
    wire::encode_note(&wire::decode_note(note).ok()?)
}

/// Returns the fault for a journaled message of this node that replay does not reproduce.
pub(super) fn diverged(kind: &str, height: Height, round: Round) -> Action {
    Action::Fault(format!(
        "replaying the journal of height {height} does not reproduce the recorded {kind} of round \
         {round}, so this node must not vote again. Its log was modified, or written by another \
         version; remove the node, empty its directory, and add it again with a new key"
    ))
}

fn vote_by(node: u64, input: &Input<Context>) -> Option<&Vote> {
    match input {
        Input::Vote(vote) if vote.message.validator == Address(node) => Some(&vote.message),
        _ => None,
    }
}
