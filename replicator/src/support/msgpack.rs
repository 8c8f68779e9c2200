//! Decodes MessagePack from a disk or a peer.
//!
//! `depth_max` limits the nesting of lists and maps, because deeper data could overflow the stack.
//! `rmp-serde` does not count nested enum variants towards this limit. For a recursive enum, first
//! decode the bytes as [`IgnoredAny`](serde::de::IgnoredAny), which does count them.

use rmp_serde::Deserializer;
use rmp_serde::decode::{Error, ReadRefReader};
use serde::Deserialize;

/// Decodes the first value of `bytes`, and ignores what follows it.
pub fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8], depth_max: usize) -> Result<T, Error> {
    T::deserialize(&mut decoder(bytes, depth_max))
}

/// Decodes one value. Returns `None` if bytes follow it.
#[inline]
pub fn decode_all<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    depth_max: usize,
) -> Result<Option<T>, Error> {
    let mut decoder = decoder(bytes, depth_max);
    let value = T::deserialize(&mut decoder)?;
    Ok(is_at_end(&mut decoder).then_some(value))
}

type Decoder<'a> = Deserializer<ReadRefReader<'a, [u8]>>;

/// Returns a decoder that borrows from `bytes`, and fails on nesting beyond `depth_max`.
#[inline]
fn decoder(bytes: &[u8], depth_max: usize) -> Decoder<'_> {
    let mut decoder = Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(depth_max);
    decoder
}

/// Returns whether all input is consumed. The decoder does not expose its position, so this tries
/// to read one more value: `InvalidMarkerRead` occurs only if no byte is left.
fn is_at_end(decoder: &mut Decoder<'_>) -> bool {
    matches!(bool::deserialize(decoder), Err(Error::InvalidMarkerRead(_)))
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
