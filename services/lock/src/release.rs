//! Releases a lock by its token, retrying through outages.

use std::time::Duration;

use quorate_replicator::{Attempt, ProposeError, SessionError, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::KvError;
use tokio::time::{Instant, sleep};

use crate::retry::{REQUEST_TIMEOUT, RETRY_DELAY, is_retryable};
use crate::{LockError, protocol};

/// The default timeout of a release. It is longer than an election.
pub(crate) const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Release<'a> {
    kv: &'a Kv,
    shard: &'a ShardKey,
    name: &'a str,
    token: u64,
    /// The attempt with an unknown outcome. It is resumed, because a new attempt could find the
    /// lock already released and report it as not held. If its session has ended, a new one is
    /// needed.
    attempt: Option<Attempt>,
    /// Whether any attempt may have released the lock, even if its session has ended.
    may_commit: bool,
}

impl<'a> Release<'a> {
    pub(crate) fn new(kv: &'a Kv, shard: &'a ShardKey, name: &'a str, token: u64) -> Self {
        Self { kv, shard, name, token, attempt: None, may_commit: false }
    }

    /// Returns whether the token held the lock. Tries at least once, and retries transient errors
    /// until `deadline`.
    pub(crate) async fn run(&mut self, deadline: Instant) -> Result<bool, LockError> {
        loop {
            let answered = match self.attempt.take() {
                Some(attempt) => self.kv.resume_call(attempt, REQUEST_TIMEOUT).await,
                None => {
                    let body = (self.name, self.token);
                    self.kv.call(self.shard, protocol::RELEASE, &body, REQUEST_TIMEOUT).await
                }
            };
            let error = match answered {
                Ok(answered) => return Ok(answered.answer),
                Err(error) => error,
            };
            let is_final = !is_retryable(&error) || Instant::now() >= deadline;
            if let KvError::Session(SessionError::Unknown { attempt, error }) = &error
                && *error != Some(ProposeError::SessionEnded)
            {
                self.attempt = Some(Attempt::clone(attempt));
            }
            self.may_commit |= error.may_commit();
            if is_final {
                return Err(LockError::of_last_request(error, self.may_commit));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
