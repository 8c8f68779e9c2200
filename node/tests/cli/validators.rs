//! What the operators and auditors of validators can rely on.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::wait::wait_for_outcome;
use crate::common::writer::Observer;
use crate::common::{Ended, TestDir, refused};

fn run(place: &TestDir, line: &str) -> Ended {
    place.run_bare(&Vec::from_iter(line.split(' ')))
}

#[test]
fn approvals_in_turn_change_all_groups() {
    let cluster = Cluster::new(2, "quorum").with_patient_client();
    for file in [cluster.node_toml(1), cluster.node_toml(2), cluster.client_toml()] {
        let text = fs::read_to_string(&file).unwrap().replace("groups           =", "groups =");
        fs::write(file, text.replace("groups = 1", "groups = 3")).unwrap();
    }
    let nodes = cluster.serve_all();
    assert!(cluster.run(&["status", "--within", "2m"]).out.contains("no operators on n1, n2"));
    let approve = |node, within: &str| {
        let line = ["member", "power", "n1", "2", "--within", within];
        Ended::of(cluster.command_of(&cluster.client_of(&[node]), &line))
    };
    wait_for_outcome(|within| approve(1, within), |it| it.out.contains("this node has approved"));
    assert_eq!(approve(2, "2m").code, 0);
    cluster.close(nodes);

    let audit = run(&cluster.place, "audit --config cluster/n2/node.toml -o json").json();
    let groups = [&audit, &audit["other_groups"][0], &audit["other_groups"][1]];
    assert_eq!(groups.map(|group| group["epoch"].as_u64()), [Some(1); 3], "{audit}");
}

#[test]
fn log_time_leaves_out_an_outage_by_frozen_nodes() {
    const OUTAGE: Duration = Duration::from_secs(5);
    for driver in ["quorum", "raft"] {
        let cluster = Cluster::new(2, driver).with_patient_client();
        let (began, nodes) = (Instant::now(), cluster.serve_all());
        let observer = Observer::new(&cluster.client_toml());
        let log_time_after = |earlier| {
            cluster.ok(&["kv", "put", "a/b", "k", "v", "--within", "2m"]);
            observer.wait_for("the write", |all| {
                all.iter().map(|it| it.groups[0].log_time.as_ms()).max().filter(|it| *it > earlier)
            })
        };
        let before = log_time_after(0);
        nodes.iter().for_each(|node| node.signal(Signal::STOP));
        std::thread::sleep(OUTAGE);
        nodes.iter().for_each(|node| node.signal(Signal::CONT));
        let log_time = Duration::from_millis(log_time_after(before));
        assert!(log_time + OUTAGE / 2 < began.elapsed(), "{driver}: {log_time:?}");
    }
}

#[test]
fn refused_put_has_no_proof_and_an_old_tip_is_no_forgery() {
    let place = TestDir::new();
    let quorum =
        |line: &str| run(&place, &format!("--driver quorum --data-dir data --within 2m {line}"));
    // The history of the validator begins above height 1, as that of a trimmed log does.
    place.ok("--data-dir data kv put land/owners field eve");
    place.ok("--data-dir data driver switch --to quorum");
    assert_eq!(quorum("kv put land/owners house ann").code, 0);
    for key in ["house", "castle"] {
        assert_eq!(quorum(&format!("kv put land/owners {key} bob --if-revision 77")).code, 1);
    }
    refused(&quorum("kv get land/owners castle --proof proof"), 1, &["does not exist"]);
    assert_eq!(quorum("kv get land/owners house --proof proof").code, 0);
    let shown = quorum("audit proof").out;
    assert!(shown.contains("= \"ann\"") && shown.contains("effect   not proved"), "{shown}");

    assert_eq!(quorum("audit --export history").code, 0);
    for audited in ["data", "history"] {
        let with_tip =
            |height| quorum(&format!("audit {audited} --tip {height}:{}", "0".repeat(64)));
        refused(&with_tip(1), 3, &["neither confirm nor refute"]);
        refused(&with_tip(1000), 1, &["its tail is missing"]);
    }
}

#[test]
fn bundle_with_another_key_is_not_installed() {
    let place = TestDir::new();
    let card = |directory| {
        place.ok(&format!("validator init n1=127.0.0.1:1 --scheme hybrid --out {directory}"));
        let text = fs::read_to_string(place.path(&format!("{directory}/n1.card"))).unwrap();
        text.parse::<toml::Table>().unwrap()
    };
    let (own, false_one) = (card("own"), card("false"));
    for field in ["validator_key", "node_request", "client_requests"] {
        let mut swapped = own.clone();
        swapped[field] = false_one[field].clone();
        place.write("swapped.card", swapped.to_string());
        place.ok(&format!("init-cluster --cards swapped.card --out {field}"));
        refused(
            &run(&place, &format!("validator install {field}/n1.bundle --into own")),
            2,
            &["your"],
        );
        assert!(!place.path("own/node.pem").exists());
    }

    place.ok("init-cluster --cards own/n1.card --out cluster");
    place.ok("validator install cluster/n1.bundle --into own");
    place.ok("config check --config own/node.toml");
    refused(&run(&place, "init-node --card false/n1.card --authority cluster"), 2, &["--again"]);
    place.ok("init-node --card own/n1.card --authority cluster --again");
    assert!(place.ok("validator install cluster/n1.bundle --into own").contains("replaced"));
    let other_cluster = run(&place, "validator install validator_key/n1.bundle --into own");
    refused(&other_cluster, 2, &["another genesis"]);
}

#[test]
fn renewal_lets_neither_a_revoked_client_nor_a_second_key_of_the_node_in() {
    let (place, address) = (TestDir::new(), free_addresses(1).remove(0));
    for out in ["own", "other"] {
        place.ok(&format!("validator init n1={address} --out {out}"));
    }
    place.ok("init-cluster --cards own/n1.card --admin client,client@n1 --out cluster");
    let answer =
        |from| run(&place, &format!("init-node --card {from}/n1.card --again --authority cluster"));
    refused(&answer("other"), 2, &["the old one could still pose as n1"]);
    let install = || place.ok("validator install cluster/n1.bundle --into own");
    install();
    let mut serve = place.bare();
    serve.args(["serve", "--config", "own/node.toml"]);
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");
    let put = "--connect own/client/client.toml kv put a/b k v --within";
    place.ok(&format!("{put} 2m"));
    let revoke = "certs revoke --client client@n1 --authority cluster --within 2m";
    place.ok(&format!("--connect cluster/client/client.toml {revoke}"));
    assert!(answer("own").err.contains("client@n1 stays revoked"));
    install();
    wait_for_outcome(
        |within| run(&place, &format!("{put} {within}")),
        |it| it.code != 0 && it.err.contains("revoked"),
    );

    fs::remove_dir_all(place.path("own/client")).unwrap();
    place.ok("validator new-client client --card own/n1.card");
    answer("own");
    install();
    place.ok(&format!("{put} 2m"));
}

#[test]
fn rotation_keeps_the_administrator_in_and_ends_without_the_old_authority() {
    let (place, address) = (TestDir::new(), free_addresses(1).remove(0));
    place.ok(&format!("validator init n1={address} --out own"));
    place.ok("init-cluster --cards own/n1.card --admin client,client@n1 --out cluster");
    let install = || {
        place.ok("validator install cluster/n1.bundle --into own");
        let trusted = fs::read_to_string(place.path("own/client/authority.pem")).unwrap();
        trusted.matches("BEGIN").count()
    };
    assert_eq!(install(), 1);
    let mut serve = place.bare();
    serve.args(["serve", "--config", "own/node.toml"]);
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");
    place.ok("certs rotate --authority cluster");
    let write = || place.ok("--connect cluster/client/client.toml kv put a/b k v --within 1m");
    write();
    place.ok("init-node --card own/n1.card --again --authority cluster");
    assert_eq!(install(), 2);
    write();
    let revoke = "certs revoke --retired --authority cluster --within 2m";
    let revoked = run(&place, &format!("--connect cluster/client/client.toml {revoke}"));
    assert!(revoked.err.contains("installs cluster/n1.bundle again"), "{}", revoked.err);
    let read = |file| fs::read_to_string(place.path(file)).unwrap();
    assert_eq!(read("cluster/client/authority.pem"), read("cluster/authority.pem"));
    assert_eq!(install(), 1);
    place.ok("--connect own/client/client.toml kv put a/b k v --within 2m");
}

#[test]
fn card_with_the_keys_of_another_is_refused() {
    let place = TestDir::new();
    let [first, mut copied] = [1, 2].map(|n| {
        place.ok(&format!("validator init n{n}=127.0.0.1:{n} --out n{n}"));
        let text = fs::read_to_string(place.path(&format!("n{n}/n{n}.card"))).unwrap();
        text.parse::<toml::Table>().unwrap()
    });
    copied["client_requests"] = first["client_requests"].clone();
    place.write("copied.card", copied.to_string());
    place.ok("init-cluster --cards n1/n1.card --out cluster");
    let administrator = fs::read_to_string(place.path("cluster/client/client.toml")).unwrap();
    assert!(administrator.contains("confirm_answers  = true"), "{administrator}");
    fs::remove_file(place.path("cluster/n1.bundle")).unwrap();
    for line in [
        "init-cluster --cards n1/n1.card,copied.card --out other",
        "init-node --card copied.card --authority cluster",
    ] {
        refused(&run(&place, line), 2, &["was not made for client@n2"]);
    }
    place.ok("init-node --card n2/n2.card --authority cluster");
}

#[test]
fn card_with_the_host_of_another_needs_a_confirmation() {
    let place = TestDir::new();
    for (n, address) in [(1, "one.test:1"), (2, "two.test:1"), (3, "One.test:2")] {
        place.ok(&format!("validator init n{n}={address} --out n{n}"));
    }
    let founded = run(&place, "init-cluster --cards n1/n1.card,n3/n3.card --out both");
    assert!(founded.err.contains("n3 names the host of n1"), "{}", founded.err);
    place.ok("init-cluster --cards n1/n1.card --out cluster");
    place.ok("init-node --card n2/n2.card --authority cluster");
    let add = "init-node --card n3/n3.card --authority cluster";
    refused(&run(&place, add), 2, &["n3 names the host of n1", "--again"]);
    place.ok(&format!("{add} --again"));
}

#[test]
fn revocation_of_a_client_removes_its_signing_key() {
    let (place, address) = (TestDir::new(), free_addresses(1).remove(0));
    place.ok(&format!("init-cluster --driver quorum --signed-frames --nodes n1={address} --out c"));
    let keys = ["quorate-root", "client", "ann"]
        .map(|name| (name, place.ok(&format!("access keygen c/client/{name}.signing"))));
    let config = fs::read_to_string(place.path("c/client/client.toml")).unwrap();
    place.write(
        "c/client/client.toml",
        config.replace("\nkey_file", "\nsigning_key_file = 'client.signing'\nkey_file"),
    );
    let mut serve = place.bare();
    serve.args(["serve", "--config", "c/n1/node.toml"]);
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");
    let admin =
        |line: &str| place.ok(&format!("--connect c/client/client.toml {line} --within 2m"));
    for (name, key) in &keys {
        admin(&format!("access key {name} {}", key.trim()));
    }
    admin("access grant client * admin");
    for revocation in ["--client ann", "--again"] {
        admin(&format!("certs revoke {revocation} --authority c"));
        let listed = admin("access list -o json");
        assert_eq!(
            keys.each_ref().map(|(_, key)| listed.contains(key.trim())),
            [true, true, false],
            "{listed}"
        );
        // A recovery can bring the key back.
        admin(&format!("access key ann {}", keys[2].1.trim()));
    }
}

#[test]
fn renewals_in_a_consortium_leave_keys_with_their_owners() {
    let place = TestDir::new();
    place.ok("validator init n1=127.0.0.1:1 --out own");
    place.ok("init-cluster --cards own/n1.card --out cluster");
    place.ok("validator install cluster/n1.bundle --into own");
    let read = |file| fs::read_to_string(place.path(file)).unwrap();
    let before = read("own/node.pem");
    fs::rename(place.path("own/operator"), place.path("laptop")).unwrap();
    place.ok("init-node --card own/n1.card --again --authority cluster");
    let installed = run(&place, "validator install cluster/n1.bundle --into own");
    assert!(installed.code == 0 && installed.err.contains("operator@n1"), "{}", installed.err);
    assert!(
        read("own/node.pem") != before
            && read("own/operator/client.pem") != read("laptop/client.pem")
    );

    assert!(run(&place, "certs renew --authority cluster --node n1").err.contains("--card"));
    place.ok("certs renew --authority cluster --client auditor");
    assert!(read("cluster/auditor/client.toml").contains("confirm_answers  = true"));
}
