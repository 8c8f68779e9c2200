//! Runs the application's queries on threads that may block.

use quorate_replicator::ReadError;
use quorate_replicator::application::{Read, RunningRead};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Limits how many queries of this process run at once, each on its own thread.
static THREADS: Semaphore = Semaphore::const_new(64);

pub(crate) fn run(read: Read) -> RunningRead {
    Box::pin(async {
        let Ok(runtime) = Handle::try_current() else { return read() };
        let thread = THREADS.acquire().await;
        let answer = runtime.spawn_blocking(move || (read(), thread).0);
        answer.await.unwrap_or(Err(ReadError::Closed))
    })
}
