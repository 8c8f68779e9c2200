//! Drives the scrubber of a running node, and passes on what it finds.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_replicator::DamageMetrics;
use quorate_storage::{Disk, Group, Scrubber};

use super::marker;
use crate::command::Command;
use crate::shared::Shared;

/// How often the node stores its inventory, and looks for findings.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after each step of a scrub, which thus reads at most 25 MiB a second.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// The pause also lasts this many times as long as the step, so that a busy disk gets fewer reads.
const PAUSE_PER_WORK: u32 = 20;

/// How long mended damage stays a problem.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Where a group gets its state if its checkpoint is damaged, and its log is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateSource {
    Nowhere,
    Peers,
    Database,
}

#[derive(Debug)]
pub(crate) struct Scrub {
    scrubber: Scrubber,
    root: Arc<dyn Disk>,
    shared: Arc<Shared>,
    source: StateSource,
    /// The pause between two scrubs.
    interval: Duration,
    record_at: Duration,
    step_at: Duration,
    forget_at: Duration,
    /// A failure in the previous scrub, and one in the running scrub.
    failures: [Option<String>; 2],
    holds_log: bool,
    metrics: DamageMetrics,
}

impl Scrub {
    /// Reports the findings of the start, and stores the inventory. Time counts from this call.
    pub(crate) fn new(
        scrubber: Scrubber,
        root: Arc<dyn Disk>,
        shared: Arc<Shared>,
        source: StateSource,
        interval: Duration,
    ) -> Self {
        let interval = if interval.is_zero() { Duration::MAX } else { interval };
        let mut scrub = Self {
            scrubber,
            root,
            shared,
            source,
            interval,
            record_at: Duration::ZERO,
            // The start has just read everything.
            step_at: interval,
            forget_at: Duration::ZERO,
            failures: [None, None],
            holds_log: false,
            metrics: DamageMetrics::default(),
        };
        if let Some(findings) = marker::read(&*scrub.root) {
            scrub.report(Duration::ZERO, findings);
            marker::remove(&*scrub.root);
        }
        scrub.record(Duration::ZERO);
        scrub
    }

    /// Does the work that is due, and returns when more is.
    fn run(&mut self, now: impl Fn() -> Duration) -> Duration {
        let began = now();
        if self.step_at <= began {
            let has_ended = self.scrubber.step().unwrap_or_else(|error| {
                self.failures[1] = Some(error.to_string());
                false
            });
            let pause = match has_ended {
                true => self.interval,
                false => (PAUSE_PER_WORK * (now() - began)).clamp(STEP_PAUSE, RECORD_INTERVAL),
            };
            self.step_at = now().saturating_add(pause);
            if has_ended {
                self.failures[0] = self.failures[1].take();
                self.metrics.scrubs += 1;
            }
        }
        if self.record_at <= began {
            self.record(began);
        }
        self.record_at.min(self.step_at)
    }

    fn record(&mut self, now: Duration) {
        self.record_at = now + RECORD_INTERVAL;
        let failure = self.scrubber.record().err().map(|error| error.to_string());
        self.metrics.failure = failure.or_else(|| self.failures.iter().flatten().next().cloned());
        let found = self.scrubber.findings();
        if !found.checkpoints.is_empty() && !found.new.is_empty() {
            marker::write(&*self.root, &found.new);
        }
        self.report(now, found.new);
        self.metrics.is_unmended = found.log.is_some() || !found.checkpoints.is_empty();
        // Until the log is mended, only the running node knows that it has lost nothing.
        self.metrics.needs_restart =
            self.plan_replacement(&found.checkpoints) && found.log.is_none();
        if self.metrics.is_unmended {
            self.forget_at = now + REPORTED_FOR;
        }
        self.metrics.last.take_if(|_| self.forget_at <= now);
        self.shared.status_cache().metrics.damage.clone_from(&self.metrics);
        if let Some(unreadable) = found.log {
            self.shared.inbox.report_to_thread(Command::LogDamaged(unreadable));
        }
    }

    fn report(&mut self, now: Duration, findings: Vec<String>) {
        for finding in findings {
            tracing::warn!("found damage in the data directory: {finding}");
            self.metrics.found += 1;
            (self.metrics.last, self.forget_at) = (Some(finding), now + REPORTED_FOR);
        }
    }

    /// Returns whether a restart would replace these checkpoints, and keeps a log that it needs.
    fn plan_replacement(&mut self, damaged: &BTreeSet<Group>) -> bool {
        let statuses =
            damaged.iter().filter_map(|it| self.shared.status_cache().group(it.number() as usize));
        // A smaller group needs this node for its quorum.
        let alone = Vec::from_iter(statuses.filter(|it| match self.source {
            StateSource::Nowhere => true,
            StateSource::Peers => it.members.len() < 3,
            StateSource::Database => false,
        }));
        let has_log = alone.iter().all(|it| it.log_first <= 1);
        let holds_log = has_log && !alone.is_empty();
        match (std::mem::replace(&mut self.holds_log, holds_log), holds_log) {
            (false, true) => _ = self.shared.log_holds.fetch_add(1, Ordering::SeqCst),
            (true, false) => _ = self.shared.log_holds.fetch_sub(1, Ordering::SeqCst),
            _ => {}
        }
        has_log && !damaged.is_empty()
    }
}

/// Runs a [`Scrub`].
#[derive(Debug)]
pub(crate) enum Scrubbing {
    /// The thread ends when the sender is dropped.
    Thread(mpsc::Sender<()>, JoinHandle<Scrub>),
    /// In the rounds of a node in lockstep, which began at this time.
    Stepped(Box<Scrub>, Duration),
}

impl Scrubbing {
    pub(crate) fn start(mut scrub: Scrub, now: Duration) -> io::Result<Self> {
        if scrub.shared.inbox.is_lockstep() {
            return Ok(Self::Stepped(Box::new(scrub), now));
        }
        let ((running, ended), began) = (mpsc::channel(), Instant::now());
        let thread = std::thread::Builder::new().name("quorate-scrub".into()).spawn(move || {
            loop {
                let pause = scrub.run(|| began.elapsed()).saturating_sub(began.elapsed());
                if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return scrub;
                }
            }
        })?;
        Ok(Self::Thread(running, thread))
    }

    /// It needs no timer, because the liveness packets of such a node cause enough rounds.
    pub(crate) fn step(&mut self, now: Duration) {
        if let Self::Stepped(scrub, began) = self {
            scrub.run(|| now - *began);
        }
    }

    /// Stores the inventory of the closed log. Returns `false` if the thread has panicked.
    pub(crate) fn finish(self) -> bool {
        let scrub = match self {
            Self::Stepped(scrub, _) => Ok(*scrub),
            Self::Thread(running, thread) => {
                drop(running);
                thread.join()
            }
        };
        scrub.map(|mut scrub| scrub.record(scrub.record_at)).is_ok()
    }
}
