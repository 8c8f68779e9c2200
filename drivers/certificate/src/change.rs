//! Validator set changes. Each decided batch may change a bounded share of the voting power.

use bytes::Bytes;

use crate::codec::{Malformed, Reader, Writer};
use crate::genesis::ChainId;
use crate::key::{PublicKey, Signature, SigningError, SigningKey};
use crate::scheme::Scheme;
use crate::validator::{VALIDATORS_MAX, Validator, ValidatorSet, ValidatorSetError};

/// Maximum number of changes in a batch.
pub const CHANGES_MAX: usize = 16;

/// Maximum size of the note in a validator change: enough for 100 approvals with the largest
/// signatures.
pub const NOTE_BYTES_MAX: usize = 384 << 10;

/// One change of the validators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValidatorChange {
    /// Adds a validator.
    Add {
        /// The new validator.
        validator: Validator,
        /// Proof of possession: the new key's signature over [`key_bytes`]. It rules out a mistyped
        /// key and a key that belongs to another party.
        proof: Signature,
    },
    /// Removes a validator.
    Remove {
        /// The validator's node.
        node: u64,
    },
    /// Changes the voting power of a validator.
    Power {
        /// The validator's node.
        node: u64,
        /// The new voting power.
        power: u64,
    },
    /// Replaces a validator's key with another key of the same scheme.
    RotateKey(NewKey),
    /// Switches all validators to another scheme. Must be the only change in its batch.
    Scheme {
        /// The new scheme.
        scheme: Scheme,
        /// A new key for each validator, sorted by node.
        keys: Vec<NewKey>,
    },
}

/// A validator's next key, which only that validator can authorize.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct NewKey {
    /// The validator's node.
    pub node: u64,
    /// The key.
    pub key: PublicKey,
    /// The old key's signature over [`key_bytes`].
    pub by_old: Signature,
    /// The new key's signature over the same bytes.
    pub by_new: Signature,
}

/// Domain separator. It is signed and must not change.
const KEY: &[u8; 16] = b"quorate.key..001";

/// Returns the bytes to sign in order to register `key` for `node`.
///
/// `chain` comes from [`Genesis::key_chain`](crate::Genesis::key_chain). Layout, integers
/// little-endian: domain (16), chain (32), node (8), scheme (1), key.
pub fn key_bytes(chain: &ChainId, node: u64, key: &PublicKey) -> Vec<u8> {
    Writer::default()
        .bytes(KEY)
        .bytes(chain.as_bytes())
        .u64(node)
        .u8(key.scheme().code())
        .bytes(key.as_bytes())
        .done()
}

impl ValidatorChange {
    /// Creates a change that adds `node`, with a proof of possession of `key`.
    ///
    /// # Errors
    ///
    /// The proof could not be signed.
    pub fn add(
        chain: &ChainId,
        node: u64,
        power: u64,
        key: &SigningKey,
    ) -> Result<Self, SigningError> {
        let proof = key.sign(&key_bytes(chain, node, key.public()))?;
        Ok(Self::Add { validator: Validator { node, power, key: key.public().clone() }, proof })
    }
}

impl NewKey {
    /// Signs a validator's next key with both the old and the new key.
    ///
    /// # Errors
    ///
    /// Signing failed.
    pub fn new(
        chain: &ChainId,
        node: u64,
        old: &SigningKey,
        new: &SigningKey,
    ) -> Result<Self, SigningError> {
        let bytes = key_bytes(chain, node, new.public());
        let (by_old, by_new) = (old.sign(&bytes)?, new.sign(&bytes)?);
        Ok(Self { node, key: new.public().clone(), by_old, by_new })
    }

    fn is_authorized(&self, chain: &ChainId, old: &PublicKey) -> bool {
        let bytes = key_bytes(chain, self.node, &self.key);
        old.verify(&bytes, &self.by_old) && self.key.verify(&bytes, &self.by_new)
    }
}

/// The reason why a validator change is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The node is a validator already.
    #[error(
        "node {node} is a validator already; to update it, propose a new key or voting power \
         instead"
    )]
    Known {
        /// The node to add.
        node: u64,
    },
    /// The node is not a validator.
    #[error("node {node} is not a validator")]
    Unknown {
        /// The unknown node.
        node: u64,
    },
    /// A node is changed twice.
    #[error("node {node} is changed twice in one batch; change it once")]
    Twice {
        /// The affected node.
        node: u64,
    },
    /// The change has no effect.
    #[error("the change has no effect on node {node}")]
    Same {
        /// The affected node.
        node: u64,
    },
    /// A new key lacks a valid self-signature, or a valid signature from the key it replaces.
    #[error(
        "the new key of node {node} lacks a valid signature; both the new key and the key that it \
         replaces, if any, must sign it"
    )]
    Proof {
        /// The owner of the key.
        node: u64,
    },
    /// A scheme change is combined with other changes, keeps the current scheme, or lacks a key for
    /// a validator.
    #[error(
        "a scheme change must be the only change in its batch, and must include a new key for \
         each validator: {problem}"
    )]
    Scheme {
        /// A description of the problem.
        problem: String,
    },
    /// The resulting validator set is invalid.
    #[error(transparent)]
    Set(#[from] ValidatorSetError),
    /// Too much power would change hands.
    #[error(
        "the change removes voting power {gone} of {before} and adds {come} of {after}; each must \
         be less than a third, unless only one validator changes by at most the average power; do \
         it in smaller steps"
    )]
    TooMuch {
        /// The voting power that is removed or moves to a new key.
        gone: u64,
        /// The total voting power before the change.
        before: u64,
        /// The voting power that is added or moves to a new key.
        come: u64,
        /// The total voting power after the change.
        after: u64,
    },
}

impl ValidatorSet {
    /// Returns the set of the next epoch with `changes` applied, or this set if there are none.
    ///
    /// New keys must be signed for `chain`.
    ///
    /// The changes must remove less than a third of the old voting power, and add less than a third
    /// of the new total. That rule alone would freeze a set of two or three equal validators, so a
    /// single validator of at most average power may always be added, removed or changed.
    ///
    /// # Errors
    ///
    /// A change is invalid, or the changes exceed these limits.
    pub fn change(
        &self,
        chain: &ChainId,
        changes: &[ValidatorChange],
    ) -> Result<Self, ChangeError> {
        let mut validators = self.validators().to_vec();
        let mut scheme = self.scheme();
        let mut touched = Vec::new();
        for change in changes {
            match change {
                ValidatorChange::Add { validator: Validator { node, power, key }, proof } => {
                    if self.get(*node).is_some() {
                        return Err(ChangeError::Known { node: *node });
                    }
                    if !key.verify(&key_bytes(chain, *node, key), proof) {
                        return Err(ChangeError::Proof { node: *node });
                    }
                    touch(&mut touched, *node)?;
                    validators.push(Validator { node: *node, power: *power, key: key.clone() });
                }
                ValidatorChange::Remove { node } => {
                    self.known(*node)?;
                    touch(&mut touched, *node)?;
                    validators.retain(|validator| validator.node != *node);
                }
                ValidatorChange::Power { node, power } => {
                    if self.known(*node)?.power == *power {
                        return Err(ChangeError::Same { node: *node });
                    }
                    touch(&mut touched, *node)?;
                    set(&mut validators, *node, |validator| validator.power = *power);
                }
                ValidatorChange::RotateKey(new) => {
                    self.replace_key(chain, new, &mut validators)?;
                    touch(&mut touched, new.node)?;
                }
                ValidatorChange::Scheme { scheme: next, keys } => {
                    let wrong = |problem: &str| ChangeError::Scheme { problem: problem.into() };
                    if changes.len() > 1 {
                        return Err(wrong("there are other changes"));
                    }
                    if *next == scheme {
                        return Err(wrong("the scheme is already active"));
                    }
                    let nodes = keys.iter().map(|key| key.node);
                    if !nodes.eq(self.validators().iter().map(|validator| validator.node)) {
                        return Err(wrong(
                            "expected exactly one key per validator, sorted by node",
                        ));
                    }
                    scheme = *next;
                    for key in keys {
                        self.replace_key(chain, key, &mut validators)?;
                    }
                }
            }
        }
        if changes.is_empty() {
            return Ok(self.clone());
        }
        let changed = Self::new(self.epoch() + 1, scheme, validators)?;
        self.allows(&changed, &touched)?;
        Ok(changed)
    }

    fn known(&self, node: u64) -> Result<&Validator, ChangeError> {
        self.get(node).ok_or(ChangeError::Unknown { node })
    }

    fn replace_key(
        &self,
        chain: &ChainId,
        new: &NewKey,
        validators: &mut [Validator],
    ) -> Result<(), ChangeError> {
        let node = new.node;
        let old = self.known(node)?;
        if old.key == new.key {
            return Err(ChangeError::Same { node });
        }
        if !new.is_authorized(chain, &old.key) {
            return Err(ChangeError::Proof { node });
        }
        set(validators, node, |validator| validator.key = new.key.clone());
        Ok(())
    }

    /// Checks the limit on how much voting power changes hands. A scheme change is exempt, because
    /// every validator keeps its power.
    fn allows(&self, changed: &Self, touched: &[u64]) -> Result<(), ChangeError> {
        let (mut gone, mut come) = (0, 0);
        for node in touched {
            let (before, after) = (self.get(*node), changed.get(*node));
            let power = |validator: Option<&Validator>| validator.map_or(0, |known| known.power);
            let (old, new) = (power(before), power(after));
            let is_same_key = before.map(|known| &known.key) == after.map(|known| &known.key);
            if is_same_key {
                gone += old.saturating_sub(new);
                come += new.saturating_sub(old);
            } else {
                gone += old;
                come += new;
            }
        }
        let (before, after) = (self.total_power(), changed.total_power());
        let is_small = gone * 3 < before && come * 3 < after;
        let is_average = match touched {
            [_] => gone.max(come).saturating_mul(self.validators().len() as u64) <= before,
            _ => false,
        };
        if is_small || is_average {
            return Ok(());
        }
        Err(ChangeError::TooMuch { gone, before, come, after })
    }
}

fn touch(touched: &mut Vec<u64>, node: u64) -> Result<(), ChangeError> {
    if touched.contains(&node) {
        return Err(ChangeError::Twice { node });
    }
    touched.push(node);
    Ok(())
}

fn set(validators: &mut [Validator], node: u64, set: impl FnOnce(&mut Validator)) {
    if let Some(validator) = validators.iter_mut().find(|validator| validator.node == node) {
        set(validator);
    }
}

/// The body of a batch that changes the validators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct MembersBody {
    /// The changes, which take effect together.
    pub changes: Vec<ValidatorChange>,
    /// Metadata that is opaque to the changes: the approvals, as encoded by
    /// [`ChangeProposal`](crate::ChangeProposal).
    pub note: Bytes,
}

const VERSION: u8 = 1;

impl MembersBody {
    /// Encodes the body for [`decode`](Self::decode).
    ///
    /// # Panics
    ///
    /// Panics if there are more than 255 changes, a scheme change has more than 65,535 keys, or the
    /// note has 4 GiB or more. A decoded body never exceeds these limits.
    pub fn encode(&self) -> Vec<u8> {
        let count = u8::try_from(self.changes.len()).expect("a batch has at most 255 changes");
        let writer = Writer::default().u8(VERSION).u8(count);
        self.changes.iter().fold(writer, write_change).long(&self.note).done()
    }

    /// Decodes a body from its canonical encoding.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new("change of the validators", bytes);
        reader.version(VERSION)?;
        let count = usize::from(reader.u8()?);
        if count > CHANGES_MAX {
            return Err(reader.wrong(format!("{count} changes exceed the limit of {CHANGES_MAX}")));
        }
        let changes = (0..count).map(|_| read_change(&mut reader)).collect::<Result<_, _>>()?;
        let note = reader.long()?;
        if note.len() > NOTE_BYTES_MAX {
            let problem = format!("a note of {} bytes is longer than {NOTE_BYTES_MAX}", note.len());
            return Err(reader.wrong(problem));
        }
        reader.end()?;
        Ok(Self { changes, note: Bytes::copy_from_slice(note) })
    }
}

fn write_change(writer: Writer, change: &ValidatorChange) -> Writer {
    match change {
        ValidatorChange::Add { validator: Validator { node, power, key }, proof } => {
            write_key(writer.u8(1).u64(*node).u64(*power), key).short(proof.as_bytes())
        }
        ValidatorChange::Remove { node } => writer.u8(2).u64(*node),
        ValidatorChange::Power { node, power } => writer.u8(3).u64(*node).u64(*power),
        ValidatorChange::RotateKey(new) => write_new_key(writer.u8(4), new),
        ValidatorChange::Scheme { scheme, keys } => {
            let count = u16::try_from(keys.len()).expect("there are at most 100 validators");
            keys.iter().fold(writer.u8(5).u8(scheme.code()).u16(count), write_new_key)
        }
    }
}

fn write_key(writer: Writer, key: &PublicKey) -> Writer {
    writer.u8(key.scheme().code()).bytes(key.as_bytes())
}

fn write_new_key(writer: Writer, new: &NewKey) -> Writer {
    let NewKey { node, key, by_old, by_new } = new;
    write_key(writer.u64(*node), key).short(by_old.as_bytes()).short(by_new.as_bytes())
}

fn read_change(reader: &mut Reader<'_>) -> Result<ValidatorChange, Malformed> {
    Ok(match reader.u8()? {
        1 => ValidatorChange::Add {
            validator: Validator {
                node: reader.u64()?,
                power: reader.u64()?,
                key: read_key(reader)?,
            },
            proof: read_signature(reader)?,
        },
        2 => ValidatorChange::Remove { node: reader.u64()? },
        3 => ValidatorChange::Power { node: reader.u64()?, power: reader.u64()? },
        4 => ValidatorChange::RotateKey(read_new_key(reader)?),
        5 => {
            let scheme = read_scheme(reader)?;
            let count = usize::from(reader.u16()?);
            if count > VALIDATORS_MAX {
                return Err(
                    reader.wrong(format!("{count} keys exceed the limit of {VALIDATORS_MAX}"))
                );
            }
            let keys = (0..count).map(|_| read_new_key(reader)).collect::<Result<_, _>>()?;
            ValidatorChange::Scheme { scheme, keys }
        }
        code => return Err(reader.wrong(format!("unknown change kind {code}"))),
    })
}

fn read_scheme(reader: &mut Reader<'_>) -> Result<Scheme, Malformed> {
    let code = reader.u8()?;
    Scheme::from_code(code).ok_or_else(|| reader.wrong(format!("unknown signature scheme {code}")))
}

fn read_key(reader: &mut Reader<'_>) -> Result<PublicKey, Malformed> {
    let scheme = read_scheme(reader)?;
    PublicKey::from_bytes(scheme, reader.bytes(scheme.key_bytes())?)
}

fn read_signature(reader: &mut Reader<'_>) -> Result<Signature, Malformed> {
    Signature::from_bytes(Bytes::copy_from_slice(reader.short()?))
}

fn read_new_key(reader: &mut Reader<'_>) -> Result<NewKey, Malformed> {
    Ok(NewKey {
        node: reader.u64()?,
        key: read_key(reader)?,
        by_old: read_signature(reader)?,
        by_new: read_signature(reader)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_model::FaultModel;
    use crate::genesis::Genesis;
    use crate::test_keys::key;

    fn genesis(powers: &[u64]) -> Genesis {
        let validators = powers.iter().zip(1..).map(|(power, node)| Validator {
            node,
            power: *power,
            key: key(Scheme::Ed25519, node as u8).public().clone(),
        });
        let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
        Genesis::new([1; 16], model, scheme, 500, validators.collect()).unwrap()
    }

    fn add(node: u64, power: u64) -> ValidatorChange {
        let chain = genesis(&[1]).chain(0);
        ValidatorChange::add(&chain, node, power, &key(Scheme::Ed25519, node as u8)).unwrap()
    }

    /// Applies `changes` to a set with the given powers. All sets use the same chain id.
    fn change(powers: &[u64], changes: &[ValidatorChange]) -> Result<Vec<(u64, u64)>, ChangeError> {
        let set = genesis(powers).validators().clone();
        let changed = set.change(&genesis(&[1]).chain(0), changes)?;
        assert_eq!(changed.epoch(), u64::from(!changes.is_empty()));
        Ok(changed.validators().iter().map(|known| (known.node, known.power)).collect())
    }

    #[test]
    fn equal_power_set_grows_and_shrinks_by_one() {
        let remove = |node| ValidatorChange::Remove { node };
        let mut powers = vec![1];
        for node in 2..=7 {
            let grown = change(&powers, &[add(node, 1)]).unwrap();
            powers.push(1);
            assert_eq!(grown.len(), powers.len());
        }
        for count in (2..=7).rev() {
            let shrunk = change(&vec![1; count], &[remove(1)]).unwrap();
            assert_eq!(shrunk.len(), count - 1);
        }
        let last = change(&[1], &[remove(1)]);
        assert_eq!(last, Err(ChangeError::Set(ValidatorSetError::Nobody)));
        // Replace a validator in one step.
        let replaced = change(&[1; 4], &[remove(2), add(5, 1)]).unwrap();
        assert_eq!(replaced, [(1, 1), (3, 1), (4, 1), (5, 1)]);
        assert_eq!(change(&[1; 4], &[]).unwrap().len(), 4);
    }

    #[test]
    fn changing_a_third_of_the_power_is_rejected() {
        let remove = |node| ValidatorChange::Remove { node };
        let power = |node, power| ValidatorChange::Power { node, power };
        for (powers, changes) in [
            (&[1; 4][..], vec![remove(1), remove(2)]),
            (&[1; 6], vec![remove(1), remove(2)]),
            (&[1; 4], vec![add(5, 1), add(6, 1)]),
            (&[1; 4], vec![add(5, 2)]),
            (&[1; 4], vec![power(1, 4)]),
            (&[5, 1, 1], vec![remove(1)]),
            (&[5, 1, 1], vec![power(1, 1)]),
            (&[1; 3], vec![remove(1), add(4, 1)]),
        ] {
            let result = change(powers, &changes);
            assert!(matches!(result, Err(ChangeError::TooMuch { .. })), "{powers:?} {changes:?}");
        }
        for (powers, changes) in [
            (&[1; 7][..], vec![remove(1), remove(2)]),
            (&[1; 5], vec![add(6, 1), add(7, 1)]),
            (&[1; 4], vec![power(1, 2)]),
            (&[5, 1, 1], vec![power(1, 3)]),
        ] {
            assert!(change(powers, &changes).is_ok(), "{powers:?} {changes:?}");
        }
    }

    #[test]
    fn invalid_changes_return_specific_errors() {
        let remove = |node| ValidatorChange::Remove { node };
        let power = |node, power| ValidatorChange::Power { node, power };
        let forged = match add(5, 1) {
            ValidatorChange::Add { validator, proof } => {
                ValidatorChange::Add { validator: Validator { node: 6, ..validator }, proof }
            }
            other => other,
        };
        let foreign = genesis(&[2]).chain(0);
        let foreign = ValidatorChange::add(&foreign, 5, 1, &key(Scheme::Ed25519, 5)).unwrap();
        for (changes, error) in [
            (vec![add(4, 1)], ChangeError::Known { node: 4 }),
            (vec![remove(5)], ChangeError::Unknown { node: 5 }),
            (vec![power(5, 1)], ChangeError::Unknown { node: 5 }),
            (vec![power(4, 1)], ChangeError::Same { node: 4 }),
            (vec![add(5, 1), add(5, 1)], ChangeError::Twice { node: 5 }),
            (vec![power(1, 2), remove(1)], ChangeError::Twice { node: 1 }),
            (vec![forged], ChangeError::Proof { node: 6 }),
            (vec![foreign], ChangeError::Proof { node: 5 }),
        ] {
            assert_eq!(change(&[1; 4], &changes), Err(error));
        }
    }

    #[test]
    fn key_rotation_requires_both_signatures() {
        let chain = genesis(&[1]).chain(0);
        let set = genesis(&[1; 4]).validators().clone();
        let keys = [2, 3, 9].map(|number| key(Scheme::Ed25519, number));
        let [old, other, new] = &keys;
        let rotate = |node, old, new| NewKey::new(&chain, node, old, new).unwrap();
        let good = rotate(2, old, new);
        let change = |new| set.change(&chain, &[ValidatorChange::RotateKey(new)]);
        let changed = change(good.clone()).unwrap();
        assert_eq!((&changed.get(2).unwrap().key, changed.epoch()), (new.public(), 1));
        let proof = Err(ChangeError::Proof { node: 2 });
        assert_eq!(change(rotate(2, other, new)), proof);
        assert_eq!(change(rotate(2, new, new)), proof);
        let unproved = NewKey { by_new: good.by_old.clone(), ..good.clone() };
        assert_eq!(change(unproved), proof);
        assert_eq!(change(NewKey { node: 3, ..good }), Err(ChangeError::Proof { node: 3 }));
        assert_eq!(change(rotate(2, old, old)), Err(ChangeError::Same { node: 2 }));
        // Another validator's key is rejected, even with both signatures.
        let same = ChangeError::Set(ValidatorSetError::SameKey { first: 2, second: 3 });
        assert_eq!(change(rotate(2, old, other)), Err(same));
    }

    #[test]
    fn scheme_change_requires_keys_of_all_validators() {
        let chain = genesis(&[1]).chain(0);
        let set = genesis(&[1; 4]).validators().clone();
        let keys: Vec<_> = (1..=4)
            .map(|node| {
                let old = key(Scheme::Ed25519, node);
                NewKey::new(&chain, node.into(), &old, &key(Scheme::Hybrid, node)).unwrap()
            })
            .collect();
        let scheme =
            |scheme, keys: &[NewKey]| ValidatorChange::Scheme { scheme, keys: keys.into() };
        let changed = set.change(&chain, &[scheme(Scheme::Hybrid, &keys)]).unwrap();
        assert_eq!((changed.scheme(), changed.epoch()), (Scheme::Hybrid, 1));
        for changes in [
            vec![scheme(Scheme::Hybrid, &keys[1..])],
            vec![scheme(Scheme::Ed25519, &keys)],
            vec![scheme(Scheme::Hybrid, &keys), add(5, 1)],
        ] {
            let result = set.change(&chain, &changes);
            assert!(matches!(result, Err(ChangeError::Scheme { .. })), "{result:?}");
        }
        let result = set.change(&chain, &[scheme(Scheme::MlDsa65, &keys)]);
        assert!(matches!(result, Err(ChangeError::Set(ValidatorSetError::Scheme { .. }))));
        // A single validator cannot switch to another scheme.
        let one = ValidatorChange::RotateKey(keys[0].clone());
        assert!(matches!(set.change(&chain, &[one]), Err(ChangeError::Set(_))));
    }

    #[test]
    fn change_round_trips_and_rejects_truncation() {
        let chain = genesis(&[1]).chain(0);
        let old = key(Scheme::Ed25519, 2);
        let new = NewKey::new(&chain, 2, &old, &key(Scheme::Hybrid, 9)).unwrap();
        let changes = vec![
            add(5, 7),
            ValidatorChange::Remove { node: 1 },
            ValidatorChange::Power { node: 2, power: 3 },
            ValidatorChange::RotateKey(new.clone()),
            ValidatorChange::Scheme { scheme: Scheme::Hybrid, keys: vec![new.clone(), new] },
        ];
        let body = MembersBody { changes, note: Bytes::from_static(b"note") };
        let bytes = body.encode();
        assert_eq!(MembersBody::decode(&bytes).unwrap(), body);
        for length in (0..bytes.len()).step_by(13) {
            assert!(MembersBody::decode(&bytes[..length]).is_err(), "{length}");
        }
        assert!(MembersBody::decode(&[&bytes[..], &[0]].concat()).is_err());
        let many = MembersBody { changes: vec![ValidatorChange::Remove { node: 1 }; 17], ..body };
        assert!(MembersBody::decode(&many.encode()).unwrap_err().problem.contains("17 changes"));
    }
}
