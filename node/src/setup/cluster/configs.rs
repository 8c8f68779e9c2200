//! The configuration files of a cluster's nodes and clients.

use std::fmt::Write as _;

use quorate::NodeId;

use super::{AUTHORITY_FILE, Cluster};
use crate::nodes::address::NodeAt;
use crate::program;
use crate::setup::founding::{GENESIS_FILE, KEY_FILE, QUORUM};

/// The configuration in the directory of a node.
pub(crate) const NODE_FILE: &str = "node.toml";

/// The configuration in the directory of a client.
pub(crate) const CLIENT_FILE: &str = "client.toml";

/// The configuration of a node. `operator` is the id of a key.
pub(crate) fn node_toml(cluster: &Cluster, at: &NodeAt, operator: Option<&str>) -> String {
    let NodeAt { node, address } = at;
    let data_dir = match &cluster.from {
        Some((from, directory)) if from == node => directory.display().to_string(),
        _ => "data".into(),
    };
    let (program, transport) = (program::name(), &cluster.transport);
    let operators = operator.map(|id| format!("operators = [{id:?}]\n")).unwrap_or_default();
    let rejoin = if cluster.driver == QUORUM { "rejoin_if_damaged = true\n" } else { "" };
    let mut text = format!(
        "# {node} of cluster {}. Always start it with `{program} serve --config {NODE_FILE}`.\n\
         # Paths are relative to this file. \
         All keys: docs/config.md, or `{program} config explain`.\n\n\
         [node]\n\
         id       = {}\n\
         cluster  = \"{}\"\n\
         founders = {:?}\n\
         data_dir = {data_dir:?}\n{rejoin}{operators}\n\
         [driver]\n\
         kind = \"{}\"\n\n\
         {}[shard]\n\
         groups = {}\n{}\n\
         [transport]\n\
         kind = \"{transport}\"\n\n\
         [transport.{transport}]\n\
         listen           = \"{}\"\n\
         authority_file   = \"{AUTHORITY_FILE}\"\n\
         certificate_file = \"node.pem\"\n\
         key_file         = \"node.key\"\n\n\
         [transport.{transport}.peers]\n",
        cluster.id,
        node.number(),
        cluster.id,
        founders_for(cluster, *node),
        cluster.driver,
        driver_toml(cluster),
        cluster.groups,
        cluster.added_groups_line(),
        address.listen(),
    );
    write_nodes(cluster, &mut text);
    if !cluster.http_hosts.is_empty() {
        text += &format!("\n[http]\n{}", cluster.http_hosts_line("allowed_hosts"));
    }
    text
}

/// The configuration that all nodes with a secret share.
pub(super) fn shared_toml(cluster: &Cluster) -> String {
    let mut text = format!(
        "# Any node of cluster {}. Always start it with `{program} serve --config {NODE_FILE}`.\n\
         # Paths are relative to this file. \
         All keys: docs/config.md, or `{program} config explain`.\n\n\
         [node]\n\
         data_dir = \"data\"\n\n\
         [cluster]\n\
         secret_file = \"secret.key\"\n\n\
         [shard]\n\
         groups = {}\n{}\n\
         [transport]\n\
         kind = \"{}\"\n",
        cluster.id,
        cluster.groups,
        cluster.added_groups_line(),
        cluster.transport,
        program = program::name(),
    );
    if !cluster.http_hosts.is_empty() {
        text += &format!("\n[http]\n{}", cluster.http_hosts_line("allowed_hosts"));
    }
    text
}

/// Returns the driver's table for the configuration of a node.
fn driver_toml(cluster: &Cluster) -> String {
    match &*cluster.driver {
        QUORUM => format!(
            "[driver.{QUORUM}]\n\
             genesis_file = \"{GENESIS_FILE}\"\n\
             key_file     = \"{KEY_FILE}\"\n\n"
        ),
        _ => String::new(),
    }
}

/// The configuration of a client.
pub(crate) fn client_toml(cluster: &Cluster, name: &str, confirms: bool) -> String {
    let confirm = if confirms { "confirm_answers  = true\n" } else { "" };
    let genesis = match cluster.founding {
        Some(_) => format!("genesis_file     = \"{GENESIS_FILE}\"\n"),
        None => String::new(),
    };
    let mut text = format!(
        "# Client {name} of cluster {}: `quorate --connect {CLIENT_FILE} status`. Paths are \
         relative to this file.\n\n\
         [client]\n\
         authority_file   = \"{AUTHORITY_FILE}\"\n\
         certificate_file = \"client.pem\"\n\
         key_file         = \"client.key\"\n\
         groups           = {}\n\
         {genesis}{confirm}{}",
        cluster.id,
        cluster.groups,
        cluster.transport_line()
    );
    if cluster.has_secret {
        return format!("{text}seeds            = {:?}\n", cluster.addresses());
    }
    text += "\n[client.nodes]\n";
    write_nodes(cluster, &mut text);
    text
}

fn write_nodes(cluster: &Cluster, text: &mut String) {
    for (node, address) in &cluster.nodes {
        writeln!(text, "{} = \"{address}\"", node.number())
            .expect("writing to a String cannot fail");
    }
}

/// Returns `node.founders` for the configuration of a node.
fn founders_for(cluster: &Cluster, node: NodeId) -> Vec<u64> {
    match &cluster.from {
        // This node has already founded the cluster. If it loses its data, it must wait for the
        // others instead of founding a second cluster.
        Some((from, _)) if *from == node => {
            cluster.nodes.keys().map(|node| node.number()).collect()
        }
        _ => cluster.founder_numbers(),
    }
}
