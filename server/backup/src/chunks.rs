//! Chunks as objects that are named by their hash.

use std::collections::HashMap;

use futures_util::{Stream, StreamExt as _, stream};
use quorate::GroupId;
use quorate::plugin::{BackupChunk, BackupPart};
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::objects::{Store, StoreError};

const FOLDER: &str = "chunks";

/// How many chunks are read or written at a time, to hide the latency of the store.
pub(crate) const TRANSFERS_MAX: usize = 4;

/// A chunk has a few MiB, plus one pair of up to 64 MiB.
const CHUNK_BYTES_MAX: u64 = 80 << 20;

/// The BLAKE3 hash of a chunk.
pub(crate) type ChunkHash = [u8; 32];

/// A chunk in a manifest. The order of the fields must not change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkEntry {
    pub(crate) group: GroupId,
    pub(crate) part: BackupPart,
    #[serde(with = "serde_bytes")]
    pub(crate) hash: ChunkHash,
    pub(crate) bytes: u64,
}

impl ChunkEntry {
    pub(crate) fn of(chunk: &BackupChunk) -> Self {
        let (hash, bytes) = (blake3::hash(&chunk.bytes).into(), chunk.bytes.len() as u64);
        Self { group: chunk.group, part: chunk.part, hash, bytes }
    }

    pub(crate) fn is_valid(&self, groups: usize) -> bool {
        (self.group.number() as usize) < groups && self.bytes <= CHUNK_BYTES_MAX
    }
}

/// Returns the name of a chunk in the store.
pub(crate) fn name(hash: ChunkHash) -> String {
    format!("{FOLDER}/{}", blake3::Hash::from(hash))
}

/// Returns the size of each stored chunk.
pub(crate) async fn list(store: &Store) -> Result<HashMap<ChunkHash, u64>, StoreError> {
    let objects = store.list(FOLDER).await?.into_iter();
    let hash = |name: &str| blake3::Hash::from_hex(name).ok();
    Ok(objects.filter_map(|object| Some((hash(&object.name)?.into(), object.bytes))).collect())
}

/// Reads and verifies chunks, in order.
pub(crate) fn read_all(
    store: Store,
    entries: Vec<ChunkEntry>,
) -> impl Stream<Item = Result<BackupChunk, BackupError>> {
    stream::iter(entries).map(move |entry| read(store.clone(), entry)).buffered(TRANSFERS_MAX)
}

pub(crate) async fn read(store: Store, entry: ChunkEntry) -> Result<BackupChunk, BackupError> {
    let ChunkEntry { group, part, hash, bytes } = entry;
    let problem = match store.get(&name(hash), bytes).await {
        Ok(Some(bytes)) if blake3::hash(&bytes) == hash => {
            return Ok(BackupChunk { group, part, bytes });
        }
        Ok(Some(_)) | Err(StoreError::TooLarge { .. }) => "does not match its checksum",
        Ok(None) => "is missing",
        Err(error) => return Err(error.into()),
    };
    Err(BackupError::corrupt(&store, name(hash), problem))
}
