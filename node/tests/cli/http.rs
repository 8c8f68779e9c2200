//! `serve` and `dev` open the HTTP server.

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::{Ended, TestDir, refused};

pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Waits until a node serves HTTP, and returns its address.
pub(crate) fn address(process: &mut Process) -> String {
    process.first("an address", |line| Some(line.split_once(" n1 serves http://")?.1.to_owned()))
}

/// Puts a key, and returns the status of the answer.
pub(crate) fn put(address: &str, token: &str) -> String {
    let answer = send(address, "PUT /v1/ns/app/x/kv/k?within_ms=600000", token);
    answer.split(' ').nth(1).unwrap().into()
}

/// Sends a request without a body, and returns the whole answer.
pub(crate) fn send(address: &str, method_and_path: &str, token: &str) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    let request = format!("{method_and_path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
    socket.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn serve_requires_a_token_and_reloads_the_tokens() {
    let cluster = Cluster::with(1, "local", &["--admin", "client,ops"]);
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    let http = "[http]\nlisten = \"127.0.0.1:0\"\ntls = \"off\"\ntokens_file = \"tokens\"\n";
    fs::write(cluster.node_toml(1), config + http).unwrap();
    let check = ["config", "check", "--config", "cluster/n1/node.toml"];
    for ended in [cluster.place.run_bare(&check), Ended::of(cluster.serve_command(1))] {
        refused(&ended, 2, &["http.tokens_file", "cluster/n1/tokens"]);
    }
    assert!(!cluster.place.path("cluster/n1/data").exists());

    let tokens = cluster.place.write("cluster/n1/tokens", "");
    fs::set_permissions(&tokens, Permissions::from_mode(0o600)).unwrap();
    let mut node = cluster.serve(1);
    let address = address(&mut node);
    node.wait_for("is ready");
    assert_eq!(put(&address, TOKEN), "401");
    fs::write(&tokens, format!("ops {TOKEN}\n")).unwrap();
    node.signal(Signal::HUP);
    node.wait_for("reloaded the credentials of its HTTP server");
    assert_eq!(put(&address, TOKEN), "200");

    node.signal(Signal::TERM);
    let (code, log) = node.end();
    assert!(code == 0 && !log.contains(TOKEN), "{log}");
}

#[test]
fn certificate_of_a_node_names_its_host_and_the_shared_ones() {
    let place = TestDir::new();
    let run = |words: &str| place.run_bare(&words.split(' ').collect::<Vec<_>>());
    let init = "init-cluster --nodes n1=first.example:1 --out cluster --http-hosts all.example";
    refused(&run(&format!("{init}:7480")), 2, &["is not a host name"]);
    for command in [init, "init-node n2=db.example:1 --authority cluster"] {
        let made = run(command);
        assert_eq!(made.code, 0, "{}", made.err);
    }
    let config = fs::read_to_string(place.path("cluster/n2/node.toml")).unwrap();
    assert_eq!(quorate::Config::from_toml(&config).unwrap().http.allowed_hosts, ["all.example"]);
    let pem = fs::read_to_string(place.path("cluster/n2/node.pem")).unwrap();
    let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let der = STANDARD.decode(base64).unwrap();
    for host in [&b"db.example"[..], b"all.example", b"localhost", &[127, 0, 0, 1]] {
        assert!(der.windows(host.len()).any(|bytes| bytes == host), "{host:?}");
    }
}

#[test]
fn dev_prints_an_address_that_needs_no_token() {
    let place = TestDir::new();
    let mut command = place.bare();
    command.args(["dev", "--durability", "memory"]);
    let mut dev = Process::spawn(command);
    let address = address(&mut dev);
    let announced = format!(" n1 http://{address}/");
    dev.first(&announced, |line| line.ends_with(&announced).then_some(()));
    dev.first("readiness", |line| line.ends_with("n1 is ready").then_some(()));
    assert_eq!(put(&address, "none"), "200");
    dev.signal(Signal::TERM);
    assert_eq!(dev.end().0, 0);
}
