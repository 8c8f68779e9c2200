//! Bounds-checked encoding of little-endian fields, for an engine's messages and stored state.
//!
//! All input is untrusted. The reader checks each size against the remaining input before it
//! allocates, and rejects trailing bytes.

use bytes::Bytes;
use quorate_replicator::NodeId;

/// The error for input that is not a valid encoding, with the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

/// Appends fields to a buffer.
#[derive(Debug, Default)]
pub struct Writer(Vec<u8>);

impl Writer {
    /// Creates a writer that takes `bytes` without growing.
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// Writes one byte.
    #[inline]
    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    /// Writes a flag as the byte 0 or 1.
    #[inline]
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u8(u8::from(value))
    }

    /// Writes a 32-bit number.
    #[inline]
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    /// Writes a 64-bit number.
    #[inline]
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    /// Writes a node id.
    pub fn node(&mut self, value: NodeId) -> &mut Self {
        self.u64(value.number())
    }

    /// Writes the number of elements of a table.
    ///
    /// # Panics
    ///
    /// If `value` exceeds `u16::MAX`.
    #[inline]
    pub fn count(&mut self, value: usize) -> &mut Self {
        let value = u16::try_from(value).expect("tables have fewer than 65,536 entries");
        self.raw(&value.to_le_bytes())
    }

    /// Writes bytes without a length prefix.
    #[inline]
    pub fn raw(&mut self, value: &[u8]) -> &mut Self {
        self.0.extend_from_slice(value);
        self
    }

    /// Writes bytes with a 16-bit length prefix.
    ///
    /// # Panics
    ///
    /// If the length does not fit the prefix.
    pub fn short_bytes(&mut self, value: &[u8]) -> &mut Self {
        self.count(value.len()).raw(value)
    }

    /// Writes bytes with a 32-bit length prefix.
    ///
    /// # Panics
    ///
    /// If the length does not fit the prefix.
    pub fn bytes(&mut self, value: &[u8]) -> &mut Self {
        let length = u32::try_from(value.len()).expect("byte strings are smaller than 4 GiB");
        self.u32(length).raw(value)
    }

    /// Returns the encoded fields, and leaves the writer empty.
    pub fn finish(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }
}

/// Reads the fields that a [`Writer`] wrote. Each read fails if the input is too short or the value
/// is out of range.
#[derive(Debug)]
pub struct Reader<'a>(&'a [u8]);

const TRUNCATED: Malformed = Malformed("input is truncated");

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Reads `N` bytes without a length prefix.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*taken)
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a flag.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed("a flag is neither 0 nor 1")),
        }
    }

    /// Reads a 32-bit number.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a 64-bit number.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a 64-bit number of at most `max`.
    #[inline]
    pub fn u64_up_to(&mut self, max: u64) -> Result<u64, Malformed> {
        let value = self.u64()?;
        if value > max { Err(Malformed("a number is too large")) } else { Ok(value) }
    }

    /// Reads a node id.
    pub fn node(&mut self) -> Result<NodeId, Malformed> {
        self.u64().map(NodeId::new)
    }

    /// Reads a count of at most `max` elements, each of which occupies at least `each` bytes.
    #[inline]
    pub fn count(&mut self, max: usize, each: usize) -> Result<usize, Malformed> {
        let value = usize::from(u16::from_le_bytes(self.array()?));
        if value > max || value.saturating_mul(each) > self.0.len() {
            return Err(Malformed("a table is too long"));
        }
        Ok(value)
    }

    /// Reads at most `max` bytes with a 16-bit length prefix.
    pub fn short_bytes(&mut self, max: usize) -> Result<&'a [u8], Malformed> {
        let length = u16::from_le_bytes(self.array()?);
        self.take(usize::from(length), max)
    }

    /// Reads at most `max` bytes with a 32-bit length prefix.
    pub fn bytes(&mut self, max: usize) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(self.u32()?).unwrap_or(usize::MAX);
        self.take(length, max)
    }

    /// Reads at most `max` bytes of UTF-8 with a 16-bit length prefix.
    pub fn text(&mut self, max: usize) -> Result<String, Malformed> {
        let text = std::str::from_utf8(self.short_bytes(max)?);
        text.map(str::to_owned).map_err(|_| Malformed("text is not UTF-8"))
    }

    /// Returns the unread bytes.
    pub const fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether all bytes have been read.
    pub const fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that all bytes have been read.
    pub const fn finish(self) -> Result<(), Malformed> {
        if self.is_at_end() { Ok(()) } else { Err(Malformed("trailing bytes")) }
    }

    fn take(&mut self, length: usize, max: usize) -> Result<&'a [u8], Malformed> {
        if length > max {
            return Err(Malformed("a string is too long"));
        }
        let (taken, rest) = self.0.split_at_checked(length).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENCODED: &[u8] = b"\x07\x01\x02\0\0\0\x03\0\0\0\0\0\0\0\x02\0hi\x03\0\0\0abc";

    type Fields<'a> = (u8, bool, u32, u64, String, &'a [u8]);

    fn decode(bytes: &[u8]) -> Result<Fields<'_>, Malformed> {
        let mut from = Reader::new(bytes);
        let fields =
            (from.u8()?, from.bool()?, from.u32()?, from.u64()?, from.text(2)?, from.bytes(3)?);
        from.finish().map(|()| fields)
    }

    #[test]
    fn fields_have_a_fixed_layout() {
        let mut to = Writer::default();
        to.u8(7).bool(true).u32(2).u64(3).short_bytes(b"hi").bytes(b"abc");
        assert_eq!(to.finish(), ENCODED);
        assert_eq!(decode(ENCODED), Ok((7, true, 2, 3, "hi".into(), &b"abc"[..])));
    }

    #[test]
    fn truncated_and_trailing_bytes_are_refused() {
        for length in 0..ENCODED.len() {
            assert_eq!(decode(&ENCODED[..length]), Err(TRUNCATED), "cut at {length}");
        }
        assert_eq!(decode(&[ENCODED, &[0]].concat()), Err(Malformed("trailing bytes")));
    }

    #[test]
    fn values_beyond_their_limit_are_refused() {
        let reader = || Reader::new(&[2, 0, 0, 0, 0, 0, 0, 0]);
        assert!(reader().bool().is_err());
        assert!(reader().u64_up_to(2).is_ok() && reader().u64_up_to(1).is_err());
        assert!(reader().short_bytes(2).is_ok() && reader().short_bytes(1).is_err());
        assert!(reader().bytes(2).is_ok() && reader().bytes(1).is_err());
        assert!(reader().count(2, 3).is_ok() && reader().count(1, 3).is_err());
        assert!(reader().count(2, 4).is_err(), "the elements cannot fit the input");
    }
}
