//! `quorate status` shows the problems of the nodes, and a split cluster.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use crate::common::Ended;
use crate::common::process::Cluster;

#[test]
fn failed_reload_shows_in_log_and_status_until_a_reload_succeeds() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let mut node = cluster.serve_all().remove(0);
    let status = |output| cluster.ok(&["status", "--within", "60s", "-o", output]);
    let has_problem = || status("json").out.contains("certificate_reload_failed");
    let certificate = cluster.place.path("cluster/n1/node.pem");
    let intact = fs::read(&certificate).unwrap();

    fs::write(&certificate, "").unwrap();
    node.signal(Signal::HUP);
    node.wait_for("has the problem certificate_reload_failed");
    let text = status("text").out;
    assert!(text.contains("problem on n1: cannot reload the TLS certificates"), "{text}");
    assert!(has_problem());

    // Only a principal that may monitor the node learns of its problems.
    cluster.ok(&["access", "revoke", "*", "quorate/status"]);
    let renew = ["certs", "renew", "--authority", "cluster", "--client", "shop"];
    assert_eq!(cluster.place.run_bare(&renew).code, 0);
    let shop = cluster.place.path("cluster/shop/client.toml");
    let hidden = Ended::of(cluster.command_of(&shop, &["status", "--within", "60s", "-o", "json"]));
    assert_eq!(hidden.json()["nodes"][0]["problems"], json!([]));

    fs::write(&certificate, intact).unwrap();
    node.signal(Signal::HUP);
    node.wait_for("no longer has the problem certificate_reload_failed");
    assert!(!has_problem());
}

#[test]
fn nodes_that_return_after_a_recovery_are_reported_as_a_split() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let nodes = cluster.serve_all();
    let status = |output| cluster.run(&["status", "--within", "60s", "-o", output]);
    cluster.ok(&["kv", "put", "shop/orders", "k", "v", "--within", "60s"]);
    let whole = status("json").json();
    assert_eq!((&whole["split"], &whole["nodes"][0]["timeline"]), (&json!([]), &json!("first")));
    cluster.close(nodes);

    let recover = "recover --survivor n1 --accept-data-loss --config cluster/n1/node.toml";
    let recovered = cluster.place.run_bare(&recover.split(' ').collect::<Vec<_>>());
    assert_eq!(recovered.code, 0, "{}", recovered.err);
    let _nodes = cluster.serve_all();
    let split = status("text");
    assert_eq!(split.code, 1, "{}", split.out);
    for line in ["cluster is split", "timeline first is on n2, n3", "(forked from first) is on n1"]
    {
        assert!(split.out.contains(line), "{}", split.out);
    }
}
