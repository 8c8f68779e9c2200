//! The query for what a node knows about a namespace's group beyond its state: the present log
//! time, and the protocol version. Unlike an operation, it needs only the right to read.

use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::{Backend, LogTime};

use crate::envelope;

/// The body is nil, and the answer is `(log time, protocol version)`.
pub const KIND: u16 = 114;

/// The log time of a group's last batch, and when this node applied it. No reply to an operation
/// depends on it.
#[derive(Debug)]
pub(crate) struct LastBatch(Mutex<(LogTime, Instant)>);

impl LastBatch {
    pub(crate) fn new() -> Self {
        Self(Mutex::new((LogTime::ZERO, Instant::now())))
    }

    pub(crate) fn set(&self, log_time: LogTime) {
        *self.0.lock() = (log_time, Instant::now());
    }

    /// Estimates the present log time. Until the first batch after a restore, only the host knows
    /// the time of the last one, which is `reported`.
    pub(crate) fn now(&self, reported: LogTime) -> LogTime {
        let (log_time, at) = *self.0.lock();
        let elapsed_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        log_time.max(reported).plus_ms(elapsed_ms)
    }
}

pub(crate) fn is_query(query: &[u8]) -> bool {
    query.starts_with(&envelope::header(KIND))
}

pub(crate) fn answer(log_time: LogTime, backend: &dyn Backend) -> Bytes {
    let mut answer = Vec::new();
    envelope::begin_answer(&mut answer);
    envelope::write_body(&mut answer, &(log_time, protocol(backend)));
    answer.into()
}

/// As in `Outcomes::protocol`, the version is `u8::MAX` if no host reports one.
pub(crate) fn protocol(backend: &dyn Backend) -> u8 {
    backend.newest_protocol().unwrap_or(u8::MAX)
}
