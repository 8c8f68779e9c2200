//! The encoding of chunks, and where they end.

use bytes::Bytes;
use quorate_driver_api::DecodedBatch;
use quorate_replicator::{LogTime, RestoreError};
use quorate_storage::{Body, Changes, Entry, Tag};

use crate::snapshot::{put_pair, take_pair};

/// Smaller chunks would cost more in requests than they save in bytes.
const CHUNK_BYTES_MIN: usize = 64 << 10;

/// The average distance between two pairs that can end a chunk.
const CHUNK_BYTES_MEAN: u64 = 512 << 10;

/// A chunk ends with the pair that reaches this size.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Collects the pairs of one chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkBuilder {
    bytes: Vec<u8>,
}

impl ChunkBuilder {
    /// Adds a pair, and returns whether the chunk ends with it.
    ///
    /// That depends on the pair and not on its offset, so an insertion changes only the chunk that
    /// it falls into.
    pub(super) fn add_pair(&mut self, key: &[u8], value: &[u8]) -> bool {
        let before = self.bytes.len();
        put_pair(&mut self.bytes, key, value);
        // The multiplication spreads the checksums of keys that differ only in a counter.
        let draw = u64::from(crc32fast::hash(key)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let is_boundary = draw % CHUNK_BYTES_MEAN < (self.bytes.len() - before) as u64;
        self.bytes.len() >= if is_boundary { CHUNK_BYTES_MIN } else { CHUNK_BYTES_MAX }
    }

    /// Like [`add_pair`](Self::add_pair), for a decided entry.
    pub(super) fn add_entry(&mut self, entry: &Entry) -> bool {
        let batch = match &entry.body {
            Body::Frames(batch) => &batch[..],
            Body::Empty | Body::Members(_) => &[],
        };
        self.add_pair(&entry.index.to_be_bytes(), batch)
    }

    /// Returns the chunk, unless it is empty.
    pub(super) fn finish(self) -> Option<Bytes> {
        (!self.bytes.is_empty()).then(|| self.bytes.into())
    }
}

/// Decodes a chunk of a checkpoint.
///
/// # Errors
///
/// The chunk is malformed.
pub fn chunk_pairs(mut chunk: Bytes) -> Result<Changes, RestoreError> {
    let mut pairs = Changes::new();
    while !chunk.is_empty() {
        let (key, value) = take_pair(&mut chunk).ok_or_else(malformed)?;
        pairs.push((key, Some(value)));
    }
    Ok(pairs)
}

/// Decodes a chunk of a log.
///
/// # Errors
///
/// The chunk is malformed.
pub fn chunk_entries(chunk: Bytes) -> Result<Vec<Entry>, RestoreError> {
    let entry = |(key, batch): (Bytes, Option<Bytes>)| {
        let index = u64::from_be_bytes(key[..].try_into().map_err(|_| malformed())?);
        let body = batch.filter(|batch| !batch.is_empty()).map_or(Body::Empty, Body::Frames);
        Ok(Entry { index, tag: Tag::ZERO, head: Bytes::new(), body })
    };
    chunk_pairs(chunk)?.into_iter().map(entry).collect()
}

/// Returns the log time of an entry, if it is a valid batch.
pub fn entry_log_time(entry: &Entry) -> Option<LogTime> {
    let Body::Frames(batch) = &entry.body else { return None };
    DecodedBatch::decode(batch).ok().map(|batch| batch.head.log_time)
}

fn malformed() -> RestoreError {
    RestoreError::new("a chunk of the backup is malformed")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn chunks(keys: impl Iterator<Item = u32>) -> Vec<Bytes> {
        let (mut chunks, mut builder) = (Vec::new(), ChunkBuilder::default());
        for key in keys {
            if builder.add_pair(format!("user/{key:08}").as_bytes(), &[7; 1000]) {
                chunks.extend(std::mem::take(&mut builder).finish());
            }
        }
        chunks.extend(builder.finish());
        chunks
    }

    #[test]
    fn removed_pairs_change_only_nearby_chunks() {
        let (before, after) = (chunks(0..20_000), chunks(5..20_000));
        assert!((20..80).contains(&before.len()), "{} chunks", before.len());
        assert_eq!(after.iter().filter(|chunk| !before.contains(chunk)).count(), 1);
    }

    proptest! {
        #[test]
        fn arbitrary_chunk_does_not_panic(bytes in vec(prop_oneof![0..1_u8, 0..9_u8], 0..64)) {
            let _ = chunk_entries(bytes.into());
        }
    }
}
