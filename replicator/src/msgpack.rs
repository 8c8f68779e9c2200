//! Decodes MessagePack from a disk or a peer.
//!
//! It accepts the same bytes as the decoder of `rmp-serde`, which compiles its whole parser again
//! for each type.
//!
//! Each call limits the nesting to `depth_max`, because deeper data could overflow the stack.

#[macro_use]
mod deserializer;
#[cfg(test)]
mod equivalence;
mod marked;
mod outline;
mod reader;

pub use marked::{MARK, decode_marked};
pub use outline::{Form, Head, Outline, split_at_extensions};
use rmp_serde::decode::Error;
use serde::Deserialize;

use reader::Reader;

/// Decodes the first value of `bytes`, and ignores what follows it.
pub fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8], depth_max: usize) -> Result<T, Error> {
    T::deserialize(&mut Reader::new(bytes, depth_max))
}

/// Decodes one value. Returns `None` if bytes follow it.
#[inline]
pub fn decode_all<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    depth_max: usize,
) -> Result<Option<T>, Error> {
    let mut reader = Reader::new(bytes, depth_max);
    let value = T::deserialize(&mut reader)?;
    Ok(reader.is_at_end().then_some(value))
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    const LIST_OF_ONE: u8 = 0x91;

    #[test]
    fn any_byte_after_the_value_is_noticed() {
        assert_eq!(decode_all(&[7], 1).unwrap(), Some(7));
        for extra in 0..=u8::MAX {
            assert_eq!(decode_all::<u8>(&[7, extra], 4).unwrap(), None, "{extra:#x}");
            assert_eq!(decode_first::<u8>(&[7, extra], 4).unwrap(), 7);
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let nested = [LIST_OF_ONE, LIST_OF_ONE, LIST_OF_ONE, 7];
        assert!(decode_first::<IgnoredAny>(&nested, 4).is_ok());
        assert!(decode_first::<IgnoredAny>(&nested, 3).is_err());
        assert!(decode_all::<IgnoredAny>(&nested, 3).is_err());
    }
}
