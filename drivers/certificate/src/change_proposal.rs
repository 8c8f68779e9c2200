//! Change proposals: validator changes for operators to approve, and the approvals in a batch.
//!
//! ```text
//!   changes, new addresses ---> each operator approves ---> body with a quorum of approvals
//! ```
//!
//! Validators vote for a change only if it carries the approvals of a quorum, so a proposer cannot
//! change the validators on its own. An approval covers one change proposal in one epoch. A
//! proposal that is not decided in that epoch must be approved again.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::HEXLOWER;

use crate::change::{CHANGES_MAX, ChangeError, MembersBody, ValidatorChange};
use crate::codec::{Malformed, Reader, Writer, hash};
use crate::fault_model::FaultModel;
use crate::genesis::ChainId;
use crate::key::{Signature, SigningError, SigningKey};
use crate::validator::{VALIDATORS_MAX, ValidatorSet};

/// Maximum length of an address.
const ADDRESS_BYTES_MAX: usize = 256;

/// Maximum size of an encoded change proposal, chosen so that it fits in a batch with its
/// approvals.
pub const CHANGE_PROPOSAL_BYTES_MAX: usize = 896 << 10;

const WHAT: &str = "change proposal";
const VERSION: u8 = 1;
/// Domain separator. It is signed and must not change.
const APPROVAL: &[u8; 16] = b"quorate.approve1";

/// A change proposal: validator changes that operators are asked to approve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeProposal {
    changes: Vec<ValidatorChange>,
    /// Addresses of the added nodes, sorted by node.
    addresses: Vec<(u64, String)>,
}

/// The reason why a change proposal is not approved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApprovalError {
    /// An approver is not a validator, or appears twice.
    #[error("the approving node {node} is not a validator of epoch {epoch}, or appears twice")]
    Validator {
        /// The approver.
        node: u64,
        /// The epoch of the validator set.
        epoch: u64,
    },
    /// The signature of an approval is invalid.
    #[error(
        "the approval of node {node} is not signed with its key for this change proposal and \
         epoch {epoch}"
    )]
    Signature {
        /// The approver.
        node: u64,
        /// The epoch of the validator set.
        epoch: u64,
    },
    /// The approvers do not form a quorum.
    #[error("no quorum: the approving validators have voting power {power} of {total}")]
    TooFew {
        /// The voting power of the approvers.
        power: u64,
        /// The total voting power.
        total: u64,
    },
}

impl ChangeProposal {
    /// Creates a proposal of `changes` that take effect together, with the `addresses` of the added
    /// nodes.
    ///
    /// # Errors
    ///
    /// There are no changes or too many. Or an address is empty, too long, given twice, or belongs
    /// to a node that is not added.
    pub fn new(
        changes: Vec<ValidatorChange>,
        mut addresses: Vec<(u64, String)>,
    ) -> Result<Self, Malformed> {
        addresses.sort_by_key(|(node, _)| *node);
        let is_long = addresses.iter().any(|(_, address)| address.len() > ADDRESS_BYTES_MAX);
        if changes.len() > CHANGES_MAX || addresses.len() > changes.len() || is_long {
            let problem = format!(
                "it has more than {CHANGES_MAX} changes, more addresses than changes, or an \
                 address that is too long"
            );
            return Err(Malformed::new(WHAT, problem));
        }
        let proposal = Self { changes, addresses };
        // The round trip validates the proposal and ensures that its encoding is canonical.
        Self::decode(&proposal.encode())
    }

    /// Returns the proposed changes.
    pub fn changes(&self) -> &[ValidatorChange] {
        &self.changes
    }

    /// Returns the addresses of the added nodes.
    pub fn addresses(&self) -> &[(u64, String)] {
        &self.addresses
    }

    /// Merges several change proposals into one.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn merge(proposals: impl IntoIterator<Item = Self>) -> Result<Self, Malformed> {
        let (mut changes, mut addresses) = (Vec::new(), Vec::new());
        for proposal in proposals {
            changes.extend(proposal.changes);
            addresses.extend(proposal.addresses);
        }
        Self::new(changes, addresses)
    }

    /// Returns the hash that identifies this proposal.
    pub fn digest(&self) -> [u8; 32] {
        // The label is hashed and must not change.
        hash("quorate 1 motion", &[&self.encode()])
    }

    /// Encodes the proposal for [`decode`](Self::decode), as a body without approvals.
    pub fn encode(&self) -> Vec<u8> {
        self.body(&[]).encode()
    }

    /// Decodes a change proposal.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let wrong = |problem: String| Err(Malformed::new(WHAT, problem));
        if bytes.len() > CHANGE_PROPOSAL_BYTES_MAX {
            return wrong(format!(
                "{} bytes exceed the limit of {CHANGE_PROPOSAL_BYTES_MAX}",
                bytes.len()
            ));
        }
        match Self::of(&MembersBody::decode(bytes)?)? {
            (proposal, approvals) if approvals.is_empty() => Ok(proposal),
            _ => wrong("it has approvals already".into()),
        }
    }

    /// Returns a batch body with this proposal and `approvals`, which must be sorted by node.
    pub fn body(&self, approvals: &[(u64, Signature)]) -> MembersBody {
        let count = |count| u16::try_from(count).expect("there are at most 100 validators");
        let writer = Writer::default().u8(VERSION).u16(count(self.addresses.len()));
        let writer = self
            .addresses
            .iter()
            .fold(writer, |writer, (node, address)| writer.u64(*node).short(address.as_bytes()));
        let note = approvals
            .iter()
            .fold(writer.u16(count(approvals.len())), |writer, (node, signature)| {
                writer.u64(*node).short(signature.as_bytes())
            });
        MembersBody { changes: self.changes.clone(), note: note.done().into() }
    }

    /// Splits a body into its change proposal and its unverified approvals.
    ///
    /// # Errors
    ///
    /// The body does not contain a valid change proposal.
    pub fn of(body: &MembersBody) -> Result<(Self, Vec<(u64, Signature)>), Malformed> {
        let mut reader = Reader::new(WHAT, &body.note);
        if body.changes.is_empty() {
            return Err(reader.wrong("it changes nothing"));
        }
        reader.version(VERSION)?;
        let mut addresses: Vec<(u64, String)> = Vec::new();
        for _ in 0..count(&mut reader)? {
            let node = reader.u64()?;
            let address = String::from_utf8(reader.short()?.to_vec()).unwrap_or_default();
            let is_next = addresses.last().is_none_or(|(last, _)| *last < node);
            let is_added = body.changes.iter().any(|change| match change {
                ValidatorChange::Add { validator, .. } => validator.node == node,
                _ => false,
            });
            let is_sound = (1..=ADDRESS_BYTES_MAX).contains(&address.len())
                && !address.chars().any(char::is_control);
            if !(is_next && is_added && is_sound) {
                let problem = format!(
                    "node {node} has an invalid or repeated address, or is not being added"
                );
                return Err(reader.wrong(problem));
            }
            addresses.push((node, address));
        }
        let mut approvals: Vec<(u64, Signature)> = Vec::new();
        for _ in 0..count(&mut reader)? {
            let node = reader.u64()?;
            let signature = Signature::from_bytes(Bytes::copy_from_slice(reader.short()?))?;
            if approvals.last().is_some_and(|(last, _)| *last >= node) {
                return Err(reader.wrong("the approvals are repeated or out of order"));
            }
            approvals.push((node, signature));
        }
        reader.end()?;
        Ok((Self { changes: body.changes.clone(), addresses }, approvals))
    }

    /// Returns the bytes to sign for an approval.
    ///
    /// Layout, integers little-endian: domain (16), chain (32), epoch (8), proposal digest (32),
    /// node (8).
    fn approval_bytes(&self, chain: &ChainId, epoch: u64, node: u64) -> Vec<u8> {
        Writer::default()
            .bytes(APPROVAL)
            .bytes(chain.as_bytes())
            .u64(epoch)
            .bytes(&self.digest())
            .u64(node)
            .done()
    }

    /// Signs an approval as `node`, a validator of `epoch`.
    ///
    /// # Errors
    ///
    /// Signing failed.
    pub fn approve(
        &self,
        chain: &ChainId,
        epoch: u64,
        node: u64,
        key: &SigningKey,
    ) -> Result<Signature, SigningError> {
        key.sign(&self.approval_bytes(chain, epoch, node))
    }

    /// Verifies the approval of `node`.
    ///
    /// # Errors
    ///
    /// `node` is not in `validators`, or the signature is invalid.
    pub fn verify_approval(
        &self,
        chain: &ChainId,
        validators: &ValidatorSet,
        node: u64,
        approval: &Signature,
    ) -> Result<(), ApprovalError> {
        let epoch = validators.epoch();
        let validator = validators.get(node).ok_or(ApprovalError::Validator { node, epoch })?;
        if validator.key.verify(&self.approval_bytes(chain, epoch, node), approval) {
            return Ok(());
        }
        Err(ApprovalError::Signature { node, epoch })
    }

    /// Verifies that a quorum of `validators`, the set before the change, approves this proposal.
    ///
    /// # Errors
    ///
    /// An approval is invalid or duplicated, or the approvers do not form a quorum.
    pub fn verify(
        &self,
        chain: &ChainId,
        fault_model: FaultModel,
        validators: &ValidatorSet,
        approvals: &[(u64, Signature)],
    ) -> Result<(), ApprovalError> {
        let (mut seen, mut power) = (BTreeSet::new(), 0);
        for (node, approval) in approvals {
            let (node, epoch) = (*node, validators.epoch());
            if !seen.insert(node) {
                return Err(ApprovalError::Validator { node, epoch });
            }
            self.verify_approval(chain, validators, node, approval)?;
            power += validators.get(node).map_or(0, |known| known.power);
        }
        if validators.is_quorum(power, fault_model) {
            return Ok(());
        }
        Err(ApprovalError::TooFew { power, total: validators.total_power() })
    }

    /// Returns whether `validators` already reflects all proposed changes.
    pub fn is_done(&self, validators: &ValidatorSet) -> bool {
        let has = |new: &crate::change::NewKey| {
            validators.get(new.node).is_some_and(|known| known.key == new.key)
        };
        self.changes.iter().all(|change| match change {
            ValidatorChange::Add { validator, .. } => {
                validators.get(validator.node) == Some(validator)
            }
            ValidatorChange::Remove { node } => validators.get(*node).is_none(),
            ValidatorChange::Power { node, power } => {
                validators.get(*node).is_some_and(|known| known.power == *power)
            }
            ValidatorChange::RotateKey(new) => has(new),
            ValidatorChange::Scheme { scheme, keys } => {
                validators.scheme() == *scheme && keys.iter().all(has)
            }
        })
    }

    /// Validates the body of a change before a vote, and returns the resulting validator set.
    ///
    /// A quorum of `validators` must have approved the change in the group of `chain`. New keys
    /// must be signed for `key_chain`.
    ///
    /// # Errors
    ///
    /// The body is malformed, or the change is invalid or not approved.
    pub fn decide(
        (chain, key_chain): (&ChainId, &ChainId),
        fault_model: FaultModel,
        validators: &ValidatorSet,
        body: &[u8],
    ) -> Result<ValidatorSet, ChangeProposalError> {
        let body = MembersBody::decode(body)?;
        let (proposal, approvals) = Self::of(&body)?;
        // Run the cheaper check first.
        let changed = validators.change(key_chain, proposal.changes())?;
        proposal.verify(chain, fault_model, validators, &approvals)?;
        Ok(changed)
    }
}

/// Why a validator does not vote for a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeProposalError {
    /// The body does not contain a valid change proposal.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The change is invalid for the validator set.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The change is not approved.
    #[error(transparent)]
    Approval(#[from] ApprovalError),
}

fn count(reader: &mut Reader<'_>) -> Result<usize, Malformed> {
    let count = usize::from(reader.u16()?);
    if count > VALIDATORS_MAX {
        return Err(reader.wrong(format!(
            "{count} addresses or approvals exceed the limit of {VALIDATORS_MAX}"
        )));
    }
    Ok(count)
}

/// Formats the changes as a comma-separated list. Proposal files require it to be a single line.
impl fmt::Display for ChangeProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, change) in self.changes.iter().enumerate() {
            if number > 0 {
                f.write_str(", ")?;
            }
            match change {
                ValidatorChange::Add { validator, .. } => {
                    write!(f, "add n{} with power {}", validator.node, validator.power)?;
                    let known = self.addresses.iter().find(|(node, _)| *node == validator.node);
                    if let Some((_, address)) = known {
                        write!(f, " at {address}")?;
                    }
                }
                ValidatorChange::Remove { node } => write!(f, "remove n{node}")?,
                ValidatorChange::Power { node, power } => {
                    write!(f, "give n{node} power {power}")?;
                }
                ValidatorChange::RotateKey(new) => {
                    write!(f, "give n{} another {} key", new.node, new.key.scheme())?;
                }
                ValidatorChange::Scheme { scheme, .. } => {
                    write!(f, "switch all validators to scheme {scheme}")?;
                }
            }
        }
        Ok(())
    }
}

/// Identifies the file format, and must not change.
const FIRST_LINE: &str = "quorate change of validators 1";

impl ChangeProposal {
    /// Returns the content of a proposal file: a description, and the encoding in hexadecimal.
    pub fn to_text(&self) -> String {
        format!("{FIRST_LINE}\n# {self}\n{}\n", HEXLOWER.encode(&self.encode()))
    }
}

impl FromStr for ChangeProposal {
    type Err = Malformed;

    /// Parses a proposal file, ignoring the description.
    fn from_str(text: &str) -> Result<Self, Malformed> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        let (first, digits, rest) = (lines.next(), lines.next(), lines.next());
        let bytes = digits.and_then(|digits| HEXLOWER.decode(digits.as_bytes()).ok());
        match (first, bytes, rest) {
            (Some(FIRST_LINE), Some(bytes), None) => Self::decode(&bytes),
            _ => Err(Malformed::new(
                WHAT,
                format!(
                    "expected the line `{FIRST_LINE}`, followed by a line of lower-case \
                     hexadecimal digits"
                ),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::NewKey;
    use crate::genesis::Genesis;
    use crate::scheme::Scheme;
    use crate::test_keys::key;
    use crate::validator::Validator;

    fn genesis() -> Genesis {
        let validator = |node: u64| Validator {
            node,
            power: 1,
            key: key(Scheme::Ed25519, node as u8).public().clone(),
        };
        let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
        Genesis::new([1; 16], model, scheme, 500, (1..=4).map(validator).collect()).unwrap()
    }

    fn proposal() -> ChangeProposal {
        let chain = genesis().chain(0);
        let add = ValidatorChange::add(&chain, 5, 1, &key(Scheme::Ed25519, 5)).unwrap();
        ChangeProposal::new(vec![add], vec![(5, "host-5:7000".into())]).unwrap()
    }

    fn approvals(of: &ChangeProposal, epoch: u64, nodes: &[u64]) -> Vec<(u64, Signature)> {
        let chain = genesis().chain(0);
        let approve = |node: &u64| {
            let key = key(Scheme::Ed25519, *node as u8);
            (*node, of.approve(&chain, epoch, *node, &key).unwrap())
        };
        nodes.iter().map(approve).collect()
    }

    fn decide(body: &MembersBody) -> Result<ValidatorSet, ChangeProposalError> {
        let genesis = genesis();
        let (chain, model) = (genesis.chain(0), genesis.fault_model());
        ChangeProposal::decide(
            (&chain, &genesis.key_chain()),
            model,
            genesis.validators(),
            &body.encode(),
        )
    }

    #[test]
    fn change_requires_quorum_of_approvals_for_same_proposal_and_epoch() {
        let proposal = proposal();
        let changed = decide(&proposal.body(&approvals(&proposal, 0, &[1, 2, 4]))).unwrap();
        assert_eq!((changed.epoch(), changed.validators().len()), (1, 5));
        assert!(proposal.is_done(&changed) && !proposal.is_done(genesis().validators()));

        let refused = |approvals: &[(u64, Signature)], word: &str| {
            let error = decide(&proposal.body(approvals)).unwrap_err().to_string();
            assert!(error.contains(word), "{word}: {error}");
        };
        refused(&approvals(&proposal, 0, &[1, 4]), "no quorum");
        refused(&approvals(&proposal, 0, &[1, 4, 5]), "node 5");
        refused(&approvals(&proposal, 1, &[1, 2, 4]), "epoch 0");
        let other =
            ChangeProposal::new(vec![ValidatorChange::Remove { node: 1 }], Vec::new()).unwrap();
        refused(&approvals(&other, 0, &[1, 2, 4]), "not signed");
        let mut twice = approvals(&proposal, 0, &[1, 2]);
        twice.push(twice[1].clone());
        refused(&twice, "order");
        // A change that is too large is rejected even if all validators approve.
        let two = [1, 2].map(|node| ValidatorChange::Remove { node });
        let two = ChangeProposal::new(two.to_vec(), Vec::new()).unwrap();
        let error = decide(&two.body(&approvals(&two, 0, &[1, 2, 3, 4]))).unwrap_err();
        assert!(error.to_string().contains("smaller steps"), "{error}");
    }

    #[test]
    fn change_proposal_round_trips_with_canonical_encoding() {
        let chain = genesis().chain(0);
        let [old, new] = [2, 12].map(|number| key(Scheme::Ed25519, number));
        let rotate = ValidatorChange::RotateKey(NewKey::new(&chain, 2, &old, &new).unwrap());
        let rotate = ChangeProposal::new(vec![rotate], Vec::new()).unwrap();
        let both = ChangeProposal::merge([proposal(), rotate]).unwrap();
        assert_eq!(
            both.to_string(),
            "add n5 with power 1 at host-5:7000, give n2 another ed25519 key"
        );
        assert_eq!(both.to_text().parse::<ChangeProposal>().unwrap(), both);
        let bytes = both.encode();
        for length in 0..bytes.len() {
            assert!(ChangeProposal::decode(&bytes[..length]).is_err());
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if let Ok(other) = ChangeProposal::decode(&flipped) {
                assert_ne!(other.digest(), both.digest(), "bit {bit}");
                assert_eq!(other.encode(), flipped);
            }
        }
        assert!(ChangeProposal::new(Vec::new(), Vec::new()).is_err());
        let of_nobody = vec![(6, "host".into())];
        assert!(ChangeProposal::new(both.changes().to_vec(), of_nobody).is_err());
        assert!("".parse::<ChangeProposal>().is_err());
    }
}
