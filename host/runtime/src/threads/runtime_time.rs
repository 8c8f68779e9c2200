//! Ties the threads of a node to the time of a tokio runtime, which a test may have paused.
//!
//! A paused runtime jumps to its next timer whenever all tasks are idle, and knows nothing of the
//! node's threads. So the engine thread registers its next deadline as a tokio timer, and a
//! blocking task runs while the node has work: tokio does not advance time during such a task.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_host_core::Effects;
use quorate_replicator::{Clock, Durability, Env};
use quorate_storage::Seq;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::{Activity, Inbox};
use crate::threads::waiters::Waiters;

/// How long, in real time, a busy node may keep a test's paused clock from advancing. With this
/// limit, work that never ends or that waits for a timer makes the test time out instead of hang.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// The engine thread's link to the runtime's time.
#[derive(Debug)]
pub(crate) struct RuntimeTime {
    hold: Arc<Hold>,
    deadline: watch::Sender<Option<Duration>>,
    groups: Vec<PendingIo>,
    /// False for a log in memory, which the engine thread writes itself.
    awaits_flushes: bool,
}

impl RuntimeTime {
    /// Starts the timer task, and stops the clock until the engine thread is idle.
    pub(crate) fn start(
        runtime: &Handle,
        env: &Env,
        inbox: &Arc<Inbox<Command>>,
        groups: usize,
    ) -> Self {
        let hold = Arc::new(Hold { runtime: runtime.clone(), state: Mutex::default() });
        // In lockstep the runtime sees all the work.
        if !inbox.is_lockstep() {
            hold.busy();
            inbox.observe(Arc::downgrade(&hold) as _);
        }
        let (deadline, deadlines) = watch::channel(None);
        runtime.spawn(tick(deadlines, Arc::clone(&env.clock), Arc::clone(inbox)));
        Self {
            hold,
            deadline,
            groups: vec![PendingIo::default(); groups],
            awaits_flushes: env.durability == Durability::Disk,
        }
    }

    /// Records the work that `effects` is about to give to other threads.
    pub(crate) fn started(&mut self, group: usize, effects: &Effects<Waiters>) {
        let pending = &mut self.groups[group];
        if self.awaits_flushes
            && let Some(write) = effects.writes.iter().rfind(|write| write.flush)
        {
            pending.flush = Some(write.seq);
        }
        pending.fetches += effects.fetches.len();
        pending.checkpoint |= effects.checkpoint.is_some();
        pending.seal |= effects.seal.is_some();
        pending.install |= effects.install.is_some();
    }

    pub(crate) fn job_started(&mut self, group: usize) {
        self.groups[group].job = true;
    }

    /// Records the work whose end `command` reports.
    pub(crate) fn finished(&mut self, command: &Command) {
        match command {
            Command::Group(group, report) => self.groups[*group].finished(report),
            Command::FetchDamaged(group, _) => self.groups[*group].fetches -= 1,
            Command::LogFailed(_) => {
                self.awaits_flushes = false;
                self.groups.iter_mut().for_each(|pending| pending.flush = None);
            }
            _ => {}
        }
    }

    /// Arranges a [`Command::Tick`] at `deadline`. Call it before waiting for the inbox.
    pub(crate) fn wake_at(&self, deadline: Option<Duration>, disk_is_full: bool) {
        // Writes to a full disk can wait forever, and their callers must be able to time out.
        self.hold.state.lock().awaits_io =
            !disk_is_full && self.groups.iter().any(|pending| *pending != PendingIo::default());
        self.deadline.send_replace(deadline);
    }
}

/// The work of one group that other threads have not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PendingIo {
    flush: Option<Seq>,
    fetches: usize,
    job: bool,
    checkpoint: bool,
    seal: bool,
    install: bool,
}

impl PendingIo {
    fn finished(&mut self, report: &ForGroup) {
        match report {
            ForGroup::Durable(durable) => self.flush = self.flush.filter(|seq| seq > durable),
            ForGroup::Fetched(..) => self.fetches -= 1,
            ForGroup::JobFinished(_) => self.job = false,
            ForGroup::Checkpointed(..)
            | ForGroup::CheckpointRejected(_)
            | ForGroup::CheckpointSuperseded => self.checkpoint = false,
            ForGroup::Sealed(..) => self.seal = false,
            // A snapshot replaces a checkpoint that still waits for disk space.
            ForGroup::Installed(_) => (self.install, self.checkpoint) = (false, false),
            _ => {}
        }
    }
}

/// Keeps paused time from advancing while the node is busy.
#[derive(Debug)]
struct Hold {
    runtime: Handle,
    state: Mutex<HoldState>,
}

#[derive(Debug, Default)]
struct HoldState {
    /// Dropping the sender ends the blocking task.
    task: Option<mpsc::Sender<()>>,
    awaits_io: bool,
}

impl Activity for Hold {
    fn busy(&self) {
        self.state.lock().task.get_or_insert_with(|| {
            let (release, released) = mpsc::channel();
            self.runtime.spawn_blocking(move || released.recv_timeout(HOLD_MAX));
            release
        });
    }

    fn idle(&self) {
        let mut state = self.state.lock();
        if !state.awaits_io {
            state.task = None;
        }
    }
}

/// Wakes the engine thread at each of its deadlines, until that thread ends.
async fn tick(
    mut deadlines: watch::Receiver<Option<Duration>>,
    clock: Arc<dyn Clock>,
    inbox: Arc<Inbox<Command>>,
) {
    let mut deadline: Option<Duration> = None;
    loop {
        let left = deadline.unwrap_or_default().saturating_sub(clock.now());
        tokio::select! {
            biased;
            changed = deadlines.changed() => match changed {
                Ok(()) => deadline = *deadlines.borrow_and_update(),
                Err(_) => return,
            },
            () = tokio::time::sleep(left), if deadline.is_some() => {
                deadline = None;
                inbox.report_to_thread(Command::Tick);
            }
        }
    }
}
