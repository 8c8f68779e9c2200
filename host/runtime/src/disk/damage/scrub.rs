//! Drives the scrubber of a running node, and passes on what it finds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_replicator::{
    Channel, DamageMetrics, GroupId, GroupStatus, Remedy, Transport, TransportExt as _, Voting,
};
use quorate_storage::{DataDir, Disk, Findings, Inventory, Scrubber};
use tokio::runtime::Handle;

use super::marker;
use super::policy::{Action, Facts, Finding, LogStart, Peers, decide};
use super::voters::{VotersFile, VotersNotStored};
use crate::disk::room::Survey;
use crate::threads::command::Command;
use crate::threads::shared::Shared;

/// How often the node stores its inventory, and looks for findings.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest pause after a step of a scrub.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// The pause after a step, as a multiple of the step's duration. A busy disk thus gets fewer reads.
const PAUSE_PER_WORK: u32 = 20;

/// How long the status still reports corruption after it is repaired.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Where a running node can get its state, besides its log.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) has_database: bool,
    /// Whether the driver can get a snapshot from its peers.
    pub(crate) gets_snapshots: bool,
    pub(crate) may_peers_lie: bool,
    /// The free space that a snapshot must leave.
    pub(crate) free_bytes_min: u64,
    /// Whether a snapshot was refused for lack of space.
    pub(crate) lacks_room: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(crate) struct Scrub {
    scrubber: Scrubber,
    root: Arc<dyn Disk>,
    shared: Arc<Shared>,
    transport: Option<Arc<dyn Transport>>,
    sources: Sources,
    voters: VotersFile,
    /// The scrub's thread also measures the disk, because it wakes each second anyway.
    survey: Survey,
    /// The pause between two scrubs.
    interval: Duration,
    record_at: Duration,
    step_at: Duration,
    forget_at: Duration,
    /// A failure in the previous scrub, and one in the running scrub.
    failures: [Option<String>; 2],
    /// The number of scrubs at which all files have been read since a checkpoint was found corrupt.
    scrubs_due: u64,
    /// The log's count of written bytes at the last two updates of the inventory.
    written: [u64; 2],
    metrics: DamageMetrics,
}

impl Scrub {
    /// Reports the findings of the start, and stores the inventory. Time counts from this call.
    pub(crate) fn new(
        scrubber: Scrubber,
        directory: &DataDir,
        shared: Arc<Shared>,
        transport: Option<Arc<dyn Transport>>,
        sources: Sources,
        survey: Survey,
        interval: Duration,
    ) -> Self {
        let interval = if interval.is_zero() { Duration::MAX } else { interval };
        let mut scrub = Self {
            scrubber,
            root: directory.root(),
            shared,
            transport,
            sources,
            survey,
            voters: VotersFile::new(Inventory::new(directory.root(), directory.store())),
            interval,
            record_at: Duration::ZERO,
            // The start has just read everything.
            step_at: interval,
            forget_at: Duration::ZERO,
            failures: [None, None],
            scrubs_due: 0,
            written: [0; 2],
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
                self.shared.checkpoint_query().scrub_ended();
            }
        }
        if self.record_at <= began {
            self.record(began);
            if let Some(sample) = self.survey.run() {
                self.shared.inbox.report_to_thread(Command::Measured(sample));
            }
        }
        self.record_at.min(self.step_at)
    }

    fn record(&mut self, now: Duration) {
        self.record_at = now + RECORD_INTERVAL;
        let failure = self.scrubber.record().err().map(|error| error.to_string());
        let failure = failure.or_else(|| self.store_voters().err().map(|error| error.to_string()));
        let is_recorded = failure.is_none();
        self.metrics.failure = failure.or_else(|| self.failures.iter().flatten().next().cloned());
        let mut found = self.scrubber.findings();
        if !found.checkpoints.is_empty() && !found.new.is_empty() {
            marker::write(&*self.root, &found.new);
            // The running scrub may have read the log already.
            self.scrubs_due = self.metrics.scrubs + 2;
        }
        if self.metrics.scrubs < self.scrubs_due {
            self.step_at = self.step_at.min(now);
        }
        self.shared.status_cache().damaged =
            found.checkpoints.iter().map(|it| it.number() as usize).collect();
        self.report(now, std::mem::take(&mut found.new));
        let lacks_state = self.shared.status_cache().lacks_state();
        let has_state = found.checkpoints.is_empty() && !lacks_state;
        self.metrics.is_unmended =
            self.metrics.last.is_some() && (found.log.is_some() || !has_state);
        self.exchange(now, &found.checkpoints);
        self.flush_if_idle();
        let action = self.plan_replacement(&found, is_recorded);
        self.metrics.needs_restart = action == Some(Action::ReplaceCheckpoint);
        self.metrics.remedy = match action {
            Some(Action::AdviseRestart) => Some(Remedy::Restart),
            Some(Action::AwaitRoom) => Some(Remedy::FreeSpace),
            Some(Action::AdviseReplacement) => Some(Remedy::Replace),
            Some(Action::AdviseExport) => Some(Remedy::Export),
            _ => self.is_blocked_by_set_aside().then_some(Remedy::RemoveSetAside),
        };
        if self.metrics.is_unmended {
            self.forget_at = now + REPORTED_FOR;
        }
        self.metrics.last.take_if(|_| self.forget_at <= now);
        self.shared.status_cache().metrics.damage.clone_from(&self.metrics);
        if let Some(unreadable) = found.log {
            self.shared.inbox.report_to_thread(Command::MaintainLog(unreadable));
        }
    }

    fn store_voters(&mut self) -> Result<(), VotersNotStored> {
        let first = self.sources.may_peers_lie.then(|| self.shared.status_cache().group(0));
        first.flatten().and_then(|it| it.voting).map_or(Ok(()), |it| self.voters.store(it.powers()))
    }

    fn is_blocked_by_set_aside(&self) -> bool {
        let is_full = self.shared.status_cache().is_full();
        (is_full || self.sources.lacks_room.load(Ordering::Relaxed))
            && self.scrubber.has_files_set_aside()
    }

    fn exchange(&mut self, now: Duration, damaged: &BTreeSet<GroupId>) {
        let Some(transport) = &self.transport else { return };
        let mut query = self.shared.checkpoint_query();
        if query.wants_scrub() {
            self.step_at = self.step_at.min(now);
        }
        if damaged.is_empty() {
            query.stop_asking();
        } else {
            query.ask(damaged).inspect(|it| drop(transport.broadcast(Channel::Requests, it)));
        }
        if self.failures[0].is_none() {
            let serves =
                |group: GroupId| self.shared.status_cache().serves(group.number() as usize);
            for (peer, answer) in query.answers(|it| !damaged.contains(&it) && serves(it)) {
                // The peer asks again.
                let _ = transport.send(peer, Channel::Requests, answer);
            }
        }
    }

    /// Flushes an idle log to persist the last commit index, which is otherwise stored with the
    /// next write. After a crash, the node needs that index to notice a leader that lacks committed
    /// entries.
    fn flush_if_idle(&mut self) {
        let ([older, last], written) =
            (self.written, self.shared.status_cache().metrics.log_written_bytes);
        self.written = [last, written];
        if older != last && last == written && self.transport.is_some() {
            self.shared.inbox.report_to_thread(Command::MaintainLog(BTreeMap::new()));
        }
    }

    fn report(&mut self, now: Duration, findings: Vec<String>) {
        for finding in findings {
            tracing::warn!("found corruption in the data directory: {finding}");
            self.metrics.found += 1;
            (self.metrics.last, self.forget_at) = (Some(finding), now + REPORTED_FOR);
        }
    }

    /// Decides on the corrupt checkpoints, if there are any. If the next start must rebuild one
    /// from the log, this also keeps the log from being trimmed.
    ///
    /// That start needs the inventory, so it must be up to date: `is_recorded`.
    fn plan_replacement(&mut self, found: &Findings, is_recorded: bool) -> Option<Action> {
        let Sources { has_database, free_bytes_min, .. } = self.sources;
        let has_room =
            || is_recorded && self.scrubber.room_after_replacement() >= Some(free_bytes_min);
        let lacks_room = !found.checkpoints.is_empty() && !has_room();
        let (is_log_damaged, mut action) = (found.log.is_some(), None);
        let mut needs_log = BTreeSet::new();
        let awaits_scrub = self.metrics.scrubs < self.scrubs_due || self.failures[0].is_some();
        for group in &found.checkpoints {
            let status = self.shared.status_cache().group(group.number() as usize)?;
            let log = if status.log_first <= 1 {
                LogStart::FirstEntry
            } else {
                LogStart::KnownCheckpoint
            };
            let peers = self.peers(status);
            let facts = Facts {
                is_running: true,
                has_database,
                awaits_scrub,
                awaits_peers: self.shared.checkpoint_query().is_early(),
                is_log_damaged,
                lacks_room,
                peers,
            };
            let finding = if found.intact.contains(group) {
                Finding::Access
            } else {
                Finding::Checkpoint(log)
            };
            action = action.max(Some(decide(finding, facts)));
            if log == LogStart::FirstEntry && !has_database && peers < Peers::HaveQuorum {
                needs_log.insert(group.number() as usize);
            }
        }
        let rebuilds = matches!(
            action,
            Some(Action::ReplaceCheckpoint | Action::AwaitScrub | Action::AwaitRoom)
        );
        self.shared.status_cache().needs_log = if rebuilds { needs_log } else { BTreeSet::new() };
        action
    }

    fn peers(&self, GroupStatus { group, voting, members, .. }: GroupStatus) -> Peers {
        let is_alone = self.transport.as_ref().is_none_or(|it| members == [it.local_id()]);
        if is_alone || !self.sources.gets_snapshots {
            return Peers::NoSource;
        }
        let voting = voting.unwrap_or_else(|| Voting::majority(&members));
        let query = self.shared.checkpoint_query();
        Peers::weigh(&voting, self.sources.may_peers_lie, |peer| query.is_confirmed_by(peer, group))
    }
}

/// Runs a [`Scrub`].
#[derive(Debug)]
pub(crate) enum Scrubbing {
    /// The thread ends when the sender is dropped.
    Thread(mpsc::Sender<()>, JoinHandle<Scrub>),
    /// The rounds of a node in lockstep drive the scrub. The duration is the time at which it
    /// began.
    Stepped(Box<Scrub>, Duration),
}

impl Scrubbing {
    pub(crate) fn start(runtime: Handle, mut scrub: Scrub, now: Duration) -> io::Result<Self> {
        if scrub.shared.inbox.is_lockstep() {
            return Ok(Self::Stepped(Box::new(scrub), now));
        }
        let ((running, ended), began) = (mpsc::channel(), Instant::now());
        let thread = std::thread::Builder::new().name("quorate-scrub".into()).spawn(move || {
            // The scrub sends messages, for which a transport may need its runtime.
            let _context = runtime.enter();
            loop {
                let pause = scrub.run(|| began.elapsed()).saturating_sub(began.elapsed());
                if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return scrub;
                }
            }
        })?;
        Ok(Self::Thread(running, thread))
    }

    /// In lockstep, does the scrub's due work. This needs no timer, because liveness packets cause
    /// enough rounds.
    pub(crate) fn step(&mut self, now: Duration) {
        if let Self::Stepped(scrub, began) = self {
            let now = now - *began;
            // An idle node has few rounds, so each takes the steps of up to a second.
            let mut at = now.saturating_sub(RECORD_INTERVAL);
            while at <= now {
                at = scrub.run(|| at);
            }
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
