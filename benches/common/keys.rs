//! The keys that the benchmarks put, and the length of their values.

/// Length of a payload, or of a value.
pub(crate) const BYTES: usize = 64;

/// Keys that the KV holds.
pub(crate) const KEYS: u64 = 1_000_000;

/// Cycles through all [`KEYS`] keys in a scattered order.
#[derive(Debug)]
pub(crate) struct Numbers(u64);

impl Numbers {
    pub(crate) fn new(client: u64) -> Self {
        Self(client.wrapping_mul(7919) % KEYS)
    }

    /// Returns the next 16-byte key. Consecutive keys are far apart in sort order.
    pub(crate) fn key(&mut self) -> [u8; 16] {
        let number = self.0;
        self.0 = (number + 1) % KEYS;
        let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut key = [0; 16];
        key[..8].copy_from_slice(&spread.to_be_bytes());
        key[8..].copy_from_slice(&number.to_be_bytes());
        key
    }
}
