//! Child processes that never outlive this one.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use crate::common::meter::resident_bytes;
use crate::interrupt;

/// The first argument of this program when it runs as a child; see [`exec_if_child`].
const CHILD: &str = "--exec-as-child-of";

/// The time allowed for a start, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The unit of CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Returns a command that the kernel kills if this process is killed.
///
/// Spawn it on the main thread, because the kernel watches the spawning thread.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg(CHILD).arg(std::process::id().to_string()).arg(program);
    // A ^C must reach only this process, which then ends its children.
    command.process_group(0).stdin(Stdio::null());
    // Both systems run with their defaults.
    let configures = |name: &OsStr| {
        ["QUORATE_", "ETCD_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix))
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| configures(name)) {
        command.env_remove(name);
    }
    command
}

/// Becomes the program of [`command`], if that started this process. Setting the signal between
/// `fork` and `exec` instead would need `unsafe`.
pub(crate) fn exec_if_child() -> Result<()> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match &arguments[..] {
        [first, parent, program, rest @ ..] if first == CHILD => {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            ensure!(*parent == *parent_id().to_string(), "the benchmark has already ended");
            let error = Command::new(program).args(rest).exec();
            Err(error).with_context(|| format!("cannot run {}", program.display()))
        }
        _ => Ok(()),
    }
}

/// A running child. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Server {
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts `command`, and writes its output to the file `log`.
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        let file = File::create(&log)?;
        let child = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Self { child, log })
    }

    /// Waits until a command that ends by itself has succeeded.
    pub(crate) fn finish(mut self) -> Result<()> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                ensure!(status.success(), "a command failed ({status}): {}", self.last_lines());
                return Ok(());
            }
            interrupt::check()?;
            std::thread::sleep(TICK);
        }
    }

    pub(crate) fn check_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => bail!("a server has exited ({status}): {}", self.last_lines()),
            None => Ok(()),
        }
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    pub(crate) fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn last_lines(&self) -> String {
        let output = self.output();
        let lines: Vec<_> = output.lines().collect();
        lines[lines.len().saturating_sub(3)..].join(" / ")
    }

    /// Returns the CPU time in user and kernel mode, including that of threads that have exited.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        // The name in parentheses may contain spaces. Fields 12 and 13 after it are the times.
        let (_, fields) = stat.rsplit_once(')').context("unknown format of /proc/PID/stat")?;
        let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u32>);
        Ok(TICK * ticks.sum::<Result<u32, _>>()?)
    }

    pub(crate) fn resident_bytes(&self) -> u64 {
        resident_bytes(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if the child has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Repeats `attempt` after each `pause` until it succeeds. Gives up if a server exits.
pub(crate) fn wait_for<T>(
    servers: &mut [Server],
    pause: Duration,
    mut attempt: impl FnMut(&[Server]) -> Result<T>,
) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt(servers) {
            Err(_) if begun.elapsed() < TIMEOUT => std::thread::sleep(pause),
            result => return result.with_context(|| format!("gave up after {TIMEOUT:?}")),
        }
        interrupt::check()?;
        servers.iter_mut().try_for_each(Server::check_running)?;
    }
}
