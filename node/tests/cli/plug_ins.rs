//! A program with its own driver or transport has the commands and ports of the stock one.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::common::process::Cluster;
use crate::common::wait::{wait_for_outcome, wait_until};
use crate::common::{Ended, TestDir, refused};
use crate::http::{TOKEN, address, put, send};

/// Returns a cluster whose first node serves HTTP.
fn cluster(program: &str, nodes: usize, driver: &str) -> Cluster {
    let clients = ["--clients", "client,app", "--admin", "client,app,tester"];
    let cluster = Cluster::in_place(TestDir::of_example(program), nodes, driver, &clients);
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    let http = "[http]\nlisten = '127.0.0.1:0'\ntls = 'off'\ntokens_file = 'tokens'\n";
    fs::write(cluster.node_toml(1), config + http).unwrap();
    let tokens = cluster.place.write("cluster/n1/tokens", format!("tester {TOKEN}\n"));
    fs::set_permissions(tokens, Permissions::from_mode(0o600)).unwrap();
    cluster.with_patient_client()
}

#[track_caller]
fn ok(cluster: &Cluster, line: &str) -> String {
    let ended = cluster.place.run_bare(&Vec::from_iter(line.split(' ')));
    assert_eq!(ended.code, 0, "{line}: {ended:?}");
    ended.out
}

#[test]
fn example_driver_serves_revokes_backs_up_and_switches_to_raft() {
    let cluster = cluster("custom_driver", 3, "primary");
    ok(&cluster, "config check --config cluster/n1/node.toml");
    let mut nodes = cluster.serve_all();
    let address = address(&mut nodes[0]);
    assert!(put(&address, TOKEN).starts_with('2'));
    assert!(send(&address, "GET /metrics", TOKEN).contains("driver=\"primary\""));
    cluster
        .run_until(&["status"], |status| status.out.contains("the driver lacks member_changes\n"));
    let removed = cluster.run(&["member", "remove", "n3"]);
    refused(&removed, 4, &["does not offer changes of members"]);

    let app = cluster.place.path("cluster/app/client.toml");
    let write = |value: &str, within: &str| {
        Ended::of(cluster.command_of(&app, &["kv", "put", "app/x", "k", value, "--within", within]))
    };
    wait_for_outcome(|within| write("allowed", within), |ended| ended.code == 0);
    cluster.ok(&["certs", "revoke", "cluster/app/client.pem"]);
    let is_answered = |ended: &Ended| ended.code == 0 || ended.err.contains("is revoked");
    assert_ne!(wait_for_outcome(|within| write("revoked", within), is_answered).code, 0);
    cluster.ok(&["backup", "saved"]);
    cluster.close(nodes);

    ok(&cluster, "restore saved --driver primary --data-dir restored");
    let grow = "init-cluster --from restored --driver primary --out grown --nodes n1=a:1,n2=b:1";
    refused(&cluster.place.run_bare(&Vec::from_iter(grow.split(' '))), 2, &["cannot grow"]);
    ok(&cluster, "driver switch --to raft --config cluster/n1/node.toml");
    for node in ["primary --data-dir restored", "raft --data-dir cluster/n1/data"] {
        assert_eq!(ok(&cluster, &format!("kv get app/x k --driver {node}")).trim(), "allowed");
    }
}

#[test]
fn node_with_a_custom_transport_serves_http() {
    let cluster = cluster("bank_with_mistakes", 1, "raft");
    let config = fs::read_to_string(cluster.node_toml(1)).unwrap();
    fs::write(cluster.node_toml(1), config.replace("kind = \"quic\"", "kind = 'bus'")).unwrap();
    ok(&cluster, "config check --config cluster/n1/node.toml");
    let mut nodes = cluster.serve_all();
    nodes[0].first("the transport", |line| line.find("has transport bus"));
    let address = address(&mut nodes[0]);
    assert!(put(&address, TOKEN).starts_with('2'));
    wait_until(|| send(&address, "GET /readyz", TOKEN).ends_with("ready\n"));
    cluster.close(nodes);
}
