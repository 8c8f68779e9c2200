//! The MessagePack values that batches consist of.
//!
//! Every node reads every frame. Doing that through serde takes several times the instructions.

use crate::codec::Malformed;

const FIXED_ARRAY: u8 = 0x90;
const FIXED_ARRAY_LAST: u8 = 0x9f;
const FIXED_TEXT: u8 = 0xa0;
const FIXED_TEXT_LAST: u8 = 0xbf;
const NIL: u8 = 0xc0;
const BINARY_8: u8 = 0xc4;
const BINARY_16: u8 = 0xc5;
const BINARY_32: u8 = 0xc6;
const UNSIGNED_8: u8 = 0xcc;
const UNSIGNED_16: u8 = 0xcd;
const UNSIGNED_32: u8 = 0xce;
const UNSIGNED_64: u8 = 0xcf;
const SIGNED_8: u8 = 0xd0;
const SIGNED_16: u8 = 0xd1;
const SIGNED_32: u8 = 0xd2;
const SIGNED_64: u8 = 0xd3;
const TEXT_8: u8 = 0xd9;
const TEXT_16: u8 = 0xda;
const TEXT_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;

const TRUNCATED: Malformed = Malformed("it is truncated");

/// Appends values in their shortest form.
pub(crate) struct Writer(pub(crate) Vec<u8>);

impl Writer {
    #[inline]
    pub(crate) fn integer(&mut self, value: u64) {
        match value {
            0..=0x7f => self.0.push(value as u8),
            0x80..=0xff => self.marked::<1>(UNSIGNED_8, value),
            0x100..=0xffff => self.marked::<2>(UNSIGNED_16, value),
            0x1_0000..=0xffff_ffff => self.marked::<4>(UNSIGNED_32, value),
            _ => self.marked::<8>(UNSIGNED_64, value),
        }
    }

    pub(crate) fn nil(&mut self) {
        self.0.push(NIL);
    }

    /// Begins an array of `count` values.
    #[inline]
    pub(crate) fn array(&mut self, count: usize) {
        match count {
            0..=0xf => self.0.push(FIXED_ARRAY | count as u8),
            0x10..=0xffff => self.marked::<2>(ARRAY_16, count as u64),
            _ => self.marked::<4>(ARRAY_32, count as u64),
        }
    }

    #[inline]
    pub(crate) fn binary(&mut self, bytes: &[u8]) {
        match bytes.len() as u64 {
            length @ 0..=0xff => self.marked::<1>(BINARY_8, length),
            length @ 0x100..=0xffff => self.marked::<2>(BINARY_16, length),
            length => self.marked::<4>(BINARY_32, length),
        }
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn text(&mut self, text: &str) {
        match text.len() as u64 {
            length @ 0..=0x1f => self.0.push(FIXED_TEXT | length as u8),
            length @ 0x20..=0xff => self.marked::<1>(TEXT_8, length),
            length @ 0x100..=0xffff => self.marked::<2>(TEXT_16, length),
            length => self.marked::<4>(TEXT_32, length),
        }
        self.0.extend_from_slice(text.as_bytes());
    }

    /// Writes a marker and a big-endian number of `N` bytes.
    #[inline]
    fn marked<const N: usize>(&mut self, marker: u8, number: u64) {
        self.0.push(marker);
        self.0.extend_from_slice(&number.to_be_bytes()[8 - N..]);
    }
}

/// Reads values in any of their forms from untrusted bytes. It holds the unread bytes.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads an integer that is not negative.
    #[inline]
    pub(crate) fn integer(&mut self) -> Result<u64, Malformed> {
        match self.marker()? {
            small @ 0..=0x7f => Ok(small.into()),
            UNSIGNED_8 => self.number::<1>(),
            UNSIGNED_16 => self.number::<2>(),
            UNSIGNED_32 => self.number::<4>(),
            UNSIGNED_64 => self.number::<8>(),
            other => self.signed(other),
        }
    }

    #[cold]
    fn signed(&mut self, marker: u8) -> Result<u64, Malformed> {
        let is_negative = self.0.first().is_some_and(|first| *first >= 0x80);
        match marker {
            SIGNED_8 if !is_negative => self.number::<1>(),
            SIGNED_16 if !is_negative => self.number::<2>(),
            SIGNED_32 if !is_negative => self.number::<4>(),
            SIGNED_64 if !is_negative => self.number::<8>(),
            _ => Err(Malformed("expected an unsigned integer")),
        }
    }

    /// Reads an integer or nil.
    #[inline]
    pub(crate) fn optional_integer(&mut self) -> Result<Option<u64>, Malformed> {
        if let [NIL, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(None);
        }
        self.integer().map(Some)
    }

    /// Reads the number of values in an array. The caller must bound it before it allocates.
    #[inline]
    pub(crate) fn array(&mut self) -> Result<usize, Malformed> {
        match self.marker()? {
            fixed @ FIXED_ARRAY..=FIXED_ARRAY_LAST => Ok((fixed - FIXED_ARRAY).into()),
            ARRAY_16 => self.length::<2>(),
            ARRAY_32 => self.length::<4>(),
            _ => Err(Malformed("expected an array")),
        }
    }

    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], Malformed> {
        let length = match self.marker()? {
            BINARY_8 => self.length::<1>(),
            BINARY_16 => self.length::<2>(),
            BINARY_32 => self.length::<4>(),
            _ => Err(Malformed("expected bytes")),
        };
        self.take(length?)
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, Malformed> {
        let length = match self.marker()? {
            fixed @ FIXED_TEXT..=FIXED_TEXT_LAST => Ok((fixed - FIXED_TEXT).into()),
            TEXT_8 => self.length::<1>(),
            TEXT_16 => self.length::<2>(),
            TEXT_32 => self.length::<4>(),
            _ => Err(Malformed("expected text")),
        };
        str::from_utf8(self.take(length?)?).map_err(|_| Malformed("text is not UTF-8"))
    }

    #[inline]
    fn marker(&mut self) -> Result<u8, Malformed> {
        self.0.split_off_first().copied().ok_or(TRUNCATED)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..length).ok_or(TRUNCATED)
    }

    /// Reads a big-endian number of `N` bytes.
    #[inline]
    fn number<const N: usize>(&mut self) -> Result<u64, Malformed> {
        let mut bytes = [0; 8];
        bytes[8 - N..].copy_from_slice(self.take(N)?);
        Ok(u64::from_be_bytes(bytes))
    }

    #[inline]
    fn length<const N: usize>(&mut self) -> Result<usize, Malformed> {
        usize::try_from(self.number::<N>()?).map_err(|_| TRUNCATED)
    }
}

#[cfg(test)]
mod tests {
    use serde_bytes::ByteBuf;

    use super::*;
    use crate::msgpack;

    /// Both sides of each boundary between two forms.
    const LENGTHS: [usize; 11] = [0, 15, 16, 31, 32, 127, 128, 255, 256, 65_535, 65_536];

    #[test]
    fn values_are_written_as_by_serde_and_read_back() {
        let large = [u32::MAX.into(), 1 << 32, u64::MAX].into_iter().cycle();
        for (length, large) in LENGTHS.into_iter().zip(large) {
            let (number, bytes, text) = (length as u64, vec![7; length], "t".repeat(length));
            let mut writer = Writer(Vec::new());
            writer.array(5);
            writer.integer(number);
            writer.integer(large);
            writer.binary(&bytes);
            writer.text(&text);
            writer.array(length);
            (0..length).for_each(|_| writer.nil());
            let values = (number, large, ByteBuf::from(&bytes[..]), &text, vec![(); length]);
            assert!(writer.0 == msgpack::encode(&values), "length {length}");

            let mut reader = Reader(&writer.0);
            assert_eq!(reader.array(), Ok(5));
            assert_eq!(
                (reader.integer(), reader.optional_integer()),
                (Ok(number), Ok(Some(large)))
            );
            assert!((reader.binary(), reader.text()) == (Ok(&bytes), Ok(&text)), "length {length}");
            assert_eq!(reader.array(), Ok(length));
            assert!((0..length).all(|_| reader.optional_integer() == Ok(None)));
            assert_eq!(reader.integer(), Err(TRUNCATED));
        }
    }

    #[test]
    fn integers_are_read_as_by_serde() {
        for marker in 0..=u8::MAX {
            for (length, byte) in (0..=8).flat_map(|length| [(length, 0x7f), (length, 0x80)]) {
                let bytes = [vec![marker], vec![byte; length]].concat();
                let mut reader = Reader(&bytes);
                let read = reader.integer().ok().filter(|_| reader.0.is_empty());
                assert_eq!(read, msgpack::decode_all::<u64>(&bytes).ok(), "{bytes:02x?}");
            }
        }
    }
}
