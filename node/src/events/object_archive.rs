//! An archive of event streams in a directory or in S3.
//!
//! Each stream is one object, `events/NAMESPACE/STREAM/REVISION-CONTENT`. The names are hashed,
//! because they are arbitrary text and longer than file names may be. The hash of the content is a
//! checksum. It also keeps a cluster that was restored from a backup, and so repeats revisions,
//! from replacing an object.

use async_trait::async_trait;
use quorate::ShardKey;
use quorate::events::{Archive, ArchivedStream, StorageError};
use quorate_backup::objects::Store;

use crate::exit::Failure;

/// The object that tests a location. No hash has this name.
const PROBE: &str = "events/write-test";

#[derive(Debug)]
pub(super) struct ObjectArchive(Store);

impl ObjectArchive {
    pub(super) fn open(location: &str) -> Result<Self, Failure> {
        Store::open(location).map(Self).map_err(Failure::usage)
    }

    /// Writes an object, to find out whether the location accepts any.
    pub(super) async fn check_writable(&self) -> Result<(), Failure> {
        let written = self.0.put(PROBE, "quorate".into()).await;
        written.map_err(|error| Failure::service(format!("{error}; no stream was closed")))?;
        // An archive need not allow deletions.
        let _ = self.0.delete(PROBE).await;
        Ok(())
    }
}

#[async_trait]
impl Archive for ObjectArchive {
    async fn store(&self, stream: &ArchivedStream) -> Result<(), StorageError> {
        let bytes = stream.encode();
        let name = format!("{}/{}", folder(&stream.shard, &stream.name), file(stream, &bytes));
        Ok(self.0.put(&name, bytes.into()).await?)
    }

    async fn load(
        &self,
        shard: &ShardKey,
        name: &str,
    ) -> Result<Vec<ArchivedStream>, StorageError> {
        let (folder, mut streams) = (folder(shard, name), Vec::new());
        for object in self.0.list(&folder).await? {
            let path = format!("{folder}/{}", object.name);
            let Some(bytes) = self.0.get(&path, object.bytes).await? else { continue };
            let stream = ArchivedStream::decode(&bytes).filter(|stream| {
                file(stream, &bytes) == object.name && stream.shard == *shard && stream.name == name
            });
            streams.push(stream.ok_or_else(|| format!("{path} in {} is corrupt", self.0))?);
        }
        Ok(streams)
    }
}

fn folder(shard: &ShardKey, stream: &str) -> String {
    format!(
        "events/{}/{}",
        blake3::hash(shard.as_str().as_bytes()),
        blake3::hash(stream.as_bytes())
    )
}

/// Returns an object's name, which sorts by revision.
fn file(stream: &ArchivedStream, bytes: &[u8]) -> String {
    format!("{:020}-{}", stream.revision, blake3::hash(bytes))
}
