//! No process of a `lock run` outlives its lock, whatever its standard streams are.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};

use rustix::process::Signal;

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::{side_by_side, wait_until};

/// Ignores SIGTERM, stores its process id, and runs until the test removes its directory.
const STUBBORN: &str = "trap '' TERM; echo $$ >pid; while [ -d cluster ]; do sleep 0.1; done";

fn lock_run(cluster: &Cluster, ttl: &str, script: &str) -> Command {
    cluster.place.write("stubborn.sh", STUBBORN);
    cluster.command(&["lock", "run", "acme/jobs", "a", "--ttl", ttl, "--", "sh", "-c", script])
}

/// Spawns `command` with a new pseudoterminal as its standard input.
fn on_terminal(mut command: Command) -> Process {
    command.stdin(File::open("/dev/ptmx").unwrap());
    Process::spawn(command)
}

/// Waits until a process has stored its id in `file`, and removes the file.
fn process_id(cluster: &Cluster, file: &str) -> u32 {
    let path = cluster.place.path(file);
    let read = || fs::read_to_string(&path).ok()?.strip_suffix('\n')?.parse().ok();
    wait_until(|| read().is_some());
    let id = read().unwrap();
    fs::remove_file(&path).unwrap();
    id
}

fn is_running(id: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{id}/status"));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

/// Kills a process on drop. Unlike [`Process`], it does not read standard error.
struct Unread(Child);

impl Drop for Unread {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Returns a stream on which every write blocks, and its other end.
fn full_stream() -> (OwnedFd, UnixStream) {
    let (mut writer, reader) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (writer.into(), reader)
}

#[test]
fn blocked_standard_error_does_not_delay_the_kill() {
    // With one worker, a single blocked log message would stop all timers.
    for log in ["off", "quorate=info"] {
        let cluster = Cluster::new(1, "local").with_patient_client();
        let nodes = cluster.serve_all();
        let (stderr, mut reader) = full_stream();
        let mut command = lock_run(&cluster, "4s", "exec sh stubborn.sh");
        command.env("RUST_LOG", log).env("TOKIO_WORKER_THREADS", "1");
        let mut holder = Unread(command.stderr(stderr).spawn().unwrap());
        drop(command);
        let id = process_id(&cluster, "pid");
        nodes[0].signal(Signal::STOP);
        wait_until(|| !is_running(id));
        nodes[0].signal(Signal::CONT);
        let log = std::io::read_to_string(&mut reader).unwrap();
        assert!(log.contains("the lock is lost; terminating the command"), "{log}");
        assert_eq!(holder.0.wait().unwrap().code(), Some(124), "{log}");
    }
}

/// A grandchild whose parent runs, and one whose parent has exited.
const GRANDCHILDREN: [&str; 2] =
    ["sh stubborn.sh & wait", "(sh stubborn.sh &); while [ -d cluster ]; do sleep 0.1; done"];

#[test]
fn lost_lock_ends_grandchildren_on_a_terminal() {
    for script in GRANDCHILDREN {
        let cluster = Cluster::new(1, "local").with_patient_client();
        let nodes = cluster.serve_all();
        let holder = on_terminal(lock_run(&cluster, "4s", script));
        let id = process_id(&cluster, "pid");
        nodes[0].signal(Signal::STOP);
        wait_until(|| !is_running(id));
        nodes[0].signal(Signal::CONT);
        assert_eq!(holder.end().0, 124, "{script}");
    }
}

#[test]
fn signal_ends_grandchildren_on_a_terminal_but_no_other_process() {
    let runs = |file: &str| {
        format!("sh -c 'echo $$ >{file}; while [ -d cluster ]; do sleep 0.1; done' 2>/dev/null")
    };
    side_by_side(GRANDCHILDREN, |script| {
        let cluster = Cluster::new(1, "local").with_patient_client();
        let _nodes = cluster.serve_all();
        // `quorate` inherits a child from its shell, and the command starts a daemon.
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{} & exec \"$0\" \"$@\"", runs("sibling"))]);
        let script = format!("(setsid {} &); {script}", runs("daemon"));
        let holder = on_terminal(through(shell, &lock_run(&cluster, "10s", &script)));
        let ids = ["pid", "sibling", "daemon"].map(|file| process_id(&cluster, file));
        holder.signal(Signal::TERM);
        // A surviving grandchild would keep standard error open.
        assert_eq!(holder.end().0, 143, "{script}");
        assert!(is_running(ids[1]) && is_running(ids[2]), "{script}");
    });
}

#[test]
fn watchdog_ends_grandchildren_on_a_terminal() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let script = "trap 'echo started >&2' USR1; (trap '' USR1; exec sh stubborn.sh) & wait; wait";
    let mut holder = on_terminal(lock_run(&cluster, "10s", script));
    let id = process_id(&cluster, "pid");
    // A forwarded signal shows that the holder has finished starting the command.
    holder.signal(Signal::USR1);
    holder.wait_for("started");
    holder.kill();
    wait_until(|| !is_running(id));
}

#[test]
fn adopted_processes_do_not_remain_as_zombies() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let script = "(sh -c 'echo $$ >pid' &); while [ ! -e done -a -d cluster ]; do sleep 0.1; done";
    let holder = on_terminal(lock_run(&cluster, "1h", script));
    let id = process_id(&cluster, "pid");
    wait_until(|| !Path::new(&format!("/proc/{id}")).exists());
    cluster.place.write("done", "");
    assert_eq!(holder.end().0, 0);
}

#[test]
fn processes_that_leave_the_process_group_end_with_the_lock() {
    side_by_side([false, true], |is_killed| {
        let cluster = Cluster::new(1, "local").with_patient_client();
        let _nodes = cluster.serve_all();
        let script = "trap 'echo started >&2' USR1; \
                      (trap '' USR1; exec setsid sh stubborn.sh) & wait; wait";
        let mut holder = Process::spawn(lock_run(&cluster, "10s", script));
        let id = process_id(&cluster, "pid");
        holder.signal(Signal::USR1);
        holder.wait_for("started");
        holder.signal(if is_killed { Signal::KILL } else { Signal::TERM });
        wait_until(|| !is_running(id));
    });
}
