//! The options for acquiring a lock.

use std::time::Duration;

/// Options for acquiring a lock.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LockOptions {
    /// The time to live (TTL): how long the lock stays held after the holder's last request.
    /// Defaults to ten seconds. A waiter keeps its queue position for the same time.
    ///
    /// A short TTL frees the lock soon after a holder crashes. A long TTL lets the holder survive
    /// an outage.
    ///
    /// With Byzantine validators, log time can run ahead by three times `log_time_drift_max` (1.5 s
    /// in total, unless the genesis changes it). A fifth of the TTL must exceed that.
    pub ttl: Duration,
    /// How long to wait for a held lock. Defaults to one minute. Each request may add two seconds.
    pub wait: Duration,
    /// Waiters with a higher priority get the lock first. Defaults to 0.
    pub priority: i32,
    /// Text that other clients see when they inspect the lock.
    pub metadata: String,
    /// The holder's name. By default, each acquire has a new random one.
    ///
    /// An acquire under the name of the present holder resumes its lock at once, with the same
    /// token and metadata. Under the name of a waiter, it resumes its queue position. A client that
    /// restarts within the TTL thus loses nothing. Two running clients must never use the same
    /// name, because they would share the lock.
    ///
    /// An acquire with a name that fails or is cancelled before it has joined the queue releases
    /// nothing. The lock may then be held under that name until it is resumed or expires.
    ///
    /// A new acquire *supersedes* earlier guards that have this name and come from the same
    /// [`Locks`](crate::lock::Locks) or its clones. While the new acquire waits or has its guard,
    /// the earlier guards do not release the lock. Before you use the name with another `Locks`,
    /// wait until the first `Locks` has [settled](crate::lock::Locks::settled).
    ///
    /// From protocol version 5 on, a release that a stalled node delivers late cannot end a resumed
    /// lock. For that, releasing takes two writes instead of one.
    pub holder: Option<String>,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(10),
            wait: Duration::from_secs(60),
            priority: 0,
            metadata: String::new(),
            holder: None,
        }
    }
}

impl LockOptions {
    /// Sets the time to live.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets the priority.
    #[must_use]
    pub fn priority(mut self, priority: i32) -> Self {
        self.priority = priority;
        self
    }

    /// Sets the metadata.
    #[must_use]
    pub fn metadata(mut self, metadata: impl Into<String>) -> Self {
        self.metadata = metadata.into();
        self
    }

    /// Sets the holder's name.
    #[must_use]
    pub fn holder(mut self, holder: impl Into<String>) -> Self {
        self.holder = Some(holder.into());
        self
    }
}
