//! Explores thread interleavings in the crate's concurrent modules.
//!
//! The modules are compiled again with the locks of shuttle, whose scheduler picks the next thread
//! at each lock. Their unit tests run under every schedule too, and tests that span modules live
//! here. A missing wake-up or check causes a deadlock or a wrong answer under some schedule.

#[allow(dead_code, reason = "an inbox in lockstep has no threads to interleave")]
#[path = "../../src/threads/inbox.rs"]
mod inbox;
#[path = "../../src/calls/listeners.rs"]
mod listeners;
#[path = "../../src/threads/placement.rs"]
mod placement;
#[path = "../../src/calls/subscriber.rs"]
mod subscriber;
#[path = "../../src/calls/subscription_control.rs"]
mod subscription_control;

mod answers;
mod handover;
mod rounds;
mod runners;

/// The paths under which the modules above import each other.
mod calls {
    pub(crate) use crate::{routing, subscription_control};
}
mod threads {
    pub(crate) use crate::{command, inbox, placement, sync, waiters};
}

/// Replaces `src/threads/sync.rs`.
mod sync {
    pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard, PoisonError};
    pub(crate) use shuttle::thread;

    /// The number of schedules per test: half random, half with a few targeted preemptions (PCT).
    const SCHEDULES: usize = 600;

    /// Runs a single-threaded test, which has only one schedule.
    pub(crate) fn once(test: impl Fn() + Send + Sync + 'static) {
        shuttle::check_random(test, 1);
    }

    /// Runs a test under many deterministic schedules.
    pub(crate) fn explore(test: impl Fn() + Send + Sync + 'static) {
        let schedules = quorate_conformance::budget(SCHEDULES / 6, SCHEDULES, SCHEDULES * 100);
        let test = std::sync::Arc::new(test);
        let again = std::sync::Arc::clone(&test);
        let config = shuttle::Config::new();
        let random = shuttle::scheduler::RandomScheduler::new_from_seed(1, schedules / 2);
        shuttle::Runner::new(random, config.clone()).run(move || test());
        let few = shuttle::scheduler::PctScheduler::new_from_seed(1, 3, schedules / 2);
        shuttle::Runner::new(few, config).run(move || again());
    }
}

/// Replaces `src/threads/command.rs` with the commands that the models use.
mod command {
    use quorate_host_core::SubscriptionId;
    use tokio::sync::oneshot;

    #[derive(Debug)]
    pub(crate) enum Command {
        Group(usize, ForGroup),
        Close,
    }

    #[derive(Debug)]
    pub(crate) enum ForGroup {
        Propose(u64, oneshot::Sender<Result<u64, super::answers::Lost>>),
        Handled(SubscriptionId),
        Unsubscribe(SubscriptionId),
    }
}

/// Replaces `src/calls/routing.rs` with the end condition of a subscription, which the models never
/// set.
mod routing {
    #[derive(Debug)]
    pub(crate) enum Departure {}

    impl Departure {
        pub(crate) fn find(&self, _: &[quorate_replicator::Accepted]) -> Option<(u64, String)> {
            match *self {}
        }
    }
}

/// Replaces `src/threads/waiters.rs` with the events for a subscription's task.
mod waiters {
    use quorate_host_core::{Chunk, SubscriptionEndReason};

    #[derive(Debug)]
    pub(crate) enum SubscriptionEvent {
        Chunk(Chunk, Option<Vec<bytes::Bytes>>),
        Over(SubscriptionEndReason),
    }
}
