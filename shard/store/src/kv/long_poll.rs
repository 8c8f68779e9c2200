//! The parameters of reads that wait for changes.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_bytes::Bytes as ByteString;

use crate::{Refusal, envelope};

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
    /// The query kind under which a client sends this request.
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

/// A query that waits until its extension has something new to report; see
/// [`Kv::ask_waiting`](crate::Kv::ask_waiting).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WaitingQuery {
    /// The query, encoded as for [`Shards::query`](crate::Shards::query).
    pub query: Bytes,
    /// How long to wait at most.
    pub wait: Duration,
    /// The timer for that wait.
    pub sleep: Sleep,
}

impl WaitingQuery {
    /// The query kind under which a client sends this request.
    pub const KIND: u16 = 98;

    /// Creates a request for an extension's query of `kind`.
    pub fn new(kind: u16, body: &impl Serialize, wait: Duration, sleep: Sleep) -> Self {
        Self { query: envelope::encode_op(kind, body), wait, sleep }
    }

    /// Encodes the request as a query of [`KIND`](Self::KIND), which gets the inner query's reply.
    pub fn encode(&self) -> Bytes {
        envelope::encode_op(Self::KIND, &(&self.query, self.wait))
    }

    /// Decodes the result of [`encode`](Self::encode).
    ///
    /// # Errors
    ///
    /// The query is malformed, or of another kind.
    pub fn decode(query: &[u8], sleep: Sleep) -> Result<Self, Refusal> {
        let (inner, wait) = Self::open(query)?;
        Ok(Self { query: Bytes::copy_from_slice(inner), wait, sleep })
    }

    /// Returns the inner query of an encoded request. Returns any other query as it is.
    pub fn inner(query: &[u8]) -> &[u8] {
        Self::open(query).map_or(query, |(inner, _)| inner)
    }

    fn open(query: &[u8]) -> Result<(&[u8], Duration), Refusal> {
        match envelope::open_op(query)? {
            (Self::KIND, body) => {
                let (inner, wait): (&ByteString, Duration) = envelope::decode_body(body)?;
                Ok((inner, wait))
            }
            (kind, _) => Err(Refusal::UnknownKind { kind }),
        }
    }

    /// Takes the place of the wait, before a source that cannot wait is queried.
    pub async fn pause(&self) {
        (self.sleep)(self.wait.min(POLL_INTERVAL)).await;
    }
}
