//! A clock that a test can pause.

use std::time::Duration;

use quorate_replicator::Clock;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The time of a tokio runtime, for nodes that are opened in that runtime.
#[derive(Clone, Debug)]
pub struct TokioClock {
    runtime: Handle,
    start: Instant,
}

impl TokioClock {
    /// Creates a clock that follows the current runtime, starting at zero.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime, or if its timers are disabled.
    pub fn new() -> Self {
        // Creating a timer fails now if timers are disabled, not later in a task of the node.
        let start = tokio::time::sleep(Duration::ZERO).deadline();
        Self { runtime: Handle::current(), start }
    }
}

impl Default for TokioClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Duration {
        // Outside of the runtime, as on the engine thread, tokio would read the machine's clock.
        let _context = self.runtime.enter();
        self.start.elapsed()
    }

    fn follows_runtime(&self) -> bool {
        true
    }
}
