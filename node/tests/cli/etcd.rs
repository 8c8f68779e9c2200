//! The etcd API of real processes, through its JSON gateway.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::process::{Cluster, Process};
use crate::common::wait::wait_until;
use crate::common::{Ended, TestDir, refused};

const OPEN: &str = "[etcd]\nlisten = '127.0.0.1:0'\ntls = 'off'\nanonymous_principal = 'client'\n";

fn address(process: &mut Process) -> String {
    let found = |line: &String| Some(line.split_once("the etcd API at http://")?.1.to_owned());
    process.first("the address of the etcd API", found)
}

fn send(address: &str, request: &str) -> String {
    let (mut socket, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    socket.write_all(request.as_bytes()).unwrap();
    socket.read_to_string(&mut answer).unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.into()
}

fn call(address: &str, method: &str, request: &Value) -> Value {
    let body = request.to_string();
    let head = format!("POST /v3/kv/{method} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    serde_json::from_str(&send(address, &(head + &body))).unwrap()
}

/// Repeats a call while the cluster is unavailable.
fn until_available(address: &str, method: &str, request: &Value) -> Value {
    let answer = std::cell::RefCell::new(Value::Null);
    wait_until(|| {
        answer.replace(call(address, method, request));
        answer.borrow()["code"] != 14
    });
    answer.into_inner()
}

fn open_api(cluster: &Cluster) {
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    fs::write(cluster.node_toml(1), config + OPEN).unwrap();
}

fn revision(answer: &Value) -> u64 {
    answer["header"]["revision"].as_str().unwrap_or_else(|| panic!("{answer}")).parse().unwrap()
}

#[test]
fn dev_prints_the_endpoint_and_counts_its_requests() {
    let place = TestDir::new();
    let mut command = place.bare();
    command.args(["dev", "--durability", "memory"]);
    let mut dev = Process::spawn(command);
    let address = address(&mut dev);
    let line = format!("etcdctl --endpoints {address} put hello world");
    dev.first(&line, |it| it.ends_with(&line).then_some(()));
    assert_eq!(revision(&until_available(&address, "put", &json!({ "key": "YQ==" }))), 2);
    let http = dev.first("HTTP", |line| Some(line.split_once(" n1 serves http://")?.1.to_owned()));
    let get = |path| send(&http, &format!("GET {path} HTTP/1.0\r\n\r\n"));
    assert!(get("/metrics").contains("\nquorate_etcd_requests_total{method=\"Put\"} "));
    assert!(get("/").contains("etcd requests"));
    dev.signal(Signal::TERM);
    assert_eq!(dev.end().0, 0);
}

#[test]
fn export_misses_the_keys_of_etcd_clients_but_not_the_urls_of_the_members() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    open_api(&cluster);
    let mut nodes = cluster.serve_all();
    let address = address(&mut nodes[0]);
    wait_until(|| cluster.ok(&["namespace", "list"]).out.contains("quorate/etcd-urls"));
    cluster.ok(&["export"]);
    until_available(&address, "put", &json!({ "key": "YQ==" }));
    refused(&Ended::of(cluster.command(&["export"])), 1, &["the data of `etcd`"]);
}

#[test]
fn restore_keeps_the_keys_and_compacts_the_lost_revisions() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    open_api(&cluster);
    let (key, mut node) = (json!({ "key": "YQ==" }), cluster.serve(1));
    let before = address(&mut node);
    let saved = revision(&until_available(&before, "put", &key)).to_string();
    cluster.ok(&["backup", "backups"]);
    let lost = revision(&until_available(&before, "put", &key));
    node.kill();
    fs::remove_dir_all(cluster.place.path("cluster/n1/data")).unwrap();
    let restore = ["restore", "backups", "--keep-identity", "--config", "cluster/n1/node.toml"];
    let restored = cluster.place.run_bare(&restore);
    assert!(restored.code == 0 && restored.err.contains("--short-revisions"), "{restored:?}");
    let short = ["recover", "--survivor", "n1", "--accept-data-loss", "--short-revisions"];
    let too_late = cluster.place.run_bare(&[&short, &restore[3..]].concat());
    assert!(too_late.code != 0 && too_late.err.contains("must never fall"), "{too_late:?}");
    fs::remove_dir_all(cluster.place.path("cluster/n1/data")).unwrap();
    let restored = cluster.place.run_bare(&[&restore, &short[4..]].concat());
    assert!(restored.code == 0 && restored.err.contains("earlier restore"), "{restored:?}");

    let mut node = cluster.serve(1);
    let after = address(&mut node);
    let found = until_available(&after, "range", &key);
    assert!(
        (lost + 1..10_u64.pow(14)).contains(&revision(&found))
            && found["kvs"][0]["mod_revision"] == saved,
        "{found}"
    );
    let old = until_available(&after, "range", &json!({ "key": "YQ==", "revision": lost }));
    assert_eq!(old["message"], "etcdserver: mvcc: required revision has been compacted");
}

#[test]
fn gateway_beside_a_client_signs_the_writes_that_a_validator_cannot() {
    let options = ["--signed-frames", "--fault-model", "crash"];
    let cluster = Cluster::with(2, "quorum", &options).with_patient_client();
    open_api(&cluster);
    let mut nodes = cluster.serve_all();
    let config = fs::read_to_string(cluster.client_toml()).unwrap();
    let signing = config.replace("[client]\n", "[client]\nsigning_key_file = 'signing.key'\n");
    fs::write(cluster.client_toml(), signing).unwrap();
    let keygen = |file| cluster.place.run_bare(&["access", "keygen", file]).out;
    let keys =
        [("quorate-root", keygen("root.key")), ("client", keygen("cluster/client/signing.key"))];
    for (principal, public) in keys {
        cluster.ok(&["access", "key", principal, public.trim()]);
    }
    cluster.ok(&["access", "grant", "client", "*", "admin"]);
    let (key, on_node) = (json!({ "key": "YQ==" }), address(&mut nodes[0]));
    assert_eq!(until_available(&on_node, "put", &key)["message"], "etcdserver: permission denied");

    let gateway = ["etcd-gateway", "--listen", "127.0.0.1:0"];
    refused(&Ended::of(cluster.command(&gateway)), 2, &["http.certificate_file"]);
    refused(&cluster.place.run_bare(&gateway), 2, &["needs --connect"]);
    let mut beside = Process::spawn(cluster.command(&[&gateway[..], &["--open"]].concat()));
    let written = revision(&until_available(&address(&mut beside), "put", &key));
    assert_eq!(revision(&until_available(&on_node, "range", &key)), written);
    beside.signal(Signal::TERM);
    assert_eq!(beside.end().0, 0);
}
