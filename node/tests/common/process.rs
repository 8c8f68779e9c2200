//! Child processes that end with the test, and their log output.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, LazyLock, Once};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};

use super::patient::{make_clients_patient, patient, succeed};
use super::turns::take_turn;
use super::wait::{PATIENCE, wait_for_outcome};
use super::{Ended, TestDir};

/// Children inherit the signals that `nohup` or a shell's background job ignores. Once this process
/// has a handler for them, children start with the default action instead.
fn stop_inheriting_ignored_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        for signal in [Signal::HUP, Signal::INT, Signal::QUIT] {
            let always = Arc::new(true.into());
            signal_hook::flag::register_conditional_default(signal.as_raw(), always).unwrap();
        }
    });
}

/// A process that is killed on drop, even if the test fails.
pub(crate) struct Process {
    child: Child,
    lines: Receiver<String>,
    said: Vec<String>,
}

impl Process {
    pub(crate) fn spawn(command: Command) -> Self {
        Self::spawn_into(Stdio::null(), command)
    }

    /// Like `spawn`, with standard output redirected to `out`.
    pub(crate) fn spawn_into(out: impl Into<Stdio>, mut command: Command) -> Self {
        stop_inheriting_ignored_signals();
        let mut child = command.stdout(out).stderr(Stdio::piped()).spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (tell, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                if tell.send(line).is_err() {
                    break;
                }
            }
        });
        Self { child, lines, said: Vec::new() }
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next unread line that contains `words`.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, words: &str) -> String {
        let found = |line: &String| line.contains(words).then(|| line.clone());
        self.next(words, found)
    }

    /// Waits for the first line that matches, including lines already read.
    #[track_caller]
    pub(crate) fn first<T>(&mut self, what: &str, found: impl Fn(&String) -> Option<T>) -> T {
        match self.said.iter().find_map(&found) {
            Some(found) => found,
            None => self.next(what, found),
        }
    }

    /// Waits for the next unread line that matches.
    #[track_caller]
    pub(crate) fn next<T>(&mut self, what: &str, found: impl Fn(&String) -> Option<T>) -> T {
        let until = Instant::now() + PATIENCE;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(left) {
                Ok(line) => {
                    self.said.push(line);
                    if let Some(found) = self.said.last().and_then(&found) {
                        return found;
                    }
                }
                Err(error) => panic!("{error}: no {what:?} in:\n{}", self.said.join("\n")),
            }
        }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).unwrap();
        kill_process(Pid::from_raw(id).unwrap(), signal).unwrap();
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Waits for a line that contains `words`. Returns `false` if the process exits first.
    #[track_caller]
    pub(crate) fn says(&mut self, words: &str) -> bool {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    self.said.push(line);
                    if self.said.last().is_some_and(|line| line.contains(words)) {
                        return true;
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return false,
                Err(RecvTimeoutError::Timeout) => {
                    panic!("no {words:?} in:\n{}", self.said.join("\n"))
                }
            }
        }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    pub(crate) fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Waits for the exit. Returns the exit code, or 128 plus the signal, and the log.
    #[track_caller]
    pub(crate) fn end(mut self) -> (i32, String) {
        let until = Instant::now() + PATIENCE;
        loop {
            // Standard error closes when the process exits.
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => self.said.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    panic!("the process did not exit:\n{}", self.said.join("\n"))
                }
            }
        }
        let status = self.child.wait().unwrap();
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
        (code, self.said.join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Appends `inner` to the arguments of a wrapper, with the same directory and environment.
pub(crate) fn through(mut outer: Command, inner: &Command) -> Command {
    outer.arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());
    if let Some(directory) = inner.get_current_dir() {
        outer.current_dir(directory);
    }
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

/// A cluster on free loopback ports, in the subdirectory `cluster` of its test directory.
pub(crate) struct Cluster {
    pub(crate) place: TestDir,
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    pub(crate) fn new(nodes: usize, driver: &str) -> Self {
        Self::with(nodes, driver, &[])
    }

    /// Like `new`, with more arguments for `init-cluster`.
    pub(crate) fn with(nodes: usize, driver: &str, more: &[&str]) -> Self {
        Self::in_place(TestDir::new(), nodes, driver, more)
    }

    /// Like `with`, for the binary of `place`.
    pub(crate) fn in_place(place: TestDir, nodes: usize, driver: &str, more: &[&str]) -> Self {
        let addresses = free_addresses(nodes);
        let named = addresses.iter().zip(1..).map(|(address, node)| format!("n{node}={address}"));
        let named = named.collect::<Vec<_>>().join(",");
        let made = ["init-cluster", "--nodes", &named, "--out", "cluster", "--driver", driver];
        let made = place.run_bare(&[&made, more].concat());
        assert_eq!(made.code, 0, "{}", made.err);
        Self { place, addresses }
    }

    /// Gives the clients enough time for their first contact on an overloaded machine.
    pub(crate) fn with_patient_client(self) -> Self {
        make_clients_patient(&self.place.path("cluster"));
        self
    }

    /// Gives Raft an election timeout that outlasts the pauses of an overloaded machine.
    pub(crate) fn with_slow_elections(self) -> Self {
        for file in (1..=self.addresses.len() as u64).map(|node| self.node_toml(node)) {
            let config = fs::read_to_string(&file).unwrap();
            fs::write(file, config + "\n[driver.raft]\nelection_timeout = \"5s\"\n").unwrap();
        }
        self
    }

    pub(crate) fn node_toml(&self, node: u64) -> PathBuf {
        self.place.path(&format!("cluster/n{node}/node.toml"))
    }

    pub(crate) fn client_toml(&self) -> PathBuf {
        self.place.path("cluster/client/client.toml")
    }

    /// Writes a client configuration that uses only these nodes.
    pub(crate) fn client_of(&self, nodes: &[u64]) -> PathBuf {
        let text = fs::read_to_string(self.client_toml()).unwrap();
        let text = text.replace("confirm_answers  = true\n", "");
        let (head, all) = text.split_once("[client.nodes]\n").unwrap();
        // Copy the configured addresses, which may point to a relay.
        let lines = nodes.iter().map(|node| {
            let line = all.lines().find(|line| line.starts_with(&format!("{node} = ")));
            format!("{}\n", line.expect("it is a node of the cluster"))
        });
        let names: String = nodes.iter().map(|node| format!("-n{node}")).collect();
        self.place.write(
            &format!("cluster/client/client{names}.toml"),
            format!("{head}[client.nodes]\n{}", lines.collect::<String>()),
        )
    }

    /// Starts a node.
    pub(crate) fn serve(&self, node: u64) -> Process {
        Process::spawn(self.serve_command(node))
    }

    pub(crate) fn serve_command(&self, node: u64) -> Command {
        self.serve_through(self.place.bare(), node)
    }

    /// Adds the arguments that start a node to a binary.
    pub(crate) fn serve_through(&self, mut command: Command, node: u64) -> Command {
        command.arg("serve").arg("--config").arg(self.node_toml(node));
        // A quarter of the default: files are filled with zeros before the node starts.
        command.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        command
    }

    /// Starts all nodes, and waits until they are ready.
    pub(crate) fn serve_all(&self) -> Vec<Process> {
        let count = self.addresses.len() as u64;
        let mut nodes: Vec<_> = (1..=count).map(|node| self.serve(node)).collect();
        for node in &mut nodes {
            node.wait_for("is ready");
        }
        nodes
    }

    /// Shuts the nodes down one at a time, and verifies their data.
    #[track_caller]
    pub(crate) fn close(&self, nodes: Vec<Process>) {
        for (node, process) in (1..).zip(nodes) {
            process.signal(Signal::TERM);
            let (code, said) = process.end();
            assert_eq!(code, 0, "n{node}:\n{said}");
        }
        for node in 1..=self.addresses.len() as u64 {
            let mut verify = self.place.bare();
            verify.arg("verify").arg("--config").arg(self.node_toml(node));
            let ended = Ended::of(verify);
            assert_eq!(ended.code, 0, "n{node}: {}{}", ended.out, ended.err);
        }
    }

    /// A command of the client.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(&self.client_toml(), arguments)
    }

    /// A command of the client with this configuration.
    pub(crate) fn command_of(&self, client_toml: &Path, arguments: &[&str]) -> Command {
        let mut command = self.place.bare();
        if super::takes_target(arguments) {
            command.arg("--connect").arg(client_toml);
        }
        command.args(arguments);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        Ended::of(self.command(arguments))
    }

    /// Runs a command that must succeed, and gives it all the time that it needs.
    #[track_caller]
    pub(crate) fn ok(&self, arguments: &[&str]) -> Ended {
        let command =
            if super::takes_target(arguments) { self.command(&[]) } else { self.place.bare() };
        let mut command = patient(command);
        command.args(arguments);
        succeed(command)
    }

    /// Repeats a command until it ends as expected, as [`wait_for_outcome`] does.
    #[track_caller]
    pub(crate) fn run_until(
        &self,
        arguments: &[&str],
        is_expected: impl Fn(&Ended) -> bool,
    ) -> Ended {
        wait_for_outcome(
            |within| self.run(&[&["--within", within], arguments].concat()),
            is_expected,
        )
    }
}

/// Returns unused loopback addresses. For those of a cluster, the test first waits for its turn.
///
/// The ports lie below the ephemeral range, so no other test gets one while its node is down.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    static NEXT: LazyLock<AtomicU16> = LazyLock::new(|| fastrand::u16(10_000..30_000).into());
    if count > 1 {
        take_turn();
    }
    std::iter::repeat_with(|| format!("127.0.0.1:{}", NEXT.fetch_add(1, Ordering::Relaxed)))
        .filter(|address| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok())
        .take(count)
        .collect()
}
