//! Runs the jobs of a node in [lockstep](crate::threads::lockstep), at times that its seed decides.
//!
//! A job waits, does all its work in one instant, and waits again before the core learns the
//! result. Messages, timers and crashes can thus come on either side of the work.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_host_core::{FinishedJob, MachineJob, Stamp};

/// Each of the two waits is one of these. Few are long, so that the node keeps up with its load.
const WAITS_MS: [u64; 8] = [0, 0, 0, 0, 1, 1, 4, 20];

/// How often a job looks whether the reads of the application have ended.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct SteppedJobs {
    random: u64,
    /// The jobs, by the end of their wait and their group.
    waiting: BTreeMap<(Duration, usize), Stage>,
}

#[derive(Debug)]
enum Stage {
    Queued(Box<MachineJob>),
    Finished(Box<FinishedJob>),
}

impl SteppedJobs {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: seed, waiting: BTreeMap::new() }
    }

    pub(crate) fn submit(&mut self, now: Duration, group: usize, job: MachineJob) {
        self.wait(now, group, Stage::Queued(Box::new(job)));
    }

    pub(crate) fn wake_at(&self) -> Option<Duration> {
        self.waiting.keys().next().map(|(at, _)| *at)
    }

    /// Runs the jobs that are due, up to the first result that is due.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        stamp: Stamp,
        is_being_read: impl Fn(usize) -> bool,
    ) -> Option<(usize, Box<FinishedJob>)> {
        loop {
            let due = self.waiting.first_entry().filter(|first| first.key().0 <= now)?;
            match due.remove_entry() {
                ((_, group), Stage::Finished(job)) => return Some((group, job)),
                // The job would block the thread that the read needs in order to end.
                ((_, group), queued) if is_being_read(group) => {
                    self.waiting.insert((now + READ_POLL_INTERVAL, group), queued);
                }
                ((_, group), Stage::Queued(job)) => {
                    let finished = job.run(stamp, &mut || self.draw(4) > 0);
                    self.wait(now, group, Stage::Finished(Box::new(finished)));
                }
            }
        }
    }

    /// A linear congruential generator, so that the minimal build needs no crate for random
    /// numbers.
    const fn draw(&mut self, below: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 40) as usize % below
    }

    fn wait(&mut self, now: Duration, group: usize, stage: Stage) {
        let wait = Duration::from_millis(WAITS_MS[self.draw(WAITS_MS.len())]);
        self.waiting.insert((now + wait, group), stage);
    }
}
