//! No process of a `lock run` outlives its lock, whatever its standard streams are.

use std::fs::{self};
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};

use rustix::process::Signal;

use crate::common::process::{Cluster, wait_until};

/// Ignores SIGTERM, stores its process id, and runs until the test removes its directory.
const STUBBORN: &str = "trap '' TERM; echo $$ >pid; while [ -d cluster ]; do sleep 0.1; done";

fn lock_run(cluster: &Cluster, ttl: &str, script: &str) -> Command {
    cluster.place.write("stubborn.sh", STUBBORN);
    cluster.command(&["lock", "run", "acme/jobs", "a", "--ttl", ttl, "--", "sh", "-c", script])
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

/// Kills a process on drop. Unlike `Process`, it does not read standard error.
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
        assert_eq!(holder.0.wait().unwrap().code(), Some(4), "{log}");
    }
}
