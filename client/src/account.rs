//! Limits how much of a node's memory and time each principal uses, across all ports.
//!
//! Each principal has an *account* of several budgets. If it exhausts one, its calls wait, but
//! those of other principals do not. Its stalled clients are disconnected to free capacity for its
//! other clients. `docs/access.md` lists the limits.

mod budget;
mod lease;
mod pace;
mod stalls;
mod tally;
mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_shard::effort::Accountant;

pub use budget::{Budget, Share};
use lease::Lease;
pub use lease::WRITE_LEASE;
use pace::{Pace, Rivalry};
pub use stalls::{Holder, Transfer, Transfers};
use tally::Tally;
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
    /// The number of open streams: calls that last until the client ends them.
    pub streams: Budget,
    /// The bytes of small messages on streams, until they are sent.
    pub messages: Budget,
    /// The bytes of events that are queued for streams.
    pub events: Budget,
    /// The transfers that wait for a client while their requests hold a share of `requests`.
    pub of_requests: Transfers,
    /// The transfers of responses and messages.
    pub of_responses: Transfers,
    pub(crate) proposals: Budget,
    /// Held by the one slow query that may run.
    pub(crate) slow_query: Budget,
    pub(crate) pace: Pace,
    pub(crate) lease: Lease,
    turns: Arc<Turns>,
}

impl Default for Account {
    fn default() -> Self {
        Self::new("this gateway", &Accounts::default())
    }
}

impl Account {
    fn new(owner: &str, Accounts { tally, rivalry, .. }: &Accounts) -> Self {
        let (of_requests, of_responses) = Default::default();
        let input = |size| Budget::new(size, &of_requests, owner, tally);
        let output = |size| Budget::new(size, &of_responses, owner, tally);
        Self {
            requests: input(256 << 20),
            calls: output(64 << 20),
            responses: output(256 << 20),
            streams: output(144 << 10),
            messages: output(64 << 20),
            events: output(256 << 20),
            proposals: input(PROPOSAL_BYTES_MAX),
            slow_query: input(1),
            pace: Pace::new(input(1), rivalry, tally),
            of_requests,
            of_responses,
            lease: Lease::default(),
            turns: Arc::default(),
        }
    }

    /// Runs `work`, but yields the thread to other principals whenever this principal has used it
    /// for a millisecond.
    pub fn by_turns<F: Future + Unpin>(&self, mut work: F) -> impl Future<Output = F::Output> {
        std::future::poll_fn(move |context| self.turns.poll(&mut work, context))
    }
}

/// The accounts of a node.
#[derive(Debug, Default)]
pub struct Accounts {
    all: Mutex<BTreeMap<Box<str>, Arc<Account>>>,
    pub(crate) tally: Arc<Tally>,
    rivalry: Arc<Rivalry>,
}

impl Accounts {
    /// Returns how often a call has waited for the account of its principal.
    pub fn waits(&self) -> u64 {
        self.tally.waits.load(Relaxed)
    }

    /// Returns how many stalled clients were disconnected.
    pub fn evictions(&self) -> u64 {
        self.tally.evictions.load(Relaxed)
    }

    /// Describes an eviction of the last minute.
    pub fn recent_eviction(&self) -> Option<String> {
        self.tally.recent_report()
    }

    pub(crate) fn of(&self, principal: &str) -> Arc<Account> {
        let mut all = self.all.lock();
        if let Some(known) = all.get(principal) {
            return Arc::clone(known);
        }
        if all.len().is_multiple_of(ACCOUNTS_KEPT) {
            all.retain(|_, it| Arc::strong_count(it) > 1 || it.pace.has_debt());
        }
        Arc::clone(
            all.entry(principal.into()).or_insert_with(|| Account::new(principal, self).into()),
        )
    }
}

impl Accountant for Accounts {
    fn charge(&self, principal: &str, work: Duration) {
        self.of(principal).pace.charge(work);
    }

    fn note_write(&self, principal: &str) {
        self.rivalry.note_use(principal);
    }
}
