//! What scripts and containers need from every command.

use std::fs;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::poll;
use crate::common::{Ended, TestDir};

#[test]
fn first_process_of_a_container_ends_at_sigterm_and_sigint() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["-rpf", "--kill-child"]);
        command
    };
    if !unshare().arg("true").status().is_ok_and(|it| it.success()) {
        return quorate_conformance::skip("namespaces of processes are not available");
    }
    for signal in [Signal::TERM, Signal::INT] {
        let place = TestDir::new();
        place.write("rows.csv", String::from_iter((0..9000).map(|it| format!("{it}\n"))));
        let line = "import rows.csv --columns id --into a/b --key id --rate 2 --report-every 1";
        let mut outer = Process::spawn(through(unshare(), &place.command(line.split(' '))));
        outer.wait_for("frames answered");
        let children = format!("/proc/{0}/task/{0}/children", outer.id());
        let first = poll(|| fs::read_to_string(&children).map_err(|it| it.to_string()));
        kill_process(Pid::from_raw(first.trim().parse().unwrap()).unwrap(), signal).unwrap();
        assert_eq!(outer.end().0, 128 + signal.as_raw());
    }
}

#[test]
fn commands_with_a_child_exit_as_timeout_does() {
    let place = TestDir::new();
    place.write("text", "");
    for command in ["lock run a/b job", "lease run a/b", "elect a/b job"] {
        for (rest, code) in [
            (&["--", "sh", "-c", "exit 2"][..], 2),
            (&["--", "sh", "-c", "kill -9 $$"], 137),
            (&["--unknown", "--", "true"], 125),
            (&["--ttl", "soon", "--", "true"], 125),
            (&["--", "./text"], 126),
            (&["--", "./missing"], 127),
        ] {
            let ended = place.run(&Vec::from_iter(command.split(' ').chain(rest.iter().copied())));
            assert_eq!(ended.code, code, "{command} {rest:?}: {}", ended.err);
        }
    }
    assert_eq!(place.run(&["elect", "a/b", "job", "--observe", "--unknown"]).code, 2);
}

#[test]
fn child_has_the_limits_and_the_huge_pages_of_the_caller() {
    let (place, script) = (TestDir::new(), "cat /proc/self/limits; grep THP /proc/self/status");
    let mut plain = place.bare_of("sh");
    plain.args(["-c", script]);
    let locked = place.run(&["lock", "run", "a/b", "job", "--", "sh", "-c", script]);
    assert_eq!(locked.out, Ended::of(plain).out);
}

#[test]
fn commands_that_show_something_write_nothing_to_the_log() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    // With one group, `namespace list` asks nothing.
    for file in [cluster.node_toml(1), cluster.client_toml()] {
        let text = fs::read_to_string(&file).unwrap();
        let two =
            |line: &str| if line.starts_with("groups ") { "groups = 2" } else { line }.to_owned();
        fs::write(file, Vec::from_iter(text.lines().map(two)).join("\n")).unwrap();
    }
    let _nodes = cluster.serve_all();
    cluster.ok(&["kv", "put", "a/b", "k", "v"]);
    let client = crate::common::writer::Observer::new(&cluster.client_toml());
    let indexes = || {
        client.wait_for("a status", |all| {
            Some(Vec::from_iter(all.first()?.groups.iter().map(|group| group.committed)))
        })
    };
    // The node may still be raising its protocol version.
    poll(|| {
        let before = indexes();
        for line in [
            "kv limit",
            "kv get a/b k",
            "kv list a/b",
            "namespace list",
            "member list",
            "type list",
            "access list",
            "lock show a/b",
            "lock stats a/b",
            "lease show a/b",
            "export",
            "status",
        ] {
            cluster.ok(&Vec::from_iter(line.split(' ')));
            if indexes() != before {
                return Err(format!("`{line}` has written"));
            }
        }
        Ok(())
    });
}

#[test]
fn generated_ports_of_a_named_host_listen_on_both_families() {
    for (founder, listen) in [("db1:7410", "[::]:7480"), ("10.0.0.1:7410", "0.0.0.0:7480")] {
        let place = TestDir::new();
        place.run_bare(&["init-cluster", "--founders", founder, "--http", "7480", "--out", "c"]);
        let config = quorate::Config::builder().file(place.path("c/node/node.toml"));
        assert_eq!(config.unwrap().build().unwrap().http.listen, listen);
    }
}
