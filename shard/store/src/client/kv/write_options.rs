//! The options of puts and deletes.

use std::time::Duration;

use quorate_replicator::limits::DEFAULT_TIMEOUT;

use crate::kv::Condition;

/// Options for a put.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PutOptions<'a> {
    /// The time to live in milliseconds of log time, or `None` for no expiry.
    pub ttl_ms: Option<u64>,
    /// A precondition. If it fails, the call returns
    /// [`KvError::CompareFailed`](crate::kv::KvError::CompareFailed).
    pub condition: Option<Condition<'a>>,
    /// How long to wait for the decision. Defaults to ten seconds.
    pub within: Duration,
}

impl Default for PutOptions<'_> {
    fn default() -> Self {
        Self { ttl_ms: None, condition: None, within: DEFAULT_TIMEOUT }
    }
}

impl<'a> PutOptions<'a> {
    /// Sets the time to live.
    #[must_use]
    pub fn ttl_ms(mut self, ttl_ms: u64) -> Self {
        self.ttl_ms = Some(ttl_ms);
        self
    }

    /// Sets the condition.
    #[must_use]
    pub fn only_if(mut self, condition: Condition<'a>) -> Self {
        self.condition = Some(condition);
        self
    }

    /// Sets how long to wait.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}

/// Options for a delete.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeleteOptions<'a> {
    /// A precondition. If it fails, the call returns
    /// [`KvError::CompareFailed`](crate::kv::KvError::CompareFailed).
    pub condition: Option<Condition<'a>>,
    /// How long to wait for the decision. Defaults to ten seconds.
    pub within: Duration,
}

impl Default for DeleteOptions<'_> {
    fn default() -> Self {
        Self { condition: None, within: DEFAULT_TIMEOUT }
    }
}

impl<'a> DeleteOptions<'a> {
    /// Sets the condition.
    #[must_use]
    pub fn only_if(mut self, condition: Condition<'a>) -> Self {
        self.condition = Some(condition);
        self
    }

    /// Sets how long to wait.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}
