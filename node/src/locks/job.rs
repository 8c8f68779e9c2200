//! A command and the processes that it starts, tied to the lifetime of a lock or a lease.

use std::io::{self, IsTerminal as _};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpgrp};
use rustix::termios::tcgetpgrp;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until};

use crate::locks::hold::Hold;
use crate::locks::process_tree::Adoption;
use crate::locks::processes::Processes;
use crate::locks::watchdog::Watchdog;
use crate::process::signals::{Signals, is_ignored};
use crate::terminal::stderr::eprint_line;

/// How long the processes of a command may outlive it after a forwarded SIGTERM. A shell exits at
/// once, while the service that it has started shuts down in order.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A running command.
#[derive(Debug)]
pub(crate) struct Job<'a> {
    child: Child,
    processes: Processes,
    /// Time between SIGTERM and SIGKILL.
    grace: Duration,
    signals: &'a mut Signals,
    /// SIGTSTP, if the terminal does not send it to the command.
    suspensions: Signals,
    /// SIGCHLD, because this process adopts the orphans of the command.
    child_exits: Signals,
    watchdog: Option<Watchdog>,
}

impl<'a> Job<'a> {
    /// Starts the command in its own process group, so that signals reach its children, too.
    ///
    /// With a terminal as standard input it stays in our group, or it could not read from it.
    /// Its children are then signalled one by one.
    pub(crate) fn start(
        command: &mut Command,
        grace: Duration,
        signals: &'a mut Signals,
    ) -> io::Result<Self> {
        // A shell ignores SIGINT for background jobs, but `kill -INT` should reach the command.
        signals.catch(Signal::INT.as_raw())?;
        signals.catch(Signal::TERM.as_raw())?;
        let is_group = !io::stdin().is_terminal();
        let (mut suspensions, mut child_exits) = (Signals::default(), Signals::default());
        if is_group {
            command.process_group(0);
            if !is_ignored(Signal::TSTP) {
                suspensions.catch(Signal::TSTP.as_raw())?;
            }
        }
        child_exits.catch(Signal::CHILD.as_raw())?;
        let watchdog = Watchdog::start(grace, is_group);
        // After the start of the watchdog, which would otherwise count as part of the command.
        let adoption = Adoption::begin();
        #[cfg(target_os = "linux")]
        restore_huge_pages();
        let child = command.kill_on_drop(true).spawn()?;
        let id = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let id = id.expect("the child has not been reaped");
        let watchdog = watchdog.and_then(|mut watchdog| watchdog.watch(id).map(|()| watchdog));
        if let Err(error) = &watchdog {
            tracing::warn!(%error, "no watchdog: the command continues if this process is killed");
        }
        let processes = Processes::of(id, is_group, adoption);
        let watchdog = watchdog.ok();
        Ok(Self { child, processes, grace, signals, suspensions, child_exits, watchdog })
    }

    /// Waits for the command, forwards signals to it, and ends it if the lock is lost.
    ///
    /// Returns its status, and whether it was ended because of the lock.
    pub(crate) async fn supervise(mut self, hold: &Hold) -> io::Result<(ExitStatus, bool)> {
        let mut forwarded = None;
        let mut kill_at: Option<Instant> = None;
        let status = loop {
            tokio::select! {
                biased;
                () = hold.lost(), if kill_at.is_none() => {
                    self.processes.signal(Signal::TERM);
                    kill_at = Some(Instant::now() + self.grace);
                    eprint_line(&format!("the {} is lost; terminating the command\n", hold.noun()));
                }
                () = sleep_until(kill_at.unwrap_or_else(Instant::now)), if kill_at.is_some() => {
                    self.processes.signal(Signal::KILL);
                    break self.child.wait().await?;
                }
                caught = self.signals.next() => {
                    self.forward(caught.forwarded());
                    forwarded = Some(caught.forwarded());
                }
                _ = self.suspensions.next() => self.suspend(hold)?,
                status = self.child.wait() => break status?,
                _ = self.child_exits.next() => self.processes.reap(),
            }
        };
        // Signalled children must not overlap with the next holder. Processes that an undisturbed
        // command leaves behind are meant to stay.
        let reaches_children = !matches!(self.processes, Processes::Single(_));
        if reaches_children && (forwarded.is_some() || kill_at.is_some()) {
            if kill_at.is_none() {
                self.processes.signal_outsiders(Signal::TERM);
            }
            if kill_at.is_none() && forwarded == Some(Signal::TERM) {
                tokio::select! {
                    () = self.processes.kill_at(Instant::now() + SHUTDOWN_TIMEOUT) => {}
                    () = hold.lost() => {}
                    _ = self.signals.next() => {}
                }
            }
            self.processes.kill_at(kill_at.unwrap_or_else(|| Instant::now() + self.grace)).await;
        }
        if let Some(watchdog) = self.watchdog {
            watchdog.dismiss();
        }
        Ok((status, kill_at.is_some()))
    }

    fn forward(&mut self, signal: Signal) {
        // The terminal sends ^C and ^\ to its whole foreground group.
        let is_delivered = matches!(signal, Signal::INT | Signal::QUIT)
            && !matches!(self.processes, Processes::Group(..))
            && tcgetpgrp(io::stdin()) == Ok(getpgrp());
        if !is_delivered {
            self.processes.forward(signal);
        }
    }

    /// Stops the command and this process until SIGCONT, as nothing renews the lock meanwhile.
    fn suspend(&mut self, hold: &Hold) -> io::Result<()> {
        self.processes.signal(Signal::STOP);
        signal_hook::low_level::raise(Signal::STOP.as_raw())?;
        // The next holder may already run, so there is no time for an orderly exit.
        self.processes.signal(if hold.is_lost() { Signal::KILL } else { Signal::CONT });
        Ok(())
    }
}

/// Turns transparent huge pages back on for the child command, if the parent process has them. The
/// allocator turns them off for this process before `main`, and children inherit that setting.
#[cfg(target_os = "linux")]
fn restore_huge_pages() {
    // This process has lost its original setting, so read that of its parent.
    let caller = Pid::as_raw(rustix::process::getppid());
    let status = std::fs::read_to_string(format!("/proc/{caller}/status")).unwrap_or_default();
    if status.contains("THP_enabled:\t1") {
        // `false` enables huge pages. Ignore an error, because the command also works without them.
        let _ = rustix::thread::disable_transparent_huge_pages(false);
    }
}
