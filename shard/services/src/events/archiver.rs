//! Moves closed streams to an archive.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{ErrorKind, ShardKey, into_error};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions, WaitingQuery};

use crate::events::limits::LEASE_MS_MIN;
use crate::events::reader::SLEEP;
use crate::events::{
    Archive, ArchiveJob, ArchiveQueue, ArchivedStream, EventStore, History, Removed, StorageError,
    protocol,
};

/// How often a waiting archiver checks whether consumer groups have caught up. Their progress does
/// not wake it.
const WAIT: Duration = Duration::from_secs(2);

impl EventStore {
    /// Closes a stream, and queues it for an [`Archiver`]. If `expected` is set, it must equal the
    /// number of the stream's last event. Closing a closed stream changes nothing.
    ///
    /// A closed stream can be read and deleted, but refuses all other writes.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save).
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn archive(
        &self,
        shard: &ShardKey,
        stream: &str,
        expected: Option<u64>,
    ) -> Result<Removed, KvError> {
        self.call(shard, protocol::CLOSE, &(stream, expected)).await
    }

    /// Describes the closed streams that are not archived yet.
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn archive_queue(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<ArchiveQueue, KvReadError> {
        self.kv().ask(shard, protocol::ARCHIVE_QUEUE, &(), options).await
    }

    /// Leases a closed stream that all consumer groups have handled, for a second to a day. An
    /// [`Archiver`] calls this, stores the stream, and [completes](Self::complete_job) the job.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save).
    ///
    /// # Cancel safety
    ///
    /// A job may stay leased until its lease ends.
    pub async fn lease_job(
        &self,
        shard: &ShardKey,
        lease: Duration,
    ) -> Result<Option<ArchiveJob>, KvError> {
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        self.call(shard, protocol::LEASE, &(None::<ArchiveJob>, lease_ms)).await
    }

    /// Deletes the stream of a job, even if the lease has ended. Returns [`Removed::Missing`] if
    /// that has happened already.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save).
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn complete_job(
        &self,
        shard: &ShardKey,
        job: &ArchiveJob,
    ) -> Result<Removed, KvError> {
        self.call(shard, protocol::DELETE, &(&job.stream, None::<u64>, Some(job.revision))).await
    }
}

/// Why an archiver did not finish a stream. The stream is not lost; call again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The queue or the stream could not be read.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// The job could not be leased or completed.
    #[error(transparent)]
    Write(#[from] KvError),
    /// The archive did not store the stream.
    #[error("stream {stream:?} was not archived, and stays in the cluster: {cause}")]
    Storage {
        /// The stream's name.
        stream: String,
        /// The archive's error.
        cause: StorageError,
    },
}

impl ArchiveError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Read(error) => error.kind(),
            Self::Write(error) => error.kind(),
            Self::Storage { .. } => ErrorKind::Unavailable,
        }
    }
}

into_error!(ArchiveError);

/// Moves the [closed](EventStore::archive) streams of a namespace to an [`Archive`].
///
/// Each stream is stored at least once before it is deleted. Several archivers share the work, and
/// take over the job of one that has crashed. An archiver holds one whole stream in memory.
#[derive(Clone)]
pub struct Archiver {
    store: EventStore,
    shard: ShardKey,
    archive: Arc<dyn Archive>,
    lease: Duration,
}

impl Archiver {
    /// Creates an archiver with a lease of 30 seconds.
    pub fn new(store: EventStore, shard: ShardKey, archive: Arc<dyn Archive>) -> Self {
        Self { store, shard, archive, lease: Duration::from_secs(30) }
    }

    /// Sets the time after which other archivers take a job over, from a second to a day.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Archives one stream, and returns it. Returns `None` if the queue is empty, or all its
    /// streams wait for consumer groups. While other archivers hold leases, it waits for their
    /// outcome.
    ///
    /// # Errors
    ///
    /// After a failure of the archive, the stream can be leased again a second later.
    ///
    /// # Cancel safety
    ///
    /// A cancelled call loses no stream, but one may stay leased until its lease ends. The next
    /// call starts over, so do not cancel it in a loop.
    pub async fn next(&self) -> Result<Option<ArchivedStream>, ArchiveError> {
        let Self { store, shard, .. } = self;
        loop {
            let queue = store.archive_queue(shard, store.reads()).await?;
            if !queue.is_ready {
                if queue.leased == 0 {
                    return Ok(None);
                }
                self.wait().await?;
            } else if let Some(job) = store.lease_job(shard, self.lease).await?
                && let Some(stream) = self.run(job).await?
            {
                return Ok(Some(stream));
            }
        }
    }

    /// Waits until the queue changes, or for two seconds. Call it when [`next`](Self::next) has
    /// returned `None`.
    ///
    /// # Errors
    ///
    /// Same as [`EventStore::load`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn wait(&self) -> Result<ArchiveQueue, KvReadError> {
        let query = WaitingQuery::new(protocol::ARCHIVE_QUEUE, &(), WAIT, SLEEP);
        self.store.kv().ask_waiting(&self.shard, &query, self.store.reads()).await
    }

    /// Stores and deletes the stream of a job. Returns `None` if the stream is gone.
    async fn run(&self, job: ArchiveJob) -> Result<Option<ArchivedStream>, ArchiveError> {
        let Self { store, shard, archive, .. } = self;
        let History { head, snapshot, events, .. } =
            store.events(shard, &job.stream, 0, store.reads()).await?;
        if head.closed_revision() != Some(job.revision) {
            return Ok(None);
        }
        let (name, revision) = (job.stream.clone(), job.revision);
        let stream =
            ArchivedStream { shard: shard.clone(), name, revision, head, snapshot, events };
        if let Err(cause) = archive.store(&stream).await {
            // A short lease lets the other jobs go first. If this fails, the long one ends later.
            let body = (Some(&job), LEASE_MS_MIN);
            drop(store.call::<Option<ArchiveJob>>(shard, protocol::LEASE, &body).await);
            return Err(ArchiveError::Storage { stream: job.stream, cause });
        }
        // If the stream is missing, another archiver has stored it too, or it was deleted.
        let _ = store.complete_job(shard, &job).await?;
        Ok(Some(stream))
    }
}

impl fmt::Debug for Archiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archiver").field("shard", &self.shard).finish_non_exhaustive()
    }
}
