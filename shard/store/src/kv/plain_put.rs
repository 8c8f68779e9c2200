//! A fast decoder for the most common operation: a put without time to live or condition.
//!
//! Every node decodes every put, and serde takes ten times as many instructions. This decoder
//! accepts a subset of what serde accepts, with the same result, and leaves all other bodies to it.

/// MessagePack markers.
const ARRAY_OF_4: u8 = 0x94;
const NIL: u8 = 0xc0;
const BIN_8: u8 = 0xc4;
const BIN_16: u8 = 0xc5;

/// Returns the key and the value, if `body` is a plain put.
pub(crate) fn decode(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key, rest) = split_bytes(body.strip_prefix(&[ARRAY_OF_4])?)?;
    let (value, rest) = split_bytes(rest)?;
    (rest == [NIL, NIL]).then_some((key, value))
}

/// Splits off a byte string of less than 64 KiB.
fn split_bytes(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match *bytes {
        [BIN_8, length, ref rest @ ..] => rest.split_at_checked(usize::from(length)),
        [BIN_16, high, low, ref rest @ ..] => {
            rest.split_at_checked(usize::from(u16::from_be_bytes([high, low])))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_bytes::Bytes;

    use super::*;
    use crate::envelope;

    /// Returns whether the fast decoder accepts `body`, in which case serde must agree.
    fn accepts(body: &[u8]) -> bool {
        let Some((key, value)) = decode(body) else { return false };
        let expected = (Bytes::new(key), Bytes::new(value), None::<u64>, None::<u64>);
        assert_eq!(envelope::decode_body(body), Ok(expected));
        true
    }

    #[test]
    fn decoder_agrees_with_serde_on_altered_bodies() {
        for length in [0, 2, 258] {
            let mut body = Vec::new();
            let value = vec![NIL; length];
            envelope::write_body(&mut body, &(Bytes::new(b"key"), Bytes::new(&value), (), ()));
            assert!(accepts(&body));
            assert!((0..body.len()).all(|end| !accepts(&body[..end])));
            assert!(!accepts(&[&body[..], &[NIL]].concat()));
            for (index, byte) in (0..body.len()).flat_map(|at| (0..=255).map(move |it| (at, it))) {
                let mut altered = body.clone();
                altered[index] = byte;
                accepts(&altered);
            }
        }
    }
}
