//! Turns the snapshot of a database into the pairs of a checkpoint, and back.
//!
//! A pair's key is its number, from 0. The last pair is shorter than the others and may be empty,
//! so every snapshot has at least one. The pairs depend only on the bytes of the snapshot.

use std::io::{self, Read, Write};

use bytes::{Buf as _, Bytes};
use quorate_replicator::{CheckpointReader, RestoreError};

/// A chunk and its key just fill a page of the checkpoint file, whose size is a power of two. Seals
/// depend on it, so it must not change.
const CHUNK_BYTES: usize = 252 << 10;

/// Passes each chunk of a snapshot to `put`, with its key.
pub(super) struct ChunkWriter<P> {
    put: P,
    number: u64,
    chunk: Vec<u8>,
    /// Whether a chunk is lost. An export that ignores the error must not pass for complete.
    has_failed: bool,
}

impl<P: FnMut(Bytes, Bytes) -> io::Result<()>> ChunkWriter<P> {
    pub(super) const fn new(put: P) -> Self {
        Self { put, number: 0, chunk: Vec::new(), has_failed: false }
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.put_chunk()
    }

    fn put_chunk(&mut self) -> io::Result<()> {
        let (key, chunk) = (self.number.to_be_bytes().to_vec(), std::mem::take(&mut self.chunk));
        if self.has_failed {
            return Err(io::Error::other("an earlier write has failed"));
        }
        self.number += 1;
        (self.put)(key.into(), chunk.into()).inspect_err(|_| self.has_failed = true)
    }
}

impl<P: FnMut(Bytes, Bytes) -> io::Result<()>> Write for ChunkWriter<P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK_BYTES {
            self.put_chunk()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the chunks as one stream.
///
/// A checkpoint reports corruption only after its last pair. The reader therefore stays one pair
/// ahead, so that a database never sees the last bytes of a corrupt snapshot.
pub(super) struct ChunkReader<'a> {
    pairs: &'a mut dyn CheckpointReader,
    chunk: Bytes,
    /// The next chunk that is not empty, or the error that has ended the stream.
    ahead: Result<Option<Bytes>, RestoreError>,
}

impl<'a> ChunkReader<'a> {
    pub(super) fn new(pairs: &'a mut dyn CheckpointReader) -> Self {
        let ahead = next_chunk(pairs);
        Self { pairs, chunk: Bytes::new(), ahead }
    }
}

fn next_chunk(pairs: &mut dyn CheckpointReader) -> Result<Option<Bytes>, RestoreError> {
    loop {
        match pairs.next()? {
            Some((_, chunk)) if chunk.is_empty() => {}
            pair => return Ok(pair.map(|(_, chunk)| chunk)),
        }
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty()
            && let Ok(Some(next)) = &self.ahead
        {
            self.chunk = next.clone();
            self.ahead = next_chunk(self.pairs);
        }
        self.ahead.as_ref().map_err(|error| io::Error::other(error.problem.clone()))?;
        let length = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs, and whether they end with an error.
    struct Stored(std::vec::IntoIter<(Bytes, Bytes)>, bool);

    impl CheckpointReader for Stored {
        fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
            match self.0.next() {
                None if self.1 => Err(RestoreError::new("corrupt")),
                next => Ok(next),
            }
        }
    }

    fn pairs_of(snapshot: &[u8], write_bytes: usize) -> Vec<(Bytes, Bytes)> {
        let mut pairs = Vec::new();
        let mut writer = ChunkWriter::new(|key, chunk| {
            pairs.push((key, chunk));
            Ok(())
        });
        snapshot.chunks(write_bytes).for_each(|part| writer.write_all(part).unwrap());
        writer.finish().unwrap();
        pairs
    }

    #[test]
    fn snapshot_round_trips_and_a_corrupt_one_is_never_read_to_its_end() {
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 5] {
            let snapshot: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let pairs = pairs_of(&snapshot, 1000);
            assert!(!pairs.is_empty() && pairs == pairs_of(&snapshot, 1 << 20), "{length}");
            for is_corrupt in [false, true] {
                let (mut stored, mut read) =
                    (Stored(pairs.clone().into_iter(), is_corrupt), vec![]);
                let result = ChunkReader::new(&mut stored).read_to_end(&mut read);
                assert_eq!(result.is_err(), is_corrupt, "{length}");
                assert_eq!(read == snapshot, !is_corrupt || length == 0, "{length}");
            }
        }
    }

    #[test]
    fn export_that_ignores_an_error_cannot_finish() {
        let mut fails = true;
        let mut writer = ChunkWriter::new(|_, _| match std::mem::take(&mut fails) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        });
        writer.write_all(&vec![0; CHUNK_BYTES]).unwrap_err();
        writer.finish().unwrap_err();
    }
}
