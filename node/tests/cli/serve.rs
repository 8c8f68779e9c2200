//! `quorate serve`: startup, log lines, signals and graceful shutdown.

use std::cell::RefCell;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, SystemTime};

use quorate::tls::{Authority, CertificateInfo, Validity};
use rustix::process::{Pid, Signal, kill_process};

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::wait_until;

/// The process that leads, and the others.
fn led(mut nodes: Vec<(u64, Process)>) -> ((u64, Process), Vec<(u64, Process)>) {
    let leader = nodes[0].1.first("leader", |line| match line.split_once(" n1 follows n") {
        Some((_, leader)) => leader.parse().ok(),
        None => line.ends_with(" n1 leads").then_some(1),
    });
    let at = nodes.iter().position(|(node, _)| *node == leader).unwrap();
    (nodes.remove(at), nodes)
}

#[test]
fn terminated_leader_hands_over_and_rejoins() {
    let cluster = Cluster::new(3, "raft");
    let nodes = (1..).zip(cluster.serve_all()).collect();
    let ((number, leader), mut others) = led(nodes);

    leader.signal(Signal::TERM);
    let (code, log) = leader.end();
    assert_eq!(code, 0, "{log}");
    let to = log.lines().find_map(|line| line.split_once(" handed over to n")).unwrap();
    let to: u64 = to.1.parse().unwrap();
    for (node, process) in &mut others {
        let words = if *node == to { "leads".to_string() } else { format!("follows n{to}") };
        process.wait_for(&words);
    }
    // The handover succeeded, so the other nodes did not wait for an election timeout.
    assert!(!log.contains("could not"), "{log}");
    assert!(log.ends_with("is closed"), "{log}");

    let mut back = cluster.serve(number);
    back.wait_for("listens on 127.0.0.1:");
    back.wait_for("is ready");
    back.signal(Signal::INT);
    let (code, log) = back.end();
    assert_eq!(code, 0, "{log}");
}

#[test]
fn node_serves_and_ends_although_nobody_reads_its_log() {
    let cluster = Cluster::new(1, "local");
    let (mut log, _unread) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(b"\n").is_ok() {}
    log.set_nonblocking(false).unwrap();
    let node = RefCell::new(cluster.serve_command(1).stderr(OwnedFd::from(log)).spawn().unwrap());
    cluster.ok(&["kv", "put", "a/b", "key", "value"]);
    kill_process(Pid::from_child(&node.borrow()), Signal::TERM).unwrap();
    wait_until(|| node.borrow_mut().try_wait().unwrap().is_some());
    assert!(node.into_inner().wait().unwrap().success());
}

#[test]
fn redirected_log_lines_have_timestamps() {
    let cluster = Cluster::new(1, "local");
    let before = SystemTime::now() - Duration::from_secs(1);
    let mut node = cluster.serve(1);
    let line = node.wait_for("is ready");
    let (time, words) = line.split_once(' ').unwrap();
    assert_eq!(words, "n1 is ready");
    let time = humantime::parse_rfc3339(time).unwrap();
    assert!((before..=SystemTime::now()).contains(&time), "{line}");
}

#[test]
fn node_shuts_down_when_stdin_closes() {
    let cluster = Cluster::new(1, "local");
    let mut command = cluster.place.bare();
    command.args(["serve", "--until-stdin-ends", "--config"]).arg(cluster.node_toml(1));
    command.stdin(std::process::Stdio::piped());
    let mut node = Process::spawn(command);
    node.wait_for("driver local");
    node.close_stdin();
    let (code, log) = node.end();
    assert_eq!(code, 0, "{log}");
    assert!(log.contains("because of the end of its standard input"), "{log}");
}

/// Each group keeps a file open, and there may be thousands of groups.
#[test]
fn node_raises_its_open_file_limit() {
    if !cfg!(target_os = "linux") {
        quorate_conformance::skip("what a process may do is read on Linux only");
        return;
    }
    let cluster = Cluster::new(1, "local");
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -S -n 100; exec \"$0\" \"$@\""]);
    let mut node = Process::spawn(through(command, &cluster.serve_command(1)));
    node.wait_for("is ready");
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.id())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let [soft, hard] = [3, 4].map(|field| line.split_whitespace().nth(field).unwrap());
    assert_eq!(soft, hard, "{line}");
}

#[test]
fn sighup_reloads_certificates() {
    let cluster = Cluster::new(1, "raft");
    let mut node = cluster.serve(1);
    node.wait_for("is ready");
    let renew = |days: &str| {
        let arguments = ["certs", "renew", "--authority", "cluster", "--node", "n1"];
        let renewed =
            cluster.place.run_bare(&[&arguments[..], &["--validity-days", days]].concat());
        assert_eq!(renewed.code, 0, "{}", renewed.err);
    };
    renew("5");
    node.signal(Signal::HUP);
    node.wait_for("reloaded its certificates");
    // The node refuses an invalid key and keeps running.
    std::fs::write(cluster.place.path("cluster/n1/node.key"), "nothing").unwrap();
    node.signal(Signal::HUP);
    node.wait_for("failed to reload its certificates, and keeps the old ones");
    node.signal(Signal::TERM);
    assert_eq!(node.end().0, 0);
}

#[test]
fn expiring_certificate_is_reported_with_advice() {
    let cluster = Cluster::new(1, "raft");
    let at = |name: &str| cluster.place.path(&format!("cluster/{name}"));
    let authority = Authority::load(&at("authority.pem"), &at("authority.key")).unwrap();
    let subject = CertificateInfo::read(&at("n1/node.pem")).unwrap().remove(0).subject.unwrap();
    let hour = Duration::from_secs(60 * 60);
    let now = SystemTime::now();
    let validity = Validity { not_before: now - 4 * hour, not_after: now + hour };
    for file in ["n1/node.pem", "n1/node.key"] {
        std::fs::remove_file(at(file)).unwrap();
    }
    let issued = authority.issue(&subject, validity).unwrap();
    issued.save(&at("n1/node.pem"), &at("n1/node.key")).unwrap();
    let mut node = cluster.serve(1);
    let line = node.wait_for("warns: n1 in ");
    assert!(line.contains("left; renew it with `quorate certs renew`"), "{line}");
}

#[test]
fn serve_without_a_transport_is_refused() {
    let cluster = Cluster::new(1, "local");
    let ended = cluster.place.run(&["serve"]);
    assert_eq!(ended.code, 2, "{}", ended.err);
    assert!(
        ended.err.contains("transport.kind is none, so no client could reach"),
        "{}",
        ended.err
    );
    assert!(!cluster.place.data().exists(), "a refused command made a data directory");
}
