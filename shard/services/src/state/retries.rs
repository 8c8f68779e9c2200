//! The pauses between the attempts of a request.

use std::time::Duration;

use quorate_replicator::support::Backoff;
use quorate_replicator::{Error, ErrorKind, ReadError};
use quorate_shard::kv::{KvReadError, ReadOptions};
use tokio::time::{Instant, sleep};

/// The pauses begin short, because the first commands of a new cluster wait for the activation of
/// their type.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// Divides a timeout among attempts and pauses.
#[derive(Debug)]
pub(crate) struct Retries {
    began: Instant,
    within: Duration,
    backoff: Backoff,
}

impl Retries {
    pub(crate) fn new(within: Duration) -> Self {
        Self { began: Instant::now(), within, backoff: BACKOFF }
    }

    /// Pauses, and returns the time left for the next attempt. Returns `None` at once if that would
    /// be shorter than the pause, since the attempt would replace a useful error with a timeout.
    pub(crate) async fn pause(&mut self) -> Option<Duration> {
        let pause = self.backoff.pause();
        let left = self.within.checked_sub(self.began.elapsed() + pause)?;
        if left < pause {
            return None;
        }
        sleep(pause).await;
        Some(left)
    }
}

/// Repeats a read while the cluster is unavailable, until the timeout.
pub(crate) async fn retry_read<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(
    mut options: ReadOptions,
    read: impl Fn(ReadOptions) -> F,
) -> Result<T, Error> {
    let mut retries = Retries::new(options.within);
    loop {
        match read(options).await.map_err(Into::into) {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                options.within = retries.pause().await.ok_or(error)?;
            }
            read => return read,
        }
    }
}

/// Ends a read at its timeout, also while it runs code of the application or waits for a slow one.
pub(crate) async fn in_time<T>(
    options: ReadOptions,
    read: impl Future<Output = Result<T, KvReadError>>,
) -> Result<T, KvReadError> {
    // Let the read's own timeout fire first, because its error names the cause.
    const GRACE: Duration = Duration::from_millis(100);
    if tokio::runtime::Handle::try_current().is_err() {
        return read.await;
    }
    let read = tokio::time::timeout(options.within.saturating_add(GRACE), read).await;
    read.unwrap_or_else(|_| Err(ReadError::Timeout.into()))
}
