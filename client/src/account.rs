//! What each principal takes of a node's memory and time, on all ports together.
//!
//! A principal that has used up a part of its *account* waits. No other principal does.
//! `docs/access.md` has the numbers.

mod budget;
mod lease;
mod pace;
mod turns;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_shard::effort::Accountant;

pub use budget::{Budget, Share};
use lease::Lease;
pub use lease::WRITE_LEASE;
use pace::Pace;
use turns::Turns;

/// The number of accounts at which a node forgets those that are unused.
const ACCOUNTS_KEPT: usize = 4096;

/// The bytes of one principal's undecided frames: a quarter of the default for a group.
pub(crate) const PROPOSAL_BYTES_MAX: usize = 16 << 20;

/// The account of one principal.
#[derive(Debug)]
pub struct Account {
    /// The bytes of requests, from their arrival to their answer. This bounds all queues.
    pub requests: Budget,
    /// The bytes of small responses. A call reserves them before it runs.
    pub calls: Budget,
    /// The bytes of large responses, until they are sent.
    pub responses: Budget,
    /// The number of calls that last for as long as their client likes.
    pub streams: Budget,
    /// The bytes of their small messages, until these are sent.
    pub messages: Budget,
    /// The bytes of events that are queued for streams.
    pub events: Budget,
    pub(crate) proposals: Budget,
    /// Held by the one slow query that may run.
    pub(crate) slow_query: Arc<tokio::sync::Mutex<()>>,
    pub(crate) pace: Pace,
    pub(crate) lease: Lease,
    turns: Arc<Turns>,
}

impl Default for Account {
    fn default() -> Self {
        Self::new(&Arc::default())
    }
}

impl Account {
    fn new(waits: &Arc<AtomicU64>) -> Self {
        let budget = |size| Budget::new(size, Arc::clone(waits));
        Self {
            requests: budget(256 << 20),
            calls: budget(64 << 20),
            responses: budget(256 << 20),
            streams: budget(144 << 10),
            messages: budget(64 << 20),
            events: budget(256 << 20),
            proposals: budget(PROPOSAL_BYTES_MAX),
            slow_query: Arc::default(),
            pace: Pace::new(Arc::clone(waits)),
            lease: Lease::default(),
            turns: Arc::default(),
        }
    }

    /// Runs `work`, but lets other principals use the thread after each millisecond of this one.
    pub fn by_turns<F: Future + Unpin>(&self, mut work: F) -> impl Future<Output = F::Output> {
        std::future::poll_fn(move |context| self.turns.poll(&mut work, context))
    }
}

/// The accounts of a node.
#[derive(Debug, Default)]
pub struct Accounts {
    all: Mutex<BTreeMap<Box<str>, Arc<Account>>>,
    waits: Arc<AtomicU64>,
}

impl Accounts {
    /// Returns how often a call has waited for the account of its principal.
    pub fn waits(&self) -> u64 {
        self.waits.load(Relaxed)
    }

    pub(crate) fn of(&self, principal: &str) -> Arc<Account> {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.get(principal) {
            return Arc::clone(known);
        }
        if all.len().is_multiple_of(ACCOUNTS_KEPT) {
            all.retain(|_, it| Arc::strong_count(it) > 1 || it.pace.has_debt());
        }
        Arc::clone(all.entry(principal.into()).or_insert_with(|| Account::new(&self.waits).into()))
    }
}

impl Accountant for Accounts {
    fn charge(&self, principal: &str, work: Duration) {
        self.of(principal).pace.charge(work);
    }
}
