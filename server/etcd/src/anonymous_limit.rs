//! Limits the requests that need no authentication, since anyone can send them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use crate::errors::{TIMED_OUT, TOO_MANY_REQUESTS};
use crate::json::Json;
use crate::wire::{self, Input, SMALL_MESSAGE_BYTES_MAX};

/// An unfinished request is cancelled once this many later ones have begun. A new request is never
/// refused.
const UNFINISHED_MAX: usize = 1024;

/// How long such a request may take to arrive.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The latest requests. Dropping an entry ends its request.
#[derive(Debug, Default)]
pub(crate) struct AnonymousLimit(Mutex<VecDeque<oneshot::Sender<()>>>);

impl AnonymousLimit {
    pub(crate) async fn receive<T: Message + Json>(&self, mut input: Input) -> Result<T, Status> {
        let message = tokio::select! {
            biased;
            message = timeout(TIMEOUT, input.one(SMALL_MESSAGE_BYTES_MAX, |_| true)) => message,
            () = self.until_evicted() => return Err(TOO_MANY_REQUESTS.into()),
        };
        wire::decode(input.encoding, message.map_err(|_| TIMED_OUT)??)
    }

    async fn until_evicted(&self) {
        let (entry, evicted) = oneshot::channel();
        {
            let mut latest = self.0.lock();
            latest.push_front(entry);
            latest.truncate(UNFINISHED_MAX);
        }
        let _ = evicted.await;
    }
}
