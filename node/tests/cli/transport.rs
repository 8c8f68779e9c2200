//! A cluster changes its transport.

use std::fs;
use std::path::Path;

use crate::common::process::Cluster;

fn replace(file: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{text}");
    fs::write(file, text.replace(old, new)).unwrap();
}

#[test]
fn stopped_cluster_changes_its_transport_by_one_key() {
    for (driver, first, second) in [("raft", "quic", "tcp"), ("quorum", "tcp", "quic")] {
        let cluster = Cluster::with(2, driver, &["--transport", first]).with_patient_client();
        let nodes = cluster.serve_all();
        cluster.ok(&["kv", "put", "app/a", "over", first]);
        cluster.close(nodes);

        let kind = |name| format!("kind = {name:?}");
        (1..=2).for_each(|node| replace(&cluster.node_toml(node), &kind(first), &kind(second)));
        match second {
            "tcp" => replace(&cluster.client_toml(), "[client]", "[client]\ntransport = \"tcp\""),
            _ => replace(&cluster.client_toml(), "transport = \"tcp\"", ""),
        }
        let nodes = cluster.serve_all();
        assert_eq!(cluster.ok(&["kv", "get", "app/a", "over"]).out.trim(), first);
        cluster.close(nodes);
    }
}

#[test]
fn added_node_gets_the_transport_of_its_cluster() {
    let cluster = Cluster::with(1, "raft", &["--transport", "tcp"]);
    let made =
        cluster.place.run_bare(&["init-node", "n2=b.example:7410", "--authority", "cluster"]);
    assert_eq!(made.code, 0, "{}", made.err);
    assert!(fs::read_to_string(cluster.node_toml(2)).unwrap().contains("kind = \"tcp\""));
}
