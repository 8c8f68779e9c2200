//! The storage of finished streams, outside of the cluster.

use async_trait::async_trait;
use quorate_replicator::ShardKey;
use quorate_shard::envelope;
use serde::{Deserialize, Serialize};

use crate::events::{Event, Head, Snapshot};

/// The first bytes of an encoded stream, which end with the version of the format. They are stored
/// and must not change.
const MAGIC: &[u8] = b"quorate stream 1\n";

/// Why an [`Archive`] failed.
pub type StorageError = Box<dyn std::error::Error + Send + Sync>;

/// Keeps the streams that an [`Archiver`](crate::events::Archiver) takes out of a cluster.
///
/// Names of streams and namespaces are arbitrary text. Escape or hash them before they become
/// paths.
#[async_trait]
pub trait Archive: Send + Sync {
    /// Stores a stream durably. The cluster deletes it once this has returned `Ok`.
    ///
    /// The same stream may be stored several times, also concurrently. Streams of one name with
    /// different [revisions](ArchivedStream::revision) are different streams.
    ///
    /// # Errors
    ///
    /// The stream stays in the cluster, and an archiver tries again.
    ///
    /// # Cancel safety
    ///
    /// A dropped call must leave the stream complete or absent.
    async fn store(&self, stream: &ArchivedStream) -> Result<(), StorageError>;

    /// Returns all stored streams of this name, the oldest first.
    ///
    /// # Errors
    ///
    /// The storage cannot be read, or a stream is corrupt.
    ///
    /// # Cancel safety
    ///
    /// Must be cancel safe.
    async fn load(&self, shard: &ShardKey, name: &str)
    -> Result<Vec<ArchivedStream>, StorageError>;
}

/// A finished stream with everything that the cluster had of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchivedStream {
    /// Its namespace.
    pub shard: ShardKey,
    /// Its name.
    pub name: String,
    /// The revision at which it was closed.
    pub revision: u64,
    /// Its last number, status and labels.
    pub head: Head,
    /// The snapshot that covers the events before `events`, if any were trimmed.
    pub snapshot: Option<Snapshot>,
    /// Its events, in order.
    pub events: Vec<Event>,
}

impl ArchivedStream {
    /// Encodes the stream. Later releases can decode it, and equal streams give equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        envelope::write_body(&mut bytes, self);
        bytes
    }

    /// Decodes the result of [`encode`](Self::encode), or returns `None`. The format has no
    /// checksum.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        envelope::decode_body(bytes.strip_prefix(MAGIC)?).ok()
    }
}
