//! Signals the command of `lock run` together with the processes that it starts.

use std::time::Duration;

use rustix::process::{
    Pid, Signal, kill_process, kill_process_group, test_kill_process, test_kill_process_group,
};
use tokio::time::{Instant, sleep};

/// How often to check for remaining processes: the system reports only the exit of children.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A process, or the process group that it leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Processes {
    pub(crate) id: Pid,
    pub(crate) is_group: bool,
}

impl Processes {
    pub(crate) fn signal(self, signal: Signal) {
        let kill = if self.is_group { kill_process_group } else { kill_process };
        // An error means that no process is left that we may signal.
        let _ = kill(self.id, signal);
    }

    /// Waits until all have exited, and kills those that remain at `deadline`.
    pub(crate) async fn kill_at(self, deadline: Instant) {
        let probe = if self.is_group { test_kill_process_group } else { test_kill_process };
        while probe(self.id).is_ok() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return self.signal(Signal::KILL);
            }
            sleep(POLL_INTERVAL.min(left)).await;
        }
    }
}
