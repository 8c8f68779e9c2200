//! `examples/bank.rs` as real processes.

use std::fs;

use super::tellers::{Tellers, balances};
use crate::common::process::{Cluster, Process};
use crate::common::wait::wait_until;
use crate::common::writer::Observer;
use crate::common::{Ended, TestDir, example, refused};

pub(super) fn cluster(nodes: usize, driver: &str) -> Cluster {
    Cluster::in_place(TestDir::of_example("bank"), nodes, driver, &[]).with_patient_client()
}

/// Returns what `transfer` prints if ann has this balance.
pub(super) fn ann_has(balance: i64) -> String {
    format!("{{\"ann\": {balance}, \"mint\": -{balance}}}\n")
}

#[test]
fn each_transfer_is_applied_once_when_leaders_are_killed_under_load() {
    let cluster = cluster(3, "raft");
    let mut nodes = cluster.serve_all();
    let (observer, tellers) = (Observer::new(&cluster.client_toml()), Tellers::start(&cluster));
    for _ in 0..3 {
        let leader = observer.whole(3);
        tellers.await_transfers();
        nodes[leader as usize - 1].kill();
        tellers.await_transfers();
        nodes[leader as usize - 1] = cluster.serve(leader);
    }
    let mut expected = tellers.stop();
    expected.insert("mint".into(), -expected.values().sum::<i64>());
    assert_eq!(balances(&cluster.client_toml()), expected);
    observer.same_history(3);
    cluster.close(nodes);
}

#[test]
fn configuration_alone_selects_the_driver() {
    for (driver, count) in [("local", 1), ("raft", 3), ("quorum", 4)] {
        let cluster = cluster(count, driver);
        let nodes = cluster.serve_all();
        assert_eq!(cluster.ok(&["transfer", "mint", "ann", "7"]).out, ann_has(7), "{driver}");
        refused(&cluster.run(&["transfer", "ann", "bob", "9"]), 1, &["bank: ann lacks 2"]);
        cluster.ok(&["backup", "saved"]);
        cluster.close(nodes);

        let place = &cluster.place;
        place.ok("rehearse --config cluster/n1/node.toml");
        if driver == "quorum" {
            place.ok("audit --config cluster/n1/node.toml");
        }
        place.ok("restore saved");
        assert_eq!(place.ok("transfer mint ann 1"), ann_has(8), "{driver}");
    }
}

#[test]
fn embedded_bank_grows_into_a_cluster_and_recovers_from_one_node() {
    let place = TestDir::of_example("bank");
    assert_eq!(place.ok("transfer mint ann 1"), ann_has(1));
    assert!(place.ok("driver switch --to raft").contains("acme/accounts at revision"));
    let addresses = crate::common::process::free_addresses(2);
    let nodes = format!("n1={},n2={}", addresses[0], addresses[1]);
    let grow = ["init-cluster", "--from", "quorate-data", "--nodes", &nodes, "--out", "cluster"];
    let grown = place.run_bare(&grow);
    assert!(grown.code == 0 && !grown.err.contains("could not be checked"), "{grown:?}");

    let cluster = Cluster { place, addresses }.with_patient_client();
    let mut nodes = [cluster.serve(1), cluster.serve(2)];
    nodes[0].wait_for("is ready");
    cluster.ok(&["member", "add", &format!("n2={}", cluster.addresses[1])]);
    assert_eq!(cluster.ok(&["transfer", "mint", "ann", "1"]).out, ann_has(2));
    drop(nodes);

    let place = &cluster.place;
    place.ok("recover --survivor n2 --accept-data-loss --config cluster/n2/node.toml");
    assert_eq!(place.ok("transfer mint ann 1 --config cluster/n2/node.toml"), ann_has(3));
}

#[test]
fn stock_binary_manages_the_types_of_a_cluster_but_cannot_open_its_data() {
    let cluster = cluster(1, "local");
    let nodes = cluster.serve_all();
    cluster.ok(&["transfer", "mint", "ann", "1"]);
    let stock = |line: &str| {
        let mut command = cluster.place.bare_of(env!("CARGO_BIN_EXE_quorate"));
        command.env("QUORATE_CONNECT", cluster.client_toml()).args(line.split(' '));
        Ended::of(command)
    };
    let listed = stock("type list").out;
    assert!(listed.starts_with("g0\tbank\tversion 1\t1 values\t"), "{listed}");
    let listed = stock("type list -o json").json();
    assert!(listed["active_version"] == 1 && listed["is_current"] == true, "{listed}");
    assert_eq!(stock("type activate bank").out, "activated bank\n");
    refused(&stock("type activate bnak"), 2, &["bnak", "bank"]);
    assert_eq!(stock("backup saved").code, 0);
    cluster.close(nodes);
    refused(&stock("verify --config cluster/n1/node.toml"), 3, &["no type `bank`", "App"]);
}

#[test]
fn errors_of_an_own_command_have_the_stock_exit_codes() {
    let place = TestDir::of_example("bank");
    let cluster = Cluster::in_place(place, 1, "local", &["--clients", "client,guest"]);
    let transfer = ["transfer", "mint", "ann", "1"];
    refused(&cluster.run(&transfer[..3]), 2, &["<AMOUNT>"]);
    refused(&cluster.run(&[&transfer[..], &["--within", "100ms"]].concat()), 4, &["bank: "]);

    let cluster = cluster.with_patient_client();
    let _nodes = cluster.serve_all();
    let config = ["--config", "cluster/n1/node.toml"];
    assert_ne!(cluster.place.run_bare(&[&transfer[..], &config].concat()).code, 0);
    cluster.ok(&["access", "grant", "client", "*", "read,write,admin"]);
    cluster.ok(&["access", "grant", "guest", "acme/*", "read"]);
    let guest = cluster.place.path("cluster/guest/client.toml");
    refused(&Ended::of(cluster.command_of(&guest, &transfer)), 5, &["`bank access grant`"]);
}

#[cfg(feature = "http")]
#[test]
fn served_bank_answers_http_and_makes_scheduled_backups() {
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::PermissionsExt as _;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";
    let cluster = cluster(1, "raft");
    let more = "[http]\nlisten = '127.0.0.1:0'\ntls = 'off'\ntokens_file = 'tokens'\n\
                [backup]\nurl = 'saved'\n";
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    fs::write(cluster.node_toml(1), config + more).unwrap();
    let tokens = cluster.place.write("cluster/n1/tokens", format!("client {TOKEN}\n"));
    fs::set_permissions(tokens, fs::Permissions::from_mode(0o600)).unwrap();
    let mut node = cluster.serve(1);
    let address = node.first("an address", |line| Some(line.split_once("http://")?.1.to_owned()));
    node.first("ready", |line| line.contains("is ready").then_some(()));

    let body = r#"{"Transfer": {"from": "mint", "to": "ann", "amount": 5}}"#;
    for _ in 0..2 {
        let mut socket = std::net::TcpStream::connect(&address).unwrap();
        let request = format!(
            "POST /v1/ns/acme/accounts/state/bank?within_ms=60000 HTTP/1.0\r\n\
             Authorization: Bearer {TOKEN}\r\nIdempotency-Key: once\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(r#""reply":{"Ok":null}"#), "{answer}");
    }
    assert_eq!(cluster.ok(&["transfer", "mint", "ann", "1"]).out, ann_has(6));
    wait_until(|| cluster.place.run_bare(&["backup", "verify", "cluster/n1/saved"]).code == 0);
}

#[test]
fn restored_copy_holds_its_effects_until_the_operator_releases_them() {
    let cluster = Cluster::in_place(TestDir::of_example("bank_v2"), 1, "raft", &[]);
    let (cluster, copy) = (cluster.with_patient_client(), "--config cluster/n1/node.toml");
    let place = &cluster.place;
    for amount in [5, 6] {
        place.ok(&format!("transfer mint ann {amount} {copy}"));
    }
    place.ok(&format!("backup saved {copy}"));
    fs::remove_dir_all(place.path("cluster/n1/data")).unwrap();
    place.ok(&format!("restore saved --keep-identity {copy}"));
    for check in ["verify", "rehearse"] {
        let ended = place.run_bare(&[check, "--config", "cluster/n1/node.toml"]);
        assert!(ended.code == 0 && !ended.err.contains("notice"), "{ended:?}");
    }
    let mut node = cluster.serve(1);
    node.wait_for("are held");
    assert_eq!(
        cluster.ok(&["type", "discard-effects", "bank", "acme/accounts"]).out,
        "discarded 2 effects\n"
    );
    cluster.ok(&["transfer", "mint", "ann", "7"]);
    assert_eq!(cluster.ok(&["type", "release-effects"]).out, "released the effects\n");
    node.wait_for("ann has received 7");
    assert_eq!(cluster.ok(&["type", "release-effects"]).out, "no effects were held\n");
}

#[test]
fn copy_of_older_data_holds_the_effects_of_a_later_type_in_a_later_group() {
    let cluster = Cluster::in_place(TestDir::of_example("bank_v2"), 1, "raft", &[]);
    let (cluster, copy) = (cluster.with_patient_client(), "--config cluster/n1/node.toml");
    let place = &cluster.place;
    for line in ["kv put acme/accounts key value", "backup saved"] {
        let mut older = place.bare_of(example("bank"));
        older.args(line.split(' ').chain(copy.split(' ')));
        assert_eq!(Ended::of(older).code, 0, "{line}");
    }
    fs::remove_dir_all(place.path("cluster/n1/data")).unwrap();
    place.ok(&format!("restore saved --keep-identity {copy}"));
    let mut serve = cluster.serve_command(1);
    serve.env("QUORATE_SHARD_ADDED_GROUPS", "1");
    let mut node = Process::spawn(serve);
    wait_until(|| cluster.run(&["type", "list"]).out.matches("\tversion 2\t").count() == 2);
    cluster.ok(&["namespace", "move", "acme/accounts", "--to", "g1"]);
    cluster.ok(&["transfer", "mint", "ann", "7"]);
    let sign = |it: &String| (it.contains("are held") || it.contains("notice")).then(|| it.clone());
    assert!(node.first("an effect", sign).contains("are held"));
    assert_eq!(cluster.ok(&["type", "release-effects"]).out, "released the effects\n");
    node.wait_for("ann has received 7");
}
