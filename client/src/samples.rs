//! Repeats a read for some time, so that a client can find an answer that several nodes share.
//!
//! All nodes pass through the same states. If the sampling periods of two nodes overlap, the last
//! answer of one is almost always among those of the other. A node keeps nothing beyond the call.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::long_polls;
use crate::protocol::Request;

/// The most reads for one request.
pub(crate) const SAMPLES_MAX: usize = 256;

/// The shortest time from one read to the next. Deciding a height takes longer than this.
const INTERVAL: Duration = Duration::from_millis(1);

pub(crate) type Digest = [u8; 32];

/// The answer to [`Request::Samples`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Samples {
    /// The digests of the earlier answers, one after the other.
    pub(crate) earlier: Bytes,
    /// The last answer, encoded.
    pub(crate) last: Bytes,
}

pub(crate) fn digest(answer: &[u8]) -> Digest {
    blake3::hash(answer).into()
}

/// Returns the read to repeat, or `None` if the request has an effect or may wait.
pub(crate) fn repeatable(mut read: Request) -> Option<Request> {
    match &mut read {
        Request::Query { question, options, .. } if !long_polls::is_poll(question) => {
            options.is_compared = true;
        }
        Request::Decision { .. }
        | Request::Barrier { .. }
        | Request::Get { .. }
        | Request::Scan { .. }
        | Request::Changes { .. }
        | Request::Orgs { .. }
        | Request::Namespaces { .. }
        | Request::ScanOrg { .. }
        | Request::MemberBatches { .. }
        | Request::DatabaseQuery { .. } => {}
        _ => return None,
    }
    Some(read)
}

/// Calls `read` until `time` has passed, and at least once.
pub(crate) async fn take<F: Future<Output = Bytes>>(
    time: Duration,
    read: impl Fn() -> F,
) -> Samples {
    let end = Instant::now() + time.min(INTERVAL * SAMPLES_MAX as u32);
    let mut earlier = Vec::new();
    loop {
        let (next, last) = (Instant::now() + INTERVAL, read().await);
        if next.max(Instant::now()) >= end {
            return Samples { earlier: earlier.into(), last };
        }
        earlier.extend(digest(&last));
        drop(last);
        sleep_until(next).await;
    }
}
