//! Keys that are kept apart from their rows, inline when short.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// The longest inline key. With its tag and length, it fits in 24 bytes.
const INLINE_BYTES: usize = 22;

/// A key, ordered by its bytes. Keys are always copied from the frame, so that a short key does not
/// keep a whole batch's buffer alive.
#[derive(Clone)]
pub(crate) enum Key {
    Inline { length: u8, bytes: [u8; INLINE_BYTES] },
    Shared(Arc<[u8]>),
}

impl Key {
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Self {
        if key.len() <= INLINE_BYTES {
            let mut bytes = [0; INLINE_BYTES];
            bytes[..key.len()].copy_from_slice(key);
            Self::Inline { length: key.len() as u8, bytes }
        } else {
            Self::Shared(key.into())
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_slice().cmp(other.as_slice())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_slice().escape_ascii())
    }
}

/// Returns the first key after all keys that start with `prefix`, if there is one.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_keys_are_ordered_as_their_bytes() {
        assert_eq!(size_of::<Key>(), 24);
        let texts: Vec<Vec<u8>> =
            (0..64).flat_map(|length| [vec![b'a'; length], vec![0; length]]).collect();
        for a in &texts {
            assert_eq!(Key::from(&a[..]).as_slice(), &a[..]);
            for b in &texts {
                assert_eq!(Key::from(&a[..]).cmp(&Key::from(&b[..])), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }
}
