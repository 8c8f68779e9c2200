//! The trace of a frame, from the client to the state machine.

use rustix::process::Signal;

use crate::common::Ended;
use crate::common::process::{Cluster, Process};

const FILTER: &str = "quorate::frame=trace";

#[test]
fn frame_id_links_client_and_node_and_no_payload_is_logged() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let mut serve = cluster.serve_command(1);
    serve.env("RUST_LOG", FILTER);
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");

    let mut put = cluster.command(&["kv", "put", "acme/hidden", "hidden", "hidden"]);
    put.args(["--within", "10m"]).env("RUST_LOG", FILTER);
    let put = Ended::of(put);
    assert_eq!(put.code, 0, "{}", put.err);
    let mut calls = put.err.split("call{frame=").filter_map(|rest| rest.split(['}', ' ']).next());
    let id = calls.find(|id| id.ends_with("#1")).unwrap_or_else(|| panic!("{}", put.err));

    for step in ["batched frame=", "applied frame=", "propose{node=n1 frame="] {
        let words = format!("{step}{id}");
        node.first(&words, |line| line.contains(&words).then_some(()));
    }
    node.signal(Signal::TERM);
    let (_, log) = node.end();
    assert!(!put.err.contains("hidden") && !log.contains("hidden"), "{}\n{log}", put.err);
}
