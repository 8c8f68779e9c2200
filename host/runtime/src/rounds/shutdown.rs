//! Shuts a node down after its last round, the last pass of its event loop.

use quorate_host_core::catch_panic;

use super::Rounds;
use crate::threads::shutdown_error::ShutdownError;
use crate::threads::workers::Worker;

impl Rounds {
    /// Shuts the node down in order and publishes the outcome, including any earlier fault.
    pub(super) fn shut_down(mut self) {
        self.close_deadline.start();
        // Close the network first, so that no packet arrives and no transfer still uses the files.
        match self.network.take() {
            Some(network) if self.shared.inbox.is_lockstep() => {
                network.close(ReleaseOnDrop(Some(self)));
            }
            Some(network) => {
                let (closing, closed) = std::sync::mpsc::channel::<()>();
                network.close(closing);
                let _ = closed.recv();
                self.release();
            }
            None => self.release(),
        }
    }

    /// Drops the groups, joins the worker threads and closes the files. Then publishes the outcome
    /// to the callers that wait for the shutdown.
    fn release(self) {
        let Self { groups, shared, files, checkpoints, fetches, appliers, watchdog, ended, .. } =
            self;
        let fault = groups.iter().find_map(|slot| slot.core.faulted());
        let ended = ended.expect("the last round records why the node ends");
        // The outcome is the first failure: of the event loop, of a group, of closing the files, or
        // a panic.
        let mut outcome = ended.and_then(|()| {
            fault.map_or(Ok(()), |cause| {
                Err(ShutdownError::GroupFaulted { cause: cause.to_owned() })
            })
        });
        // Shutdown must finish even if a state machine panics in `drop`.
        // `joined` stays true as long as nothing has panicked.
        let mut joined = catch_panic(|| drop(groups)).is_ok();
        // Answer the queued commands. This can panic too: the report of a finished job owns the
        // state machine that ran the job, and drops it here.
        for command in shared.inbox.close() {
            joined &= catch_panic(|| command.reply_closed()).is_ok();
        }
        joined &= appliers.join();
        joined &= self.results.is_none_or(|results| results.worker.join());
        joined &= watchdog.join();
        joined &= fetches.join();
        joined &= checkpoints.is_none_or(Worker::join);
        let closed = files.close();
        outcome = outcome.and(closed);
        if !joined {
            outcome = outcome.and(Err(ShutdownError::ThreadPanicked));
        }
        shared.listeners.end();
        shared.closed.send_replace(Some(outcome));
    }
}

/// Finishes the shutdown of a node in lockstep, which has no thread that could wait for it.
struct ReleaseOnDrop(Option<Rounds>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Rounds::release);
    }
}
