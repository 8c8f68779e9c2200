//! Validators and their voting power.

use std::sync::Arc;

use serde::Deserialize;

use crate::codec::{Malformed, Reader, Writer, hash};
use crate::fault_model::FaultModel;
use crate::key::PublicKey;
use crate::scheme::Scheme;

/// Maximum number of validators.
///
/// Each validator sends its votes to all others, and a certificate holds signatures of most of
/// them.
pub const VALIDATORS_MAX: usize = 100;

/// Maximum voting power of a validator. The sum over [`VALIDATORS_MAX`] validators cannot overflow.
pub const POWER_MAX: u64 = 1_000_000;

/// A node that signs votes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(clippy::exhaustive_structs)]
pub struct Validator {
    /// The node id.
    pub node: u64,
    /// The voting power, from 1 to [`POWER_MAX`].
    pub power: u64,
    /// The public key that verifies the validator's signatures.
    pub key: PublicKey,
}

/// The validators of an epoch. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatorSet(Arc<Inner>);

#[derive(Debug, PartialEq, Eq)]
struct Inner {
    epoch: u64,
    scheme: Scheme,
    validators: Vec<Validator>,
    total_power: u64,
    digest: [u8; 32],
}

/// The reason why a validator set is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValidatorSetError {
    /// The set is empty.
    #[error("the validator set is empty; a cluster needs at least one validator")]
    Nobody,
    /// The set has too many validators.
    #[error("{count} validators exceed the limit of {VALIDATORS_MAX}")]
    TooMany {
        /// The number of validators.
        count: usize,
    },
    /// A node appears twice.
    #[error("node {node} is listed twice; list each node once")]
    Twice {
        /// The duplicate node.
        node: u64,
    },
    /// Two nodes have the same key.
    #[error("nodes {first} and {second} have the same key; each needs its own")]
    SameKey {
        /// The node with the lower id.
        first: u64,
        /// The node with the higher id.
        second: u64,
    },
    /// The power of a validator is out of bounds.
    #[error("the power of node {node} is {power}; it must be from 1 to {POWER_MAX}")]
    Power {
        /// The validator's node.
        node: u64,
        /// The invalid voting power.
        power: u64,
    },
    /// A key does not use the scheme of the set.
    #[error("the key of node {node} uses scheme {found}, but the validator set uses {scheme}")]
    Scheme {
        /// The owner of the key.
        node: u64,
        /// The scheme of the key.
        found: Scheme,
        /// The scheme of the set.
        scheme: Scheme,
    },
}

impl ValidatorSet {
    /// Creates a set from `validators`, sorting them by node.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails.
    pub fn new(
        epoch: u64,
        scheme: Scheme,
        mut validators: Vec<Validator>,
    ) -> Result<Self, ValidatorSetError> {
        if validators.is_empty() {
            return Err(ValidatorSetError::Nobody);
        }
        if validators.len() > VALIDATORS_MAX {
            return Err(ValidatorSetError::TooMany { count: validators.len() });
        }
        validators.sort_by_key(|validator| validator.node);
        let mut total_power = 0;
        let mut seen: Vec<&Validator> = Vec::with_capacity(validators.len());
        for validator in &validators {
            let Validator { node, power, key } = validator;
            if !(1..=POWER_MAX).contains(power) {
                return Err(ValidatorSetError::Power { node: *node, power: *power });
            }
            if key.scheme() != scheme {
                let found = key.scheme();
                return Err(ValidatorSetError::Scheme { node: *node, found, scheme });
            }
            for earlier in &seen {
                if earlier.node == *node {
                    return Err(ValidatorSetError::Twice { node: *node });
                }
                if earlier.key == *key {
                    let (first, second) = (earlier.node, *node);
                    return Err(ValidatorSetError::SameKey { first, second });
                }
            }
            total_power += power;
            seen.push(validator);
        }
        // The label is hashed and must not change.
        let digest = hash("quorate 1 validator set", &[&encode(epoch, scheme, &validators)]);
        Ok(Self(Arc::new(Inner { epoch, scheme, validators, total_power, digest })))
    }

    /// Returns the epoch, which each change of the set increments.
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// Returns the signature scheme.
    pub fn scheme(&self) -> Scheme {
        self.0.scheme
    }

    /// Returns the validators, sorted by node.
    pub fn validators(&self) -> &[Validator] {
        &self.0.validators
    }

    /// Returns the total voting power.
    pub fn total_power(&self) -> u64 {
        self.0.total_power
    }

    /// Returns the hash that identifies this set in headers.
    pub fn digest(&self) -> [u8; 32] {
        self.0.digest
    }

    /// Returns the validator with the given node id.
    pub fn get(&self, node: u64) -> Option<&Validator> {
        let position = self.validators().binary_search_by_key(&node, |known| known.node).ok()?;
        self.validators().get(position)
    }

    /// Returns whether `power` is a quorum of this set.
    pub fn is_quorum(&self, power: u64, fault_model: FaultModel) -> bool {
        fault_model.is_quorum(power, self.total_power())
    }

    /// Encodes the set for [`decode`](Self::decode).
    pub fn encode(&self) -> Vec<u8> {
        encode(self.epoch(), self.scheme(), self.validators())
    }

    /// Decodes a set from its canonical encoding.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new("validator set", bytes);
        reader.version(VERSION)?;
        let epoch = reader.u64()?;
        let code = reader.u8()?;
        let scheme = Scheme::from_code(code)
            .ok_or_else(|| reader.wrong(format!("unknown signature scheme {code}")))?;
        let validators = read_validators(&mut reader, scheme)?;
        reader.end()?;
        Self::new(epoch, scheme, validators)
            .map_err(|error| Malformed::new("validator set", error.to_string()))
    }
}

const VERSION: u8 = 1;

fn encode(epoch: u64, scheme: Scheme, validators: &[Validator]) -> Vec<u8> {
    let writer = Writer::default().u8(VERSION).u64(epoch).u8(scheme.code());
    write_validators(writer, validators).done()
}

/// Writes validators, which must share one scheme and be sorted by node.
pub(crate) fn write_validators(writer: Writer, validators: &[Validator]) -> Writer {
    let count = u16::try_from(validators.len()).expect("there are at most 100 validators");
    validators.iter().fold(writer.u16(count), |writer, Validator { node, power, key }| {
        writer.u64(*node).u64(*power).bytes(key.as_bytes())
    })
}

pub(crate) fn read_validators(
    reader: &mut Reader<'_>,
    scheme: Scheme,
) -> Result<Vec<Validator>, Malformed> {
    let count = usize::from(reader.u16()?);
    if count > VALIDATORS_MAX {
        return Err(
            reader.wrong(format!("{count} validators exceed the limit of {VALIDATORS_MAX}"))
        );
    }
    let mut validators = Vec::with_capacity(count);
    for _ in 0..count {
        let (node, power) = (reader.u64()?, reader.u64()?);
        let key = PublicKey::from_bytes(scheme, reader.bytes(scheme.key_bytes())?)?;
        if validators.last().is_some_and(|last: &Validator| last.node >= node) {
            return Err(reader
                .wrong(format!("node {node} is out of order; nodes must be sorted and unique")));
        }
        validators.push(Validator { node, power, key });
    }
    Ok(validators)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_keys::key;

    fn validator(node: u64, power: u64) -> Validator {
        Validator { node, power, key: key(Scheme::Ed25519, node as u8).public().clone() }
    }

    fn set(validators: Vec<Validator>) -> Result<ValidatorSet, ValidatorSetError> {
        ValidatorSet::new(0, Scheme::Ed25519, validators)
    }

    #[test]
    fn set_is_independent_of_input_order() {
        let set_of = |nodes: [u64; 3]| set(nodes.map(|node| validator(node, node)).into()).unwrap();
        let sorted = set_of([1, 2, 3]);
        assert_eq!(sorted, set_of([3, 1, 2]));
        assert_eq!(sorted.total_power(), 6);
        assert_eq!(sorted.get(2).unwrap().power, 2);
        assert_eq!(sorted.get(4), None);
    }

    #[test]
    fn invalid_sets_are_rejected() {
        let twin = Validator { node: 2, ..validator(1, 1) };
        let many = (1..=101).map(|node| validator(node, 1)).collect();
        for (validators, error) in [
            (vec![], ValidatorSetError::Nobody),
            (many, ValidatorSetError::TooMany { count: 101 }),
            (vec![validator(1, 0)], ValidatorSetError::Power { node: 1, power: 0 }),
            (
                vec![validator(1, POWER_MAX + 1)],
                ValidatorSetError::Power { node: 1, power: POWER_MAX + 1 },
            ),
            (vec![validator(1, 1), validator(1, 1)], ValidatorSetError::Twice { node: 1 }),
            (vec![validator(1, 1), twin], ValidatorSetError::SameKey { first: 1, second: 2 }),
        ] {
            assert_eq!(set(validators), Err(error));
        }
        let other = ValidatorSet::new(0, Scheme::Hybrid, vec![validator(1, 1)]);
        assert!(matches!(other, Err(ValidatorSetError::Scheme { node: 1, .. })));
    }

    #[test]
    fn digest_covers_every_field() {
        let base = set(vec![validator(1, 1), validator(2, 1)]).unwrap();
        let other_key =
            Validator { key: key(Scheme::Ed25519, 9).public().clone(), ..validator(2, 1) };
        let next = ValidatorSet::new(1, Scheme::Ed25519, base.validators().to_vec()).unwrap();
        for other in [
            next,
            set(vec![validator(1, 1)]).unwrap(),
            set(vec![validator(1, 1), validator(2, 2)]).unwrap(),
            set(vec![validator(1, 1), Validator { node: 3, ..validator(2, 1) }]).unwrap(),
            set(vec![validator(1, 1), other_key]).unwrap(),
        ] {
            assert_ne!(base.digest(), other.digest());
        }
    }

    #[test]
    fn set_round_trips_with_canonical_encoding() {
        for scheme in Scheme::ALL {
            let validators = [1, 2, 7].map(|node| Validator {
                node,
                power: node,
                key: key(scheme, node as u8).public().clone(),
            });
            let set = ValidatorSet::new(3, scheme, validators.into()).unwrap();
            let bytes = set.encode();
            assert_eq!(ValidatorSet::decode(&bytes).unwrap(), set);
            for length in (0..bytes.len()).step_by(if bytes.len() > 500 { 97 } else { 1 }) {
                assert!(ValidatorSet::decode(&bytes[..length]).is_err(), "{length}");
            }
            assert!(ValidatorSet::decode(&[&bytes[..], &[0]].concat()).is_err());
        }
        // Two validators of 48 bytes each follow a 12-byte prefix.
        let bytes = set(vec![validator(1, 1), validator(2, 1)]).unwrap().encode();
        assert_eq!(bytes.len(), 12 + 2 * 48);
        let swapped = [&bytes[..12], &bytes[60..], &bytes[12..60]].concat();
        assert!(ValidatorSet::decode(&swapped).unwrap_err().problem.contains("node 1"));
    }
}
