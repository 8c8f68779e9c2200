//! A node with a low limit on open files.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::wait_until;
use crate::http::{TOKEN, address, put};

const LIMIT: usize = 80;

#[test]
fn idle_connections_leave_the_node_its_files() {
    let cluster = Cluster::with(1, "raft", &["--transport", "tcp"]).with_patient_client();
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    let http = "[http]\nlisten = \"127.0.0.1:0\"\ntls = \"off\"\ntokens_file = \"tokens\"\n";
    fs::write(cluster.node_toml(1), config + http).unwrap();
    let tokens = cluster.place.write("cluster/n1/tokens", format!("client {TOKEN}\n"));
    fs::set_permissions(tokens, Permissions::from_mode(0o600)).unwrap();
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {LIMIT}; exec \"$0\" \"$@\"")]);
    let mut node = Process::spawn(through(limited, &cluster.serve_command(1)));
    let address = address(&mut node);
    node.first("readiness", |line| line.contains("is ready").then_some(()));

    let _idle = [(); LIMIT].map(|()| TcpStream::connect(&address).unwrap());
    // The port accepts in order, so this answer follows all idle connections.
    assert_eq!(put(&address, TOKEN), "200");
    cluster.ok(&["kv", "put", "app/a", "key", "value"]);
    node.signal(Signal::TERM);
    let (code, log) = node.end();
    assert!(code == 0 && !log.contains("cannot accept"), "{log}");
    for setting in ["http.connections_max", "limits.clients_max"] {
        assert!(log.contains(&format!("the limit on open files lowers {setting}")), "{log}");
    }
}

#[test]
fn node_reports_that_it_cannot_open_files_until_it_can() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let mut node = cluster.serve(1);
    node.wait_for("is ready");
    let pid = Pid::from_raw(node.id().try_into().unwrap());
    let is_reported =
        || cluster.ok(&["status", "-o", "json"]).out.contains("\"open_files_exhausted\"");
    assert!(!is_reported());

    let maximum = rustix::process::getrlimit(Resource::Nofile).maximum;
    let before = prlimit(pid, Resource::Nofile, Rlimit { current: Some(3), maximum }).unwrap();
    wait_until(is_reported);
    cluster.ok(&["kv", "put", "app/a", "key", "value"]);
    prlimit(pid, Resource::Nofile, before).unwrap();
    wait_until(|| !is_reported());
}
