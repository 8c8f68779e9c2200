//! An incremental digest of a set of pairs.

use crate::hash_joined;

/// The sum of the hashes of all pairs in a table, modulo 2^256. Order does not matter and removed
/// pairs are subtracted, so an update hashes only the changed pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    limbs: [u64; 4],
}

impl Digest {
    pub(super) fn from_bytes(bytes: [u8; 32]) -> Self {
        let limb = |at: usize| {
            u64::from_le_bytes(bytes[8 * at..8 * at + 8].try_into().expect("eight bytes"))
        };
        Self { limbs: [limb(0), limb(1), limb(2), limb(3)] }
    }

    pub(super) fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (to, limb) in bytes.as_chunks_mut().0.iter_mut().zip(self.limbs) {
            *to = limb.to_le_bytes();
        }
        bytes
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.merge(pair(key, value));
    }

    /// Adds the pairs of another digest.
    pub(super) fn merge(&mut self, other: Self) {
        let mut carry = false;
        for (limb, more) in self.limbs.iter_mut().zip(other.limbs) {
            let (sum, over) = limb.overflowing_add(more);
            let (sum, over_again) = sum.overflowing_add(u64::from(carry));
            *limb = sum;
            carry = over || over_again;
        }
    }

    pub(super) fn subtract(&mut self, key: &[u8], value: &[u8]) {
        let mut borrow = false;
        for (limb, less) in self.limbs.iter_mut().zip(pair(key, value).limbs) {
            let (rest, under) = limb.overflowing_sub(less);
            let (rest, under_again) = rest.overflowing_sub(u64::from(borrow));
            *limb = rest;
            borrow = under || under_again;
        }
    }
}

/// The length of the key comes first, so that no two pairs hash the same bytes.
fn pair(key: &[u8], value: &[u8]) -> Digest {
    let length = (key.len() as u64).to_le_bytes();
    Digest::from_bytes(hash_joined([&length, key, value]).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_ignores_order_and_removed_pairs() {
        let mut one = Digest::default();
        for number in 0..100_u32 {
            one.add(&number.to_le_bytes(), b"x");
        }
        let mut other = Digest::default();
        other.add(b"gone", b"y");
        for number in (0..100_u32).rev() {
            other.add(&number.to_le_bytes(), b"x");
        }
        assert_ne!(one, other);
        other.subtract(b"gone", b"y");
        assert_eq!(one, other);
        assert_eq!(Digest::from_bytes(one.to_bytes()), one);
    }

    #[test]
    fn small_and_large_pairs_are_hashed_alike() {
        for length in (0..1024).chain([20_000]) {
            let value = vec![7; length];
            let whole = [&3_u64.to_le_bytes()[..], b"key", &value].concat();
            assert_eq!(pair(b"key", &value).to_bytes(), *blake3::hash(&whole).as_bytes());
        }
    }

    #[test]
    fn digest_separates_key_from_value() {
        let (mut one, mut other) = (Digest::default(), Digest::default());
        one.add(b"ab", b"c");
        other.add(b"a", b"bc");
        assert_ne!(one, other);
    }
}
