//! Runs commands against the cached states of streams.

use std::convert::Infallible;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replicator::{Error, ErrorKind, ShardKey};
use quorate_shard::kv::{KvError, KvReadError};
use serde_bytes::Bytes as ByteString;

use crate::events::backoff::ATTEMPTS_MAX;
use crate::events::cache::Cache;
use crate::events::progress::{ConsumerProgress, Missing};
use crate::events::{
    Aggregate, Appended, Changes, Codec as _, CodecError, EventStore, Place, Saved, protocol,
};

/// The settings of an [`Executor`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ExecutorOptions {
    /// The number of streams whose states are cached. Defaults to 1,024.
    pub cached_streams: usize,
    /// A command saves a snapshot once this many events follow the previous one. Defaults to 100;
    /// 0 means never.
    pub snapshot_every: u64,
    /// Whether the events that a snapshot covers are [trimmed](EventStore::trim). Defaults to
    /// `false`. Trimming waits for consumer groups, but not for subscriptions.
    pub trim: bool,
    /// The maximum number of attempts per command. Defaults to 24.
    pub attempts_max: u32,
}

impl Default for ExecutorOptions {
    fn default() -> Self {
        Self { cached_streams: 1024, snapshot_every: 100, trim: false, attempts_max: ATTEMPTS_MAX }
    }
}

impl ExecutorOptions {
    /// Sets the number of streams whose states are cached.
    #[must_use]
    pub fn cached_streams(mut self, streams: usize) -> Self {
        self.cached_streams = streams;
        self
    }

    /// Sets the number of events between snapshots.
    #[must_use]
    pub fn snapshot_every(mut self, events: u64) -> Self {
        self.snapshot_every = events;
        self
    }

    /// Sets whether the events that a snapshot covers are trimmed.
    #[must_use]
    pub fn trim(mut self, trim: bool) -> Self {
        self.trim = trim;
        self
    }

    /// Sets the maximum number of attempts per command.
    #[must_use]
    pub fn attempts_max(mut self, attempts: u32) -> Self {
        self.attempts_max = attempts;
        self
    }
}

/// The result of a command that succeeded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Executed<A, T = ()> {
    /// The command's return value.
    pub value: T,
    /// The state, including the raised events.
    pub state: Arc<A>,
    /// The number of the last event in `state`.
    pub last: u64,
    /// A namespace revision that includes all these events.
    pub revision: u64,
}

/// Why a command failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExecuteError<E = Infallible> {
    /// The command returned an error for the stream's current state; nothing was changed.
    #[error("{0}")]
    Rejected(E),
    /// The stream could not be read; nothing was changed.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// The append failed. See [`EventStore::append`].
    #[error(transparent)]
    Write(#[from] KvError),
    /// A stored event, or a snapshot of trimmed events, is not of the aggregate's type.
    #[error("the stream cannot be decoded at event {number}: {problem}")]
    Decode {
        /// The number of the event, or of the snapshot's last event.
        number: u64,
        /// The codec's error.
        problem: CodecError,
    },
    /// A raised event or a snapshot could not be encoded; nothing was changed.
    #[error("an event or a state cannot be encoded: {0}")]
    Encode(CodecError),
    /// Every attempt conflicted with another writer; nothing was changed.
    #[error(
        "the command conflicted with other writers {attempts} times; try again later, or spread \
         writes over more streams"
    )]
    Contended {
        /// The number of attempts.
        attempts: u32,
    },
}

impl<E> ExecuteError<E> {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Rejected(_) | Self::Contended { .. } => ErrorKind::Conflict,
            Self::Read(error) => error.kind(),
            Self::Write(error) => error.kind(),
            Self::Decode { .. } => ErrorKind::Fault,
            Self::Encode(_) => ErrorKind::Invalid,
        }
    }

    /// Returns whether the command may have taken effect, or may still do so.
    pub fn may_commit(&self) -> bool {
        matches!(self, Self::Write(error) if error.may_commit())
    }
}

impl<E> From<ExecuteError<E>> for Error
where
    ExecuteError<E>: std::error::Error + Send + Sync + 'static,
{
    fn from(error: ExecuteError<E>) -> Self {
        Self::new(error.kind(), error)
    }
}

/// Runs commands against the streams of one namespace. Clones share their cache.
///
/// A command on a cached stream costs one append and no read. Any number of executors, in any
/// processes, may write to the same streams.
#[derive(Clone)]
pub struct Executor<A> {
    store: EventStore,
    shard: ShardKey,
    options: ExecutorOptions,
    cache: Arc<Mutex<Cache<Projection<A>>>>,
}

/// The state of a stream up to some event.
#[derive(Clone, Default)]
struct Projection<A> {
    state: Arc<A>,
    progress: ConsumerProgress,
    /// The last event of the newest snapshot that this executor has seen or tried to save.
    snapshot_upto: u64,
}

impl<A: Aggregate> Executor<A> {
    /// Creates an executor with an empty cache.
    pub fn new(store: EventStore, shard: ShardKey, options: ExecutorOptions) -> Self {
        let cache = Arc::new(Mutex::new(Cache::new(options.cached_streams)));
        Self { store, shard, options, cache }
    }

    /// Runs a command on the current state of a stream, and appends its changes at most once.
    ///
    /// If the state was out of date, the executor folds the missing events and runs the command
    /// again. A command should therefore have no effects beyond its [`Changes`]. The executor also
    /// confirms the state before it returns a rejection, or the result of a command without
    /// changes.
    ///
    /// # Errors
    ///
    /// [`ExecuteError::may_commit`] reports whether the command may have taken effect. A failure to
    /// save a snapshot is only logged.
    ///
    /// # Cancel safety
    ///
    /// Same as [`EventStore::append`]. The cache stays valid.
    pub async fn execute<T, E>(
        &self,
        stream: &str,
        mut command: impl FnMut(&mut Changes<A>) -> Result<T, E>,
    ) -> Result<Executed<A, T>, ExecuteError<E>> {
        let Self { store, shard, options, .. } = self;
        let cached = self.cached(stream);
        // Whether the state was read during this call.
        let mut is_current = cached.is_none();
        let mut projection = cached.unwrap_or_default();
        if is_current {
            self.refresh(stream, &mut projection).await?;
        }
        let (mut attempts, attempts_max) = (0, options.attempts_max.max(1));
        loop {
            let known = projection.progress;
            let mut changes = Changes::new(Arc::clone(&projection.state));
            let result = command(&mut changes);
            let append = match &result {
                Ok(_) => changes.take_append().map_err(ExecuteError::Encode)?,
                Err(_) => Default::default(),
            };
            if append.is_empty() {
                if !is_current && self.refresh(stream, &mut projection).await? {
                    is_current = true;
                    continue;
                }
                let value = result.map_err(ExecuteError::Rejected)?;
                return Ok(succeed(changes, projection.progress, value));
            }
            let value = result.map_err(ExecuteError::Rejected)?;
            let (expected, as_of) = (Some(known.last), Some(known.revision));
            let conflict = match store.append_as_of(shard, stream, expected, as_of, &append).await?
            {
                Appended::Done { last, revision } => {
                    projection.state = Arc::clone(&changes.state);
                    projection.progress = ConsumerProgress { last, revision };
                    let executed = succeed(changes, projection.progress, value);
                    self.keep(stream, projection).await;
                    return Ok(executed);
                }
                Appended::Conflict { last, missed } => (last, missed),
            };
            if attempts + 1 == attempts_max {
                return Err(ExecuteError::Contended { attempts: attempts_max });
            }
            let missing =
                store.missing_after_conflict(shard, stream, known, attempts, conflict).await?;
            self.fold(stream, &mut projection, missing).await?;
            (attempts, is_current) = (attempts + 1, true);
        }
    }

    /// Returns the current state of a stream. It reads only the events that the cache lacks.
    ///
    /// # Errors
    ///
    /// The stream could not be read or decoded.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn get(&self, stream: &str) -> Result<Executed<A>, ExecuteError> {
        self.execute(stream, |_| Ok(())).await
    }

    /// Saves the current state of a stream as its snapshot, and trims if the options say so.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get) and [`EventStore::save`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a snapshot changes no state that a command sees.
    pub async fn save_snapshot(&self, stream: &str) -> Result<(), ExecuteError> {
        let mut projection = self.cached(stream).unwrap_or_default();
        self.refresh(stream, &mut projection).await?;
        match projection.progress.last {
            0 => Ok(()),
            _ => self.save(stream, &projection).await,
        }
    }

    /// Folds the stream's new events. Returns whether the state may have changed.
    async fn refresh<E>(
        &self,
        stream: &str,
        projection: &mut Projection<A>,
    ) -> Result<bool, ExecuteError<E>> {
        let missing = self.store.missing(&self.shard, stream, projection.progress).await?;
        let has_changed = missing.is_reset || missing.progress.last != projection.progress.last;
        self.fold(stream, projection, missing).await?;
        Ok(has_changed)
    }

    async fn fold<E>(
        &self,
        stream: &str,
        projection: &mut Projection<A>,
        Missing { is_reset, snapshot, mut events, mut progress }: Missing,
    ) -> Result<(), ExecuteError<E>> {
        if is_reset {
            *projection = Projection::default();
        }
        if let Some(snapshot) = snapshot {
            match A::Codec::decode(&snapshot.data).map(Arc::new) {
                Ok(state) => (projection.state, projection.snapshot_upto) = (state, snapshot.upto),
                // The aggregate's type has changed, so start over from the first event.
                Err(problem) => {
                    let all = self.store.events(&self.shard, stream, 0, self.store.reads()).await?;
                    if all.snapshot.is_some() {
                        return Err(ExecuteError::Decode { number: snapshot.upto, problem });
                    }
                    *projection = Projection::default();
                    progress = ConsumerProgress { last: all.head.last, revision: all.revision };
                    events = all.events;
                }
            }
        }
        for event in events {
            let decoded = A::Codec::decode(&event.data)
                .map_err(|problem| ExecuteError::Decode { number: event.number, problem })?;
            Arc::make_mut(&mut projection.state).apply(&decoded);
        }
        projection.progress = progress;
        self.remember(stream, projection);
        Ok(())
    }

    /// Caches the state after an append, and saves it if a snapshot is due.
    async fn keep(&self, stream: &str, mut projection: Projection<A>) {
        let (last, every) = (projection.progress.last, self.options.snapshot_every);
        let is_due = every > 0 && last - projection.snapshot_upto >= every;
        if is_due {
            // Also after a failure: a state that is too large must not slow every command.
            projection.snapshot_upto = last;
        }
        self.remember(stream, &projection);
        if is_due && let Err(error) = self.save(stream, &projection).await {
            tracing::warn!(shard = %self.shard, "the snapshot of a stream was not saved: {error}");
        }
    }

    async fn save(&self, stream: &str, projection: &Projection<A>) -> Result<(), ExecuteError> {
        let data = A::Codec::encode(&*projection.state).map_err(ExecuteError::Encode)?;
        let ConsumerProgress { last, revision } = projection.progress;
        let body = (stream, last, ByteString::new(&data), revision);
        let saved: Saved = self.store.call(&self.shard, protocol::SAVE_AS_OF, &body).await?;
        if saved == Saved::Done && self.options.trim {
            self.store.trim(&self.shard, stream, Place::END).await?;
        }
        Ok(())
    }

    fn cached(&self, stream: &str) -> Option<Projection<A>> {
        self.cache.lock().get(stream).cloned()
    }

    fn remember(&self, stream: &str, projection: &Projection<A>) {
        let mut cache = self.cache.lock();
        // A concurrent command may have cached a later state.
        let revision = projection.progress.revision;
        if cache.get(stream).is_none_or(|cached| cached.progress.revision <= revision) {
            cache.insert(stream, projection.clone());
        }
    }
}

/// Finishes a command whose events were appended: runs its hooks, and builds its result.
///
/// A hook is a callback that the command has registered in `changes`, to run only after success.
fn succeed<A: Aggregate, T>(
    changes: Changes<A>,
    progress: ConsumerProgress,
    value: T,
) -> Executed<A, T> {
    let Changes { state, events, hooks, .. } = changes;
    for hook in hooks {
        // Ignore a hook's panic: the command has taken effect, so the caller must still get its
        // result. Rust's panic handler has already reported the panic.
        drop(catch_unwind(AssertUnwindSafe(|| hook(&state, &events))));
    }
    Executed { value, state, last: progress.last, revision: progress.revision }
}

impl<A> fmt::Debug for Executor<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("shard", &self.shard).finish_non_exhaustive()
    }
}
