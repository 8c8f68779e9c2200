//! A process that ends the command of `lock run` if `quorate` is killed or crashes.
//!
//! The watchdog reads the id of the command from a pipe. The kernel closes the pipe when `quorate`
//! exits, whatever the cause. Before an orderly exit, `quorate` kills the watchdog.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::time::Instant;

use crate::cli::WatchdogArgs;
use crate::exit::{Exit, Failure};
use crate::locks::processes::Processes;
use crate::process::signals::Signals;

/// A running watchdog. Dropping it triggers it.
#[derive(Debug)]
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog that waits for `grace` between SIGTERM and SIGKILL.
    pub(crate) fn start(grace: Duration, is_group: bool) -> io::Result<Self> {
        // This link also works after an upgrade has replaced the binary.
        let link = PathBuf::from("/proc/self/exe");
        let program = if link.exists() { link } else { std::env::current_exe()? };
        Command::new(program)
            .arg0(crate::program::name())
            .args(["lock-watchdog", &grace.as_millis().to_string()])
            .args(is_group.then_some("--group"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // It must survive a SIGKILL to the process group of its parent.
            .process_group(0)
            .spawn()
            .map(Self)
    }

    /// Names the process, or the process group, to end.
    pub(crate) fn watch(&mut self, id: Pid) -> io::Result<()> {
        let pipe = self.0.stdin.as_mut().expect("standard input is piped");
        // A single write is atomic; a part of the id would name another process.
        pipe.write_all(id.as_raw_pid().to_string().as_bytes())
    }

    /// Ends the watchdog without triggering it.
    pub(crate) fn dismiss(mut self) {
        // An error means that it has already exited.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The watchdog process itself.
pub(crate) async fn run(arguments: &WatchdogArgs) -> Result<Exit, Failure> {
    // A supervisor may send SIGTERM to all processes, and later SIGKILL to the main one only.
    let _signals = Signals::terminating().map_err(Failure::service)?;
    let input = io::read_to_string(io::stdin()).map_err(Failure::service)?;
    // To `kill`, group 1 means all processes.
    if let Some(id) = input.parse().ok().filter(|id| *id > 1).and_then(Pid::from_raw) {
        let mut processes = Processes::of(id, arguments.group, None);
        processes.signal(Signal::TERM);
        processes.kill_at(Instant::now() + Duration::from_millis(arguments.grace_ms.into())).await;
    }
    Ok(Exit::Done)
}
