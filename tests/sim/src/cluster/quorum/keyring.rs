//! Validator signing keys: the current key, an optional next key, and retired keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_certificate::{Genesis, PublicKey, Scheme, SigningKey, ValidatorSet};
use quorate_driver_api::Founder;
use quorate_driver_quorum::Setup;
use quorate_driver_quorum::simulation::Signatures;
use quorate_replicator::NodeId;

/// Keys that operators generate are numbered above this. Lower numbers are the initial keys.
const GENERATED_FROM: u64 = 100;

/// Returns the secret key for `number`, encoded as in a key file.
pub(super) fn secret(scheme: Scheme, number: u64) -> Vec<u8> {
    let mut seed = vec![number as u8; 32];
    seed[31] ^= (number >> 8) as u8;
    let code = match scheme {
        Scheme::Ed25519 => 1,
        Scheme::MlDsa65 => 2,
        Scheme::Hybrid => 3,
    };
    let both = if scheme == Scheme::Hybrid { vec![seed.clone(), seed] } else { vec![seed] };
    [vec![code], both.concat()].concat()
}

pub(super) fn key(scheme: Scheme, number: u64) -> Arc<SigningKey> {
    Arc::new(SigningKey::from_bytes(&secret(scheme, number)).expect("the key encoding is valid"))
}

/// The keys of all nodes, shared by the nodes and their operators.
#[derive(Clone, Debug)]
pub(crate) struct Keyring(Arc<Mutex<Keys>>);

#[derive(Debug)]
struct Keys {
    genesis: Genesis,
    files: BTreeMap<NodeId, KeyFiles>,
    made: u64,
    /// A shared cache of verification results, or `None` if each node verifies for itself.
    signatures: Option<Signatures>,
}

/// The current and former contents of a node's key files.
#[derive(Debug)]
struct KeyFiles {
    key: Arc<SigningKey>,
    next: Option<Arc<SigningKey>>,
    before: Vec<Arc<SigningKey>>,
    founder: Founder,
}

impl KeyFiles {
    fn all(&self) -> impl Iterator<Item = &Arc<SigningKey>> {
        [&self.key].into_iter().chain(&self.next).chain(&self.before)
    }
}

impl Keyring {
    pub(super) fn new(
        genesis: Genesis,
        keys: impl Iterator<Item = (NodeId, Arc<SigningKey>)>,
        signatures: Option<Signatures>,
    ) -> Self {
        let files = keys.map(|(node, key)| {
            (node, KeyFiles { key, next: None, before: Vec::new(), founder: Founder::first() })
        });
        Self(Arc::new(Mutex::new(Keys {
            genesis,
            files: files.collect(),
            made: GENERATED_FROM,
            signatures,
        })))
    }

    /// Returns the genesis and keys that a node reads at startup.
    pub(super) fn setup(&self, node: NodeId) -> Option<Setup> {
        let keys = self.0.lock();
        let files = keys.files.get(&node)?;
        let mut setup = Setup::new(keys.genesis.clone(), Arc::clone(&files.key));
        setup.founder = files.founder.clone();
        // Pass a rotated key as the next key too. A node with an empty disk then follows the log
        // until it reaches the rotation.
        let known = keys.genesis.validators().get(node.number());
        let is_changed = known.is_some_and(|known| known.key != *files.key.public());
        let also = is_changed.then(|| Arc::clone(&files.key));
        setup.next_key = files.next.clone().or(also);
        Some(match &keys.signatures {
            Some(signatures) => signatures.of(setup),
            None => setup,
        })
    }

    /// Returns the node's signing key for `public`, even if it is retired.
    pub(crate) fn of(&self, node: NodeId, public: &PublicKey) -> Option<Arc<SigningKey>> {
        let keys = self.0.lock();
        keys.files.get(&node)?.all().find(|key| key.public() == public).cloned()
    }

    /// Returns a key of the node other than the one listed in `validators`.
    pub(crate) fn outdated(
        &self,
        node: NodeId,
        validators: &ValidatorSet,
    ) -> Option<Arc<SigningKey>> {
        let known = validators.get(node.number()).map(|known| &known.key);
        let keys = self.0.lock();
        let files = keys.files.get(&node)?;
        files.all().find(|key| Some(key.public()) != known).cloned()
    }

    /// Returns a validator's current and next key, or `None` if it cannot rotate yet because it may
    /// still need its previous key. `has_followed` means that the node is past that point.
    pub(crate) fn next(
        &self,
        node: NodeId,
        validators: &ValidatorSet,
        scheme: Scheme,
        has_followed: bool,
    ) -> Option<(Arc<SigningKey>, Arc<SigningKey>)> {
        let mut keys = self.0.lock();
        let Keys { files, made, .. } = &mut *keys;
        let files = files.get_mut(&node)?;
        let known = &validators.get(node.number())?.key;
        if files.next.as_ref().is_some_and(|next| next.public() == known) {
            if !has_followed {
                return None;
            }
            // Complete the previous rotation.
            let next = files.next.take()?;
            files.before.push(std::mem::replace(&mut files.key, next));
        }
        if files.key.public() != known {
            return None;
        }
        // Keep a key generated in this epoch: its rotation may still be decided.
        match &files.next {
            Some(next) if next.scheme() != scheme => return None,
            Some(_) => {}
            None => {
                *made += 1;
                files.next = Some(key(scheme, *made));
            }
        }
        Some((Arc::clone(&files.key), files.next.clone()?))
    }

    /// Returns the key with which a node joins the validators, and whether its key files changed.
    pub(crate) fn fresh(&self, node: NodeId, scheme: Scheme) -> Option<(Arc<SigningKey>, bool)> {
        let mut keys = self.0.lock();
        let Keys { files, made, .. } = &mut *keys;
        let files = files.get_mut(&node)?;
        let had = files.before.len();
        if let Some(next) = files.next.take() {
            files.before.push(std::mem::replace(&mut files.key, next));
        }
        if files.key.scheme() != scheme {
            *made += 1;
            files.before.push(std::mem::replace(&mut files.key, key(scheme, *made)));
        }
        Some((Arc::clone(&files.key), files.before.len() > had))
    }

    /// Discards next keys that were generated for an earlier validator set and never used.
    pub(crate) fn forget_unused(&self, validators: &ValidatorSet) {
        for (node, files) in &mut self.0.lock().files {
            let known = validators.get(node.number()).map(|known| &known.key);
            if known.is_some_and(|known| known == files.key.public()) {
                files.next = None;
            }
        }
    }
}
