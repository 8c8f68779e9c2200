//! This node's signing keys, and the cache of signature verifications.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_certificate::{ChainId, PublicKey, Signature, SigningKey};

/// Maximum entries in each of the cache's two generations. A typical height needs a few entries per
/// validator.
const GENERATION_ENTRIES_MAX: usize = 16 << 10;

/// Cached results of signature verifications.
///
/// Most signatures are verified on arrival, and the core then checks each several times. A result
/// does not depend on the caller or the time.
#[derive(Debug, Default)]
pub(crate) struct SignatureCache {
    generations: Mutex<Generations>,
    /// Whether several nodes use this cache. They finish a height at different times.
    is_shared: bool,
}

/// Results by the hash of key, message and signature. The older generation is evicted as a whole.
#[derive(Debug, Default)]
struct Generations {
    recent: HashMap<[u8; 32], bool>,
    before: HashMap<[u8; 32], bool>,
}

impl Generations {
    fn rotate(&mut self) {
        self.before = std::mem::take(&mut self.recent);
    }
}

impl SignatureCache {
    /// Creates a cache for several nodes.
    #[cfg(feature = "simulation")]
    pub(crate) fn shared() -> Self {
        Self { is_shared: true, ..Self::default() }
    }

    /// Returns whether `signature` is valid.
    pub(crate) fn verify(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        self.get_or_compute(fingerprint(key, message, signature), || key.verify(message, signature))
    }

    /// Returns the cached result for `fingerprint`, or calls `find` and caches its result.
    pub(crate) fn get_or_compute(
        &self,
        fingerprint: [u8; 32],
        find: impl FnOnce() -> bool,
    ) -> bool {
        {
            let cache = self.lock();
            let known = cache.recent.get(&fingerprint).or_else(|| cache.before.get(&fingerprint));
            if let Some(is_valid) = known {
                return *is_valid;
            }
        }
        // Two threads may verify the same input concurrently, and get the same result.
        let is_valid = find();
        self.insert(fingerprint, is_valid);
        is_valid
    }

    fn insert(&self, fingerprint: [u8; 32], is_valid: bool) {
        let mut cache = self.lock();
        if cache.recent.len() >= GENERATION_ENTRIES_MAX {
            cache.rotate();
        }
        cache.recent.insert(fingerprint, is_valid);
    }

    /// Returns the number of cached results.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let cache = self.lock();
        cache.recent.len() + cache.before.len()
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.generations.lock()
    }
}

/// This node's signing keys and signature cache.
pub(crate) struct Keys {
    chain: ChainId,
    /// The active signing key.
    key: Arc<SigningKey>,
    /// All keys of this node.
    all: Vec<Arc<SigningKey>>,
    cache: Arc<SignatureCache>,
    /// Skips verification during replay. Journal records were verified before they were written.
    trusting: bool,
    fault: Option<String>,
}

impl Keys {
    pub(crate) fn new(
        chain: ChainId,
        key: Arc<SigningKey>,
        next_key: Option<Arc<SigningKey>>,
        cache: Arc<SignatureCache>,
    ) -> Self {
        let all = [Some(Arc::clone(&key)), next_key].into_iter().flatten().collect();
        Self { chain, key, all, cache, trusting: false, fault: None }
    }

    /// Returns the signing key for `public`, if this node has it.
    pub(crate) fn of(&self, public: &PublicKey) -> Option<&Arc<SigningKey>> {
        self.all.iter().find(|key| key.public() == public)
    }

    /// Activates the signing key for `public`, if this node has it.
    pub(crate) fn sign_as(&mut self, public: &PublicKey) {
        if let Some(key) = self.of(public) {
            self.key = Arc::clone(key);
        }
    }

    pub(crate) const fn chain(&self) -> &ChainId {
        &self.chain
    }

    /// Returns the cache, which is shared with the threads that verify messages on arrival.
    pub(crate) const fn cache(&self) -> &Arc<SignatureCache> {
        &self.cache
    }

    /// Signs `message`. On failure, returns `None`, and [`fault`](Self::fault) returns the cause.
    pub(crate) fn sign(&mut self, message: &[u8]) -> Option<Signature> {
        match self.key.sign(message) {
            Ok(signature) => {
                self.cache.insert(fingerprint(self.key.public(), message, &signature), true);
                Some(signature)
            }
            Err(error) => {
                self.fault = Some(error.to_string());
                None
            }
        }
    }

    pub(crate) fn verify(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        self.trusting || self.cache.verify(key, message, signature)
    }

    /// Evicts the older cache generation when a height ends. The newer one stays, because it may
    /// already hold signatures of the next height.
    pub(crate) fn forget(&self) {
        if !self.cache.is_shared {
            self.cache.lock().rotate();
        }
    }

    /// Sets whether to accept signatures unverified, while this node replays its own journal.
    pub(crate) fn trust(&mut self, trusting: bool) {
        self.trusting = trusting;
    }

    pub(crate) fn fault(&mut self) -> Option<String> {
        self.fault.take()
    }
}

fn fingerprint(key: &PublicKey, message: &[u8], signature: &Signature) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    // No length prefix is needed: a message starts with its kind, which determines its length.
    hasher.update(&key.fingerprint()).update(message).update(signature.as_bytes());
    *hasher.finalize().as_bytes()
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("key", &self.key).finish_non_exhaustive()
    }
}
