//! With default settings, no command loses data, acts on another target, or hides a partial result.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use crate::common::process::{Cluster, free_addresses};
use crate::common::wait::wait_until;
use crate::common::{Ended, TestDir, refused};

/// Runs a command line, with these variables and no further option.
fn run(place: &TestDir, variables: &[(&str, &str)], line: &str) -> Ended {
    let mut command = place.bare();
    command.envs(variables.iter().copied()).args(line.split(' '));
    Ended::of(command)
}

#[track_caller]
fn ok(place: &TestDir, line: &str) -> String {
    let ended = run(place, &[], line);
    assert_eq!(ended.code, 0, "{line}: {}{}", ended.out, ended.err);
    ended.out
}

#[test]
fn lone_founder_that_has_lost_its_data_waits_until_it_is_added_again() {
    let cluster = Cluster::new(1, "raft");
    for file in [cluster.node_toml(1), cluster.place.path("cluster/cluster.toml")] {
        let text = fs::read_to_string(&file).unwrap();
        let groups = text.lines().find(|it| it.starts_with("groups")).unwrap();
        fs::write(file, text.replace(groups, &format!("{groups}\nadded_groups = 1"))).unwrap();
    }
    let mut first = cluster.serve(1);
    first.wait_for("is ready");
    cluster.ok(&["kv", "put", "a/b", "old", "1"]);
    cluster.ok(&["namespace", "move", "a/b", "--to", "g1"]);
    let mut others = Vec::new();
    for (node, address) in (2..).zip(free_addresses(2)) {
        ok(&cluster.place, &format!("init-node n{node}={address} --authority cluster"));
        others.push(cluster.serve(node));
        cluster.ok(&["member", "add", &format!("n{node}={address}")]);
        for file in [cluster.client_toml(), cluster.node_toml(1)] {
            let text = fs::read_to_string(&file).unwrap();
            fs::write(file, format!("{text}{node} = \"{address}\"\n")).unwrap();
        }
    }
    first.kill();
    fs::remove_dir_all(cluster.place.path("cluster/n1/data")).unwrap();

    let mut again = cluster.serve(1);
    again.wait_for("another data directory has founded it");
    assert_eq!(cluster.ok(&["kv", "get", "a/b", "old"]).out, "1");
    cluster.ok(&["member", "remove", "n1"]);
    cluster.ok(&["member", "add", &format!("n1={}", cluster.addresses[0])]);
    again.wait_for("is ready");
}

#[test]
fn start_on_existing_data_uses_up_the_permit() {
    let cluster = Cluster::new(1, "raft");
    ok(&cluster.place, "--config cluster/n1/node.toml --driver local kv put a/b k v");
    ok(&cluster.place, "--config cluster/n1/node.toml driver switch --to raft");
    cluster.close(cluster.serve_all());
    fs::remove_dir_all(cluster.place.path("cluster/n1/data")).unwrap();
    cluster.serve(1).wait_for("another data directory has founded it");
}

#[test]
fn founders_wait_after_the_deadline_of_their_permits() {
    for nodes in [1, 2] {
        let cluster = Cluster::new(nodes, "raft");
        fs::write(cluster.place.path("cluster/n1/node.founding"), "until = 1700000000\n").unwrap();
        cluster.serve(1).wait_for("has expired");
    }
}

#[test]
fn flag_chooses_the_directory_although_a_variable_names_a_cluster() {
    let (place, cluster) = (TestDir::new(), [("QUORATE_CONNECT", "absent.toml")]);
    place.write("copy.toml", "[node]\ndata_dir = \"copy\"\n");
    assert_eq!(run(&place, &cluster, "--config copy.toml kv put a/b k v").code, 0);
    assert_eq!(run(&place, &cluster, "kv get a/b k --data-dir copy").out, "v");
    let both = [cluster[0], ("QUORATE_CONFIG", "copy.toml")];
    refused(&run(&place, &both, "kv del a/b k"), 2, &["unset one of them"]);
    refused(&run(&place, &[], "--connect absent.toml backup list x"), 2, &["--connect"]);
}

#[test]
fn lock_needs_a_named_target_even_beside_a_default_directory() {
    let place = TestDir::new();
    ok(&place, "kv put a/b k v");
    for line in ["lock run a/b job -- true", "lease run a/b -- true", "elect a/b job -- true"] {
        refused(&run(&place, &[], line), 125, &["--connect", "--data-dir"]);
        ok(&place, &format!("--data-dir quorate-data {line}"));
    }
}

#[test]
fn path_that_is_meant_for_another_program_creates_nothing() {
    let place = TestDir::new();
    ok(&place, "kv put a/b k v");
    fs::create_dir(place.path("etc")).unwrap();
    for path in ["ann@nas:/srv", "~/x", "$DATA/x"] {
        place.write("etc/data.toml", format!("node.data_dir = {path:?}"));
        place.write("etc/backup.toml", format!("backup.url = {path:?}"));
        for line in [
            &format!("backup {path}"),
            &format!("--data-dir {path} kv put a/b k v"),
            &format!("driver switch --to raft --backup {path}"),
            &format!("dev --dir {path}"),
            &format!("init-cluster --nodes n1=127.0.0.1:1 --out {path}"),
            "--config etc/data.toml kv put a/b k v",
            "--config etc/backup.toml config check",
        ] {
            refused(&run(&place, &[], line), 2, &["`./`"]);
        }
        assert!(!place.path(path).exists() && !place.path("etc").join(path).exists());
    }
    ok(&place, "--data-dir ./old:1 kv put a/b k v");
    assert_eq!(ok(&place, "--data-dir old:1 kv get a/b k"), "v");
    ok(&place, "backup ./backup-10:30");
}

#[test]
fn node_starts_with_an_unusual_location_of_backups_and_reports_it() {
    let cluster = Cluster::new(1, "raft");
    let mut command = cluster.serve_command(1);
    command.env("QUORATE_BACKUP_URL", "nas:/srv");
    let mut node = crate::common::process::Process::spawn(command);
    node.wait_for("this node makes no backups");
    cluster.ok(&["kv", "put", "a/b", "k", "v"]);
}

#[test]
fn audit_takes_no_genesis_from_the_audited_file_which_only_its_owner_can_read() {
    let place = TestDir::new();
    for directory in ["real", "other"] {
        ok(&place, &format!("--driver quorum --data-dir {directory} kv put a/b k v"));
    }
    ok(&place, "--driver quorum --data-dir other kv get a/b k --proof proof");
    ok(&place, "--driver quorum --data-dir other audit --export history");
    ok(&place, "--driver quorum --data-dir other export --out keys");
    for file in ["proof", "history"] {
        refused(&run(&place, &[], &format!("audit {file}")), 2, &["--genesis"]);
        let audit =
            |node| run(&place, &[], &format!("audit {file} --driver quorum --data-dir {node}"));
        assert_eq!((audit("real").code, audit("other").code), (1, 0));
    }
    for file in ["proof", "history", "keys"] {
        assert_eq!(fs::metadata(place.path(file)).unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn export_and_list_show_no_part_of_a_transaction_that_a_slow_reader_meets() {
    let cluster = Cluster::new(1, "raft");
    let _node = cluster.serve_all();
    let rows = String::from_iter((0..3000).map(|it| format!("m{it:05},{}\n", "x".repeat(200))));
    cluster.place.write("rows.csv", format!("id,note\n{rows}"));
    cluster.ok(&["import", "rows.csv", "--into", "a/b", "--key", "id"]);
    cluster.ok(&["kv", "put", "a/c", "next", "namespace"]);
    for (line, count) in [("export", 3003), ("export --namespace a/b", 3002), ("kv list a/b", 3002)]
    {
        cluster.ok(&["txn", "a/b", "put", "a", "before", "put", "z", "before", "del", "y"]);
        let mut command = cluster.command(&Vec::from_iter(line.split(' ')));
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.next().unwrap().contains("before"));
        cluster.ok(&["txn", "a/b", "put", "a", "after", "put", "y", "after", "del", "z"]);
        let rest = Vec::from_iter(lines);
        assert!(child.wait().unwrap().success());
        let with = |word| rest.iter().filter(|it| it.contains(word)).count();
        assert_eq!((rest.len() + 1, with("before"), with("after")), (count, 1, 0), "{line}");
    }
}

#[test]
fn export_names_what_it_omits_on_a_node_and_through_a_client() {
    let cluster = Cluster::new(1, "local");
    let node = cluster.serve_all();
    cluster.ok(&["kv", "put", "a/keys", "k", "v"]);
    cluster.ok(&["lock", "acquire", "a/keys", "held", "--holder", "ann", "--ttl", "10m"]);
    cluster.ok(&["kv", "put", "b/brief", "k", "v", "--ttl", "1h"]);
    for namespace in ["c/orders", "d/orders"] {
        cluster.ok(&["events", "append", namespace, "order-7", "paid"]);
    }
    let check = |target: &str| {
        let export = |options: &str| run(&cluster.place, &[], &format!("{target} export{options}"));
        let all = export("");
        assert_eq!((all.code, all.out.lines().count()), (1, 2), "{}", all.err);
        let names = "`events` in c/orders and 1 more; the time to live of 1 of its keys";
        assert!(all.err.contains(names), "{}", all.err);
        let scopes = [" --keys-only", " --org a", " --org b", " --org c", " --namespace d/orders"];
        assert_eq!(scopes.map(|it| export(it).code), [0, 0, 1, 1, 1]);
    };
    check("--connect cluster/client/client.toml");
    cluster.close(node);
    check("--config cluster/n1/node.toml");
}

#[test]
fn verify_vouches_only_for_data_with_an_inventory_which_all_commands_write() {
    let place = TestDir::new();
    ok(&place, "--data-dir data kv put a/b k v");
    ok(&place, "--data-dir data backup backups");
    for line in [
        "--data-dir data driver switch --to raft",
        "--data-dir data --driver raft recover --survivor n1 --accept-data-loss",
        "--data-dir restored restore backups",
    ] {
        ok(&place, line);
        ok(&place, &format!("--data-dir {} verify", line.split(' ').nth(1).unwrap()));
    }
    fs::remove_dir_all(place.path("restored/switched-4294967295")).unwrap();
    let verified = run(&place, &[], "--data-dir restored verify");
    assert!(verified.code == 1 && verified.out.contains("may be incomplete"), "{}", verified.out);
    ok(&place, "--data-dir restored kv get a/b k");
    ok(&place, "--data-dir restored verify");
}

#[test]
fn revoking_an_unknown_client_takes_effect_but_does_not_succeed() {
    let cluster = Cluster::with(1, "raft", &["--clients", "client,shop"]);
    let _node = cluster.serve_all();
    fs::rename(cluster.place.path("cluster/shop"), cluster.place.path("stolen")).unwrap();
    let revoked = cluster.run(&["certs", "revoke", "--client", "shop", "--authority", "cluster"]);
    refused(&revoked, 1, &["check the spelling"]);
    assert_ne!(
        run(&cluster.place, &[], "--connect stolen/client.toml --within 2s kv put a/b k v").code,
        0
    );
}

#[test]
fn full_export_of_a_client_that_may_read_only_a_part_does_not_succeed() {
    let cluster = Cluster::with(1, "raft", &["--clients", "client,shop"]);
    let _node = cluster.serve_all();
    cluster.ok(&["kv", "put", "other/b", "k", "v"]);
    cluster.ok(&["kv", "put", "shop/b", "k", "v"]);
    let export = |options: &str| {
        let line = format!("--connect cluster/shop/client.toml --within 1m export{options}");
        let ended = run(&cluster.place, &[], &line);
        (ended.code, ended.out.lines().count())
    };
    assert_eq!(export(""), (1, 0));
    cluster.ok(&["access", "grant", "shop", "shop/*", "read"]);
    assert_eq!(["", " --keys-only", " --org shop"].map(export), [(1, 1), (1, 1), (0, 1)]);
    cluster.ok(&["access", "grant", "shop", "*", "read"]);
    assert_eq!(export(""), (0, 2));
}

#[test]
fn export_and_list_stop_if_the_earlier_keys_are_gone() {
    let cluster = Cluster::new(1, "raft");
    let mut command = cluster.serve_command(1);
    command.env("QUORATE_RETAIN_HISTORY_BYTES", "0");
    let mut node = crate::common::process::Process::spawn(command);
    node.wait_for("is ready");
    let rows = String::from_iter((0..3000).map(|it| format!("m{it:05},{}\n", "x".repeat(200))));
    cluster.place.write("rows.csv", format!("id,note\n{rows}"));
    cluster.ok(&["import", "rows.csv", "--into", "a/b", "--key", "id"]);
    for line in [&["export"][..], &["kv", "list", "a/b"]] {
        let mut command = cluster.command(line);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        lines.next();
        cluster.ok(&["txn", "a/b", "put", "a", "new", "put", "z", "new"]);
        cluster.ok(&["kv", "put", "a/b", "y", "new"]);
        assert!(lines.count() < 2999);
        refused(&Ended::from(child.wait_with_output().unwrap()), 1, &["the output is incomplete"]);
    }
}

#[test]
fn generated_client_follows_a_growing_set_of_validators_and_reads_locally_from_one() {
    let cluster = Cluster::new(1, "quorum").with_patient_client();
    let read = |file: &str| fs::read_to_string(cluster.place.path(file)).unwrap();
    assert!(read("cluster/genesis.toml").contains("signed_frames"));
    assert!(read("cluster/client/client.toml").contains("confirm_answers"));
    let _first = cluster.serve_all();
    let mut others = Vec::new();
    let operator = cluster.client_of(&[1]);
    for (node, address) in (2..).zip(free_addresses(2)) {
        ok(&cluster.place, &format!("init-node n{node}={address} --authority cluster"));
        others.push(cluster.serve(node));
        let text = fs::read_to_string(&operator).unwrap();
        fs::write(&operator, format!("{text}{node} = \"{address}\"\n")).unwrap();
    }
    let approve = |node| {
        let (file, change) = (operator.display(), format!("cluster/n{node}/join.change"));
        ok(&cluster.place, &format!("--connect {file} --within 2m member approve {change}"))
    };
    // A node that has yet to be added does not hold the command up.
    assert!(approve(2).contains("n3     has not answered"));
    approve(3);
    // The client's file lists only n1, which no longer suffices to confirm an answer.
    cluster.ok(&["kv", "put", "a/b", "k", "v"]);
    assert_eq!(cluster.ok(&["kv", "get", "a/b", "k"]).out, "v");
    wait_until(|| cluster.ok(&["kv", "list", "a/b", "--local"]).out.contains('k'));
    drop(others);
    assert_eq!(cluster.ok(&["kv", "get", "a/b", "k", "--local"]).out, "v");
}
