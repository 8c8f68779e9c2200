//! Proofs of decisions.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An encoded proof that a frame was decided.
///
/// Proofs from the same batch share their common bytes, so keeping many of them is cheap.
#[derive(Clone, Default)]
pub struct Proof(Vec<Bytes>);

impl Proof {
    /// Creates a proof from the concatenation of `pieces`.
    pub fn of(pieces: impl Into<Vec<Bytes>>) -> Self {
        Self(pieces.into())
    }

    /// Returns the complete encoding, as written to a proof file.
    pub fn to_bytes(&self) -> Bytes {
        match &self.0[..] {
            [whole] => whole.clone(),
            pieces => pieces.concat().into(),
        }
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes: usize = self.0.iter().map(Bytes::len).sum();
        write!(f, "Proof({bytes} bytes)")
    }
}

impl PartialEq for Proof {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().flatten().eq(other.0.iter().flatten())
    }
}

impl Eq for Proof {}

impl From<Bytes> for Proof {
    fn from(bytes: Bytes) -> Self {
        Self::of([bytes])
    }
}

impl Serialize for Proof {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_bytes().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Proof {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_equals_the_concatenation_of_its_pieces() {
        let whole = Proof::from(Bytes::from_static(b"a proof"));
        let pieces = Proof::of(["a ", "", "proof"].map(Bytes::from));
        assert_eq!(whole, pieces);
        assert_eq!(pieces.to_bytes(), "a proof");
        assert_ne!(whole, Proof::default());
    }
}
