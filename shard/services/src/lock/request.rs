//! Sends one operation, retrying through outages.

use std::time::Duration;

use quorate_replicator::{Attempt, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::KvError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::lock::LockError;
use crate::lock::retry::{REQUEST_TIMEOUT, RETRY_DELAY, is_retryable};

/// The default timeout of a call that retries. It is longer than an election.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Request<'a, B> {
    kv: &'a Kv,
    shard: &'a ShardKey,
    kind: u16,
    body: B,
    /// The attempt with an unknown outcome. It is resumed, because a new attempt could find the
    /// lock already released and report it as not held. If its session has ended, a new one is
    /// needed.
    attempt: Option<Attempt>,
    resumes: bool,
    /// When the latest attempt began.
    pub(crate) sent_at: Instant,
    /// Whether any attempt may have taken effect, even if its session has ended.
    may_commit: bool,
}

impl<'a, B: Serialize + Sync> Request<'a, B> {
    pub(crate) fn new(kv: &'a Kv, shard: &'a ShardKey, kind: u16, body: B) -> Self {
        let sent_at = Instant::now();
        Self { kv, shard, kind, body, attempt: None, resumes: true, sent_at, may_commit: false }
    }

    /// Begins a new attempt for each retry, so that a time to live counts from the last one.
    pub(crate) fn without_resuming(mut self) -> Self {
        self.resumes = false;
        self
    }

    /// Returns the answer. Tries at least once, and retries transient errors until `deadline`.
    pub(crate) async fn run<T: DeserializeOwned>(
        &mut self,
        deadline: Instant,
    ) -> Result<T, LockError> {
        let mut within = REQUEST_TIMEOUT;
        loop {
            let began = Instant::now();
            let error = match self.send(within).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let is_final = !is_retryable(&error) || Instant::now() >= deadline;
            self.attempt = error.unresolved().filter(|_| self.resumes);
            self.may_commit |= error.may_commit();
            if is_final {
                return Err(LockError::of_last_request(error, self.may_commit));
            }
            // The cluster may be slow, and an attempt that begins anew cannot use a late answer.
            if !self.resumes {
                within = (2 * began.elapsed()).min(deadline - Instant::now()).max(REQUEST_TIMEOUT);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send<T: DeserializeOwned>(&mut self, within: Duration) -> Result<T, KvError> {
        let answered = match self.attempt.take() {
            Some(attempt) => self.kv.resume_call(attempt, within).await,
            None => {
                self.sent_at = Instant::now();
                self.kv.call(self.shard, self.kind, &self.body, within).await
            }
        };
        Ok(answered?.answer)
    }
}
