//! The parameters of a read that waits for changes.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

/// A timer of the caller's async runtime. This crate depends on none.
pub type Sleep = fn(Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// How often a source that cannot wait for changes is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request for the next changes of a namespace; see
/// [`Reads::next_changes`](crate::kv::Reads::next_changes).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LongPoll {
    /// The first revision.
    pub from: u64,
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// How long to wait if there are no changes yet.
    pub wait: Duration,
    /// The timer for that wait.
    pub sleep: Sleep,
}

impl LongPoll {
    /// The query kind under which a client sends this request. Nodes of release 0.1.0 refuse it
    /// with [`UnknownKind`](crate::Refusal::UnknownKind).
    pub const KIND: u16 = 99;

    /// Creates a request.
    pub fn new(from: u64, prefix: Bytes, wait: Duration, sleep: Sleep) -> Self {
        Self { from, prefix, wait, sleep }
    }

    /// Takes the place of the wait, before a source that cannot wait for changes is read.
    pub async fn pause(&self) {
        (self.sleep)(self.wait.min(POLL_INTERVAL)).await;
    }
}
