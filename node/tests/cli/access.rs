//! `quorate access`. The tests of the crate `quorate` cover the enforcement.

use serde_json::json;

use crate::common::process::{Cluster, Process};
use crate::common::{Ended, TestDir, refused};

#[test]
fn policy_is_changed_listed_and_kept_across_restarts() {
    let place = TestDir::new();
    let access = |words: &str| {
        place.run(&["access"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
    };
    refused(&access("grant shop acme read"), 2, &["ORG/PREFIX*"]);
    refused(&access("grant shop acme/* reed"), 2, &["read, write, watch, admin"]);
    assert_eq!(place.run(&["kv", "put", "acme/users", "7", "Ada"]).code, 0);

    assert_eq!(access("grant shop acme/o* read,write").out, "policy version 2: 1 rule\n");
    assert_eq!(access("limit --namespaces acme/* --stored-bytes 4096").code, 0);
    assert_eq!(access("check shop acme/orders").out, "read,write\n");
    assert_eq!(access("check shop acme/users").code, 1);
    refused(&access("revoke shop acme/orders"), 2, &["no rule", "exactly acme/orders"]);
    refused(&access("remove shop"), 2, &["without the last rule"]);

    let listed = access("list -o json").json();
    let rule = json!({ "principal": "shop", "namespaces": "acme/o*", "rights": ["read", "write"] });
    assert_eq!(listed["rules"], json!([rule]));
    assert_eq!(listed["limits"][0]["stored_bytes"], 4096);
    assert_eq!(access("limit --namespaces acme/* --total-bytes 8192").code, 0);
    assert!(access("list").out.contains("8192 bytes in all"));
    assert_eq!(access("disable -o json").json()["enforced"], false);
}

/// Starts a node on which the client `shop` has rights in the organisation `shop` only.
fn with_tenant() -> (Cluster, Vec<Process>) {
    let cluster = Cluster::with(1, "raft", &["--clients", "client,shop"]).with_patient_client();
    let nodes = cluster.serve_all();
    cluster.ok(&["access", "grant", "client", "*", "admin"]);
    cluster.ok(&["access", "grant", "shop", "shop/*", "read,write"]);
    (cluster, nodes)
}

fn as_shop(cluster: &Cluster, words: &str) -> Ended {
    let arguments: Vec<_> = words.split(' ').chain(["--within", "60s"]).collect();
    Ended::of(cluster.command_of(&cluster.place.path("cluster/shop/client.toml"), &arguments))
}

fn put_line(org: &str, key: usize) -> String {
    format!(
        "{{\"org\":\"{org}\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"{key:04}\",\"text\":\"v\"}}\n"
    )
}

#[test]
fn import_waits_under_a_rate_limit() {
    let (cluster, _nodes) = with_tenant();
    cluster.ok(&["access", "limit", "--principal", "shop", "--writes-per-second", "20"]);
    let lines: String = (0..50).map(|key| put_line("shop", key)).collect();
    cluster.place.write("lines", &lines);
    let import = as_shop(&cluster, "import lines -o json");
    assert_eq!((import.code, &import.json()["accepted"]), (0, &json!(50)), "{}", import.err);
    assert_eq!(cluster.ok(&["export"]).out, lines);
    assert_eq!(cluster.ok(&["kv", "put", "shop/n", "k", "v"]).out, "51\n", "each line once");
}

#[test]
fn missing_right_exits_with_5_in_every_command() {
    let (cluster, _nodes) = with_tenant();
    cluster.place.write("foreign", put_line("bank", 1));
    cluster.place.write("mixed", put_line("shop", 1) + &put_line("bank", 1));
    let commands = [
        "import foreign",
        "import mixed",
        "bench --time 1m",
        "bench --time 1m --reads 100",
        "export --org bank",
        "kv get bank/n k",
        "kv list bank/n",
        "kv del bank/n k",
        "kv limit 1000000",
        "txn bank/n get k",
        "watch bank/n",
        "events append bank/n s e",
        "events follow bank/n",
        "events follow bank/n --group g",
        "events archive bank/n --to archive",
        "events groups bank/n",
        "lock acquire bank/n l",
        "lock release bank/n l --token 1",
        "lock show bank/n",
        "lease grant bank/n",
        "elect bank/n e --observe",
        "namespace cancel shop/n",
        "access list",
        "access grant shop * read",
        "member set-data n1 text",
        "member transfer n1",
        "backup backups",
    ];
    let ended = commands.map(|words| (words, as_shop(&cluster, words)));
    let wrong: Vec<_> = ended.iter().filter(|(_, ended)| ended.code != 5).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(cluster.ok(&["export"]).out, put_line("shop", 1));
}

#[test]
fn denied_line_does_not_make_an_import_commit_the_others_one_by_one() {
    let (cluster, _nodes) = with_tenant();
    let line = |key| put_line(if key % 500 == 7 { "bank" } else { "shop" }, key);
    cluster.place.write("lines", (0..1000).map(line).collect::<String>());
    assert_eq!(as_shop(&cluster, "import lines").code, 5);
    assert_eq!(cluster.ok(&["export"]).out.lines().count(), 998);
    let status = cluster.ok(&["status", "-o", "json"]).json();
    let batches = status["nodes"][0]["groups"][0]["applied"].as_u64().unwrap();
    assert!(batches < 200, "{batches}");
}

#[test]
fn many_organisations_are_listed_and_exported_as_far_as_the_rules_allow() {
    let (cluster, _nodes) = with_tenant();
    // More organisations than one call holds, and between them one with several pages.
    let keys = |org: usize| (0..if org == 300 { 1500 } else { 1 }).map(move |key| (org, key));
    let lines = (0..600).flat_map(keys).map(|(org, key)| put_line(&format!("o{org:03}"), key));
    let lines = lines.collect::<String>() + &put_line("shop", 0);
    cluster.place.write("lines", &lines);
    cluster.ok(&["import", "lines"]);
    assert!(cluster.ok(&["export"]).out == lines);
    assert_eq!(cluster.ok(&["namespace", "list"]).out.lines().count(), 601);
    assert_eq!(as_shop(&cluster, "export").out, put_line("shop", 0));
    assert_eq!(as_shop(&cluster, "namespace list").out.lines().count(), 1);

    cluster.ok(&["access", "grant", "shop", "o001/n", "read"]);
    refused(&as_shop(&cluster, "export"), 5, &["o001"]);
}
