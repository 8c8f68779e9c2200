//! The types that instantiate the generic Tendermint core.

use std::fmt;
use std::sync::Arc;

use malachitebft_core_types as core;
use malachitebft_core_types::{NilOrVal, Round};
use quorate_certificate::{PublicKey, Signature, ValidatorSet, ValueId, VoteType};
use quorate_driver_api::Tag;

/// The core's context for one height, which determines the order of proposers.
#[derive(Clone, Debug)]
pub(super) struct Context {
    /// The position of the round 0 proposer in the validator set.
    pub(super) first: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address(pub(super) u64);

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.0)
    }
}

impl core::Address for Address {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Height(pub(super) u64);

impl fmt::Display for Height {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl core::Height for Height {
    const ZERO: Self = Self(0);
    const INITIAL: Self = Self(1);

    fn increment_by(&self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    fn decrement_by(&self, count: u64) -> Option<Self> {
        self.0.checked_sub(count).map(Self)
    }

    fn as_u64(&self) -> u64 {
        self.0
    }
}

/// A candidate, represented by its header id. The engine keeps the batch itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value(pub(super) Id);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub(super) ValueId);

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Tag(self.0))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", Tag(self.0))
    }
}

impl core::Value for Value {
    type Id = Id;

    fn id(&self) -> Id {
        self.0
    }
}

/// Bodies travel with their proposals, in one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part;

impl core::ProposalPart<Context> for Part {
    fn is_first(&self) -> bool {
        true
    }

    fn is_last(&self) -> bool {
        true
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) height: Height,
    pub(super) round: Round,
    pub(super) value: Value,
    pub(super) pol_round: Round,
    pub(super) proposer: Address,
}

impl core::Proposal<Context> for Proposal {
    fn height(&self) -> Height {
        self.height
    }

    fn round(&self) -> Round {
        self.round
    }

    fn value(&self) -> &Value {
        &self.value
    }

    fn take_value(self) -> Value {
        self.value
    }

    fn pol_round(&self) -> Round {
        self.pol_round
    }

    fn validator_address(&self) -> &Address {
        &self.proposer
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Vote {
    pub(super) kind: core::VoteType,
    pub(super) height: Height,
    pub(super) round: Round,
    pub(super) value: NilOrVal<Id>,
    pub(super) validator: Address,
}

impl Vote {
    /// Returns the value that this vote commits to, if it is a non-nil precommit.
    pub(super) const fn commitment(&self) -> Option<Id> {
        match (self.kind, self.value) {
            (core::VoteType::Precommit, NilOrVal::Val(id)) => Some(id),
            _ => None,
        }
    }
}

impl core::Vote<Context> for Vote {
    fn height(&self) -> Height {
        self.height
    }

    fn round(&self) -> Round {
        self.round
    }

    fn value(&self) -> &NilOrVal<Id> {
        &self.value
    }

    fn take_value(self) -> NilOrVal<Id> {
        self.value
    }

    fn vote_type(&self) -> core::VoteType {
        self.kind
    }

    fn validator_address(&self) -> &Address {
        &self.validator
    }

    fn extension(&self) -> Option<&core::SignedExtension<Context>> {
        None
    }

    fn take_extension(&mut self) -> Option<core::SignedExtension<Context>> {
        None
    }

    fn extend(self, _extension: core::SignedExtension<Context>) -> Self {
        self
    }
}

/// Converts a vote type to the form that is signed.
pub(super) const fn signed_kind(kind: core::VoteType) -> VoteType {
    match kind {
        core::VoteType::Prevote => VoteType::Prevote,
        core::VoteType::Precommit => VoteType::Precommit,
    }
}

/// Converts the value of a vote to the form that is signed.
pub(super) const fn signed_value(value: &NilOrVal<Id>) -> Option<&ValueId> {
    match value {
        NilOrVal::Nil => None,
        NilOrVal::Val(Id(id)) => Some(id),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Validator {
    address: Address,
    power: u64,
    key: PublicKey,
}

impl core::Validator<Context> for Validator {
    fn address(&self) -> &Address {
        &self.address
    }

    fn public_key(&self) -> &PublicKey {
        &self.key
    }

    fn voting_power(&self) -> u64 {
        self.power
    }
}

/// The validators of a height, sorted by node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Validators {
    total: u64,
    all: Arc<[Validator]>,
}

impl Validators {
    pub(super) fn new(set: &ValidatorSet) -> Self {
        let all = set.validators().iter().map(|known| Validator {
            address: Address(known.node),
            power: known.power,
            key: known.key.clone(),
        });
        Self { total: set.total_power(), all: all.collect() }
    }
}

impl core::ValidatorSet<Context> for Validators {
    fn count(&self) -> usize {
        self.all.len()
    }

    fn total_voting_power(&self) -> u64 {
        self.total
    }

    fn get_by_address(&self, address: &Address) -> Option<&Validator> {
        let position = self.all.binary_search_by_key(address, |known| known.address).ok()?;
        self.all.get(position)
    }

    fn get_by_index(&self, index: usize) -> Option<&Validator> {
        self.all.get(index)
    }
}

/// A stub signing scheme. The engine signs and verifies on behalf of the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scheme;

impl core::SigningScheme for Scheme {
    type DecodingError = &'static str;
    type Signature = Signature;
    type PublicKey = PublicKey;
    type PrivateKey = ();

    fn decode_signature(_bytes: &[u8]) -> Result<Signature, &'static str> {
        Err("only the engine decodes signatures")
    }

    fn encode_signature(signature: &Signature) -> Vec<u8> {
        signature.as_bytes().to_vec()
    }

    fn decode_public_key(_bytes: &[u8]) -> Result<PublicKey, &'static str> {
        Err("only the engine decodes keys")
    }

    fn encode_public_key(key: &PublicKey) -> Vec<u8> {
        key.as_bytes().to_vec()
    }
}

impl core::Context for Context {
    type Address = Address;
    type Height = Height;
    type ProposalPart = Part;
    type Proposal = Proposal;
    type Validator = Validator;
    type ValidatorSet = Validators;
    type Timeouts = core::LinearTimeouts;
    type Value = Value;
    type Vote = Vote;
    type Extension = ();
    type SigningScheme = Scheme;

    fn select_proposer<'a>(
        &self,
        validators: &'a Validators,
        _height: Height,
        round: Round,
    ) -> &'a Validator {
        let position =
            proposer_position(self.first, round.as_u32().unwrap_or(0), validators.all.len());
        validators.all.get(position).expect("a set of validators is not empty")
    }

    fn new_proposal(
        &self,
        height: Height,
        round: Round,
        value: Value,
        pol_round: Round,
        proposer: Address,
    ) -> Proposal {
        Proposal { height, round, value, pol_round, proposer }
    }

    fn new_prevote(
        &self,
        height: Height,
        round: Round,
        value: NilOrVal<Id>,
        validator: Address,
    ) -> Vote {
        Vote { kind: core::VoteType::Prevote, height, round, value, validator }
    }

    fn new_precommit(
        &self,
        height: Height,
        round: Round,
        value: NilOrVal<Id>,
        validator: Address,
    ) -> Vote {
        Vote { kind: core::VoteType::Precommit, height, round, value, validator }
    }
}

/// Returns the position of the proposer of `round` among `count` validators. `first` is the
/// position for round 0.
pub(crate) const fn proposer_position(first: usize, round: u32, count: usize) -> usize {
    (first + round as usize) % count
}
