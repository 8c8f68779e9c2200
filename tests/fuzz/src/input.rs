//! Helpers for parsing fuzz input and checking round trips.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use quorate_storage::{Disk, MemoryDisk, OpenMode};

/// A cursor over the input. Reading past the end yields zeros.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn u8(&mut self) -> u8 {
        self.array::<1>()[0]
    }

    pub(crate) fn u16(&mut self) -> u16 {
        u16::from_le_bytes(self.array())
    }

    pub(crate) fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.array())
    }

    pub(crate) fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let mut array = [0; N];
        let (now, rest) = self.0.split_at(N.min(self.0.len()));
        array[..now.len()].copy_from_slice(now);
        self.0 = rest;
        array
    }

    /// Reads a length-prefixed slice, truncated if the input ends early.
    pub(crate) fn piece(&mut self) -> &'a [u8] {
        let length = usize::from(self.u16());
        let (piece, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        piece
    }

    /// Reads length-prefixed slices until the input ends.
    pub(crate) fn pieces(mut self) -> Vec<&'a [u8]> {
        std::iter::from_fn(|| (!self.is_empty()).then(|| self.piece())).collect()
    }
}

/// Builds a seed in the format that [`Input`] reads.
#[derive(Default)]
pub(crate) struct SeedBuilder(pub(crate) Vec<u8>);

impl SeedBuilder {
    pub(crate) fn u8(mut self, number: u8) -> Self {
        self.0.push(number);
        self
    }

    pub(crate) fn u32(mut self, number: u32) -> Self {
        self.0.extend_from_slice(&number.to_le_bytes());
        self
    }

    pub(crate) fn u64(mut self, number: u64) -> Self {
        self.0.extend_from_slice(&number.to_le_bytes());
        self
    }

    pub(crate) fn piece(mut self, piece: &[u8]) -> Self {
        let length = u16::try_from(piece.len()).expect("a seed piece is under 64 KiB");
        self.0.extend_from_slice(&length.to_le_bytes());
        self.0.extend_from_slice(piece);
        self
    }
}

/// Checks that decoding and re-encoding reaches a fixed point after one round.
pub(crate) fn reaches_fixed_point(
    bytes: &[u8],
    again: impl Fn(&[u8]) -> Option<Bytes>,
) -> Option<Bytes> {
    let written = again(bytes)?;
    assert_eq!(again(&written).as_ref(), Some(&written), "re-encoding is not stable");
    Some(written)
}

/// Checks that any decodable input re-encodes to the same bytes.
pub(crate) fn is_canonical(bytes: &[u8], again: impl Fn(&[u8]) -> Option<Bytes>) {
    if let Some(written) = again(bytes) {
        assert_eq!(written, bytes, "the encoding is not canonical");
    }
}

/// Checks that a decoded value is unchanged by encoding and decoding it again.
pub(crate) fn round_trip<T: PartialEq + Debug, E: Debug>(
    bytes: &[u8],
    read: impl Fn(&Bytes) -> Result<T, E>,
    write: impl Fn(&T) -> Bytes,
) -> Option<T> {
    let value = read(&Bytes::copy_from_slice(bytes)).ok()?;
    let again = read(&write(&value)).expect("an encoded value decodes");
    assert_eq!(again, value);
    Some(value)
}

/// The files of a disk.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// Returns an in-memory disk that contains `files`.
pub(crate) fn disk_with(files: &Files) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    for (path, bytes) in files {
        if let Some((directory, _)) = path.rsplit_once('/') {
            disk.create_dir_all(directory).expect("in-memory I/O cannot fail");
        }
        let file = disk.open(path, OpenMode::Create).expect("in-memory I/O cannot fail");
        file.write_at(0, bytes).expect("in-memory I/O cannot fail");
    }
    disk
}

/// Reads all files in a directory.
pub(crate) fn files_in(disk: &dyn Disk, directory: &str) -> Files {
    let names = disk.list(directory).expect("in-memory I/O cannot fail");
    let read = |name: String| {
        let path = format!("{directory}/{name}");
        let file = disk.open(&path, OpenMode::Read).expect("it was listed");
        let mut bytes = vec![0; file.len().expect("in-memory I/O cannot fail") as usize];
        file.read_at(0, &mut bytes).expect("in-memory I/O cannot fail");
        (path, bytes)
    };
    names.into_iter().map(read).collect()
}

/// Corrupts files as the input directs: overwrites bytes, flips bits, zeroes or misplaces sectors,
/// and truncates or deletes files.
pub(crate) fn corrupt(files: &mut Files, mut input: Input<'_>) {
    while !input.is_empty() {
        let (what, which, at) = (input.u8(), usize::from(input.u8()), input.u32() as usize);
        let paths: Vec<_> = files.keys().cloned().collect();
        let Some(path) = paths.get(which % paths.len().max(1)) else { return };
        let bytes = files.get_mut(path).expect("the path was just listed");
        let at = at % bytes.len().max(1);
        match what % 6 {
            0 => {
                let with = input.piece();
                for (byte, with) in bytes.iter_mut().skip(at).zip(with) {
                    *byte = *with;
                }
            }
            1 => {
                let bit = input.u8() % 8;
                bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1 << bit);
            }
            2 => {
                let sector = at / 512 * 512;
                bytes.iter_mut().skip(sector).take(512).for_each(|byte| *byte = 0);
            }
            3 => {
                let (to, from) =
                    (at / 512 * 512, input.u32() as usize % bytes.len().max(1) / 512 * 512);
                let end = (from + 512).min(bytes.len());
                if to + (end - from) <= bytes.len() {
                    bytes.copy_within(from..end, to);
                }
            }
            4 => bytes.truncate(at),
            _ => drop(files.remove(path)),
        }
    }
}
