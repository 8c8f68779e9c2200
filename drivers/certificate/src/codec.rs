//! Fixed little-endian layouts. Signed or hashed data has exactly one encoding, and decoding
//! consumes every byte.

/// An error for input that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what}: {problem}")]
pub struct Malformed {
    /// The kind of value that was expected.
    pub what: &'static str,
    /// A description of the problem.
    pub problem: String,
}

impl Malformed {
    pub(crate) fn new(what: &'static str, problem: impl Into<String>) -> Self {
        Self { what, problem: problem.into() }
    }
}

/// Encodes fields in a fixed little-endian layout.
#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    pub(crate) fn u8(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    pub(crate) fn u16(self, value: u16) -> Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn u32(self, value: u32) -> Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn u64(self, value: u64) -> Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Writes bytes with a `u16` length prefix. The callers' limits keep them below 64 KiB.
    pub(crate) fn short(self, bytes: &[u8]) -> Self {
        let length =
            u16::try_from(bytes.len()).expect("keys and signatures are smaller than 64 KiB");
        self.u16(length).bytes(bytes)
    }

    /// Like [`short`](Self::short), but with a `u32` length prefix.
    pub(crate) fn long(self, bytes: &[u8]) -> Self {
        let length = u32::try_from(bytes.len()).expect("a batch is smaller than 4 GiB");
        self.u32(length).bytes(bytes)
    }

    pub(crate) fn done(self) -> Vec<u8> {
        self.0
    }
}

/// Decodes fields in a fixed little-endian layout from untrusted bytes.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    what: &'static str,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(what: &'static str, bytes: &'a [u8]) -> Self {
        Self { what, rest: bytes }
    }

    pub(crate) fn wrong(&self, problem: impl Into<String>) -> Malformed {
        Malformed::new(self.what, problem)
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let Some((taken, rest)) = self.rest.split_at_checked(count) else {
            let left = self.rest.len();
            return Err(self.wrong(format!("it ends {} bytes too early", count - left)));
        };
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(N)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads bytes with a `u16` length prefix.
    pub(crate) fn short(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u16()?;
        self.bytes(length.into())
    }

    /// Like [`short`](Self::short), but with a `u32` length prefix.
    pub(crate) fn long(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.u32()?;
        self.bytes(usize::try_from(length).unwrap_or(usize::MAX))
    }

    /// Reads and checks the version, which is the first byte of a layout.
    pub(crate) fn version(&mut self, known: u8) -> Result<(), Malformed> {
        let version = self.u8()?;
        if version == known {
            return Ok(());
        }
        Err(self.wrong(format!("unsupported version {version}; expected {known}")))
    }

    /// Returns the unread bytes.
    pub(crate) fn rest(self) -> &'a [u8] {
        self.rest
    }

    /// Reads a presence flag and a value. An absent value must be encoded as `nothing`, which keeps
    /// the encoding canonical.
    pub(crate) fn option<T: PartialEq>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Malformed>,
        nothing: &T,
    ) -> Result<Option<T>, Malformed> {
        let code = self.u8()?;
        let value = read(self)?;
        match code {
            0 if value == *nothing => Ok(None),
            1 => Ok(Some(value)),
            _ => Err(self.wrong("an optional value is encoded incorrectly")),
        }
    }

    pub(crate) fn end(self) -> Result<(), Malformed> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(self.wrong(format!("{} trailing bytes", self.rest.len())))
    }
}

/// Hashes `parts`, with `context` as the domain separator.
pub(crate) fn hash(context: &str, parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    for part in parts {
        hasher.update(part);
    }
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_rejects_short_and_trailing_input() {
        let bytes = Writer::default().u8(1).u16(2).u32(3).u64(4).short(b"five").done();
        let mut reader = Reader::new("test", &bytes);
        assert_eq!((reader.u8(), reader.u16(), reader.u32()), (Ok(1), Ok(2), Ok(3)));
        assert_eq!((reader.u64(), reader.short()), (Ok(4), Ok(&b"five"[..])));
        assert!(reader.bytes(1).is_err());
        assert_eq!(reader.end(), Ok(()));
        assert!(Reader::new("test", &bytes).end().is_err());
    }
}
