//! The configuration files of a cluster's nodes and clients.

use std::fmt::Write as _;

use quorate_certificate::FaultModel;
use quorate_replicator::NodeId;

use crate::setup::address::Address;
use crate::setup::cluster::{Cluster, QUORUM};
use crate::setup::files::{AUTHORITY_FILE, CLIENT_FILE, GENESIS_FILE, KEY_FILE, NODE_FILE};
use crate::setup::founding::Founding;

impl Cluster {
    /// Returns the text of the configuration file for `node`, which listens at `address`.
    ///
    /// `operator` is the id of the TLS key that may approve changes at this node. `program` is the
    /// name of the executable, for the comments in the file.
    pub fn node_toml(
        &self,
        node: NodeId,
        address: &Address,
        operator: Option<&str>,
        program: &str,
    ) -> String {
        // If the cluster grows from an existing single node, that node keeps its data directory.
        let data_dir = match &self.from {
            Some((from, directory)) if *from == node => directory.display().to_string(),
            _ => "data".into(),
        };
        let transport = &self.transport;
        let operators = operator.map(|id| format!("operators = [{id:?}]\n")).unwrap_or_default();
        let rejoin = if self.driver == QUORUM { "rejoin_if_damaged = true\n" } else { "" };
        let admin = match self.admin_line() {
            line if line.is_empty() => line,
            line => format!("[cluster]\n{line}\n"),
        };
        let mut text = format!(
            "# {node} of cluster {}. \
             Always start it with `{program} serve --config {NODE_FILE}`.\n\
             # Paths are relative to this file. \
             All keys: docs/config.md, or `{program} config explain`.\n\n\
             [node]\n\
             id       = {}\n\
             cluster  = \"{}\"\n\
             founders = {:?}\n\
             data_dir = {data_dir:?}\n{rejoin}{operators}\n\
             {admin}[driver]\n\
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
            self.id,
            node.number(),
            self.id,
            self.founder_numbers(),
            self.driver,
            self.driver_toml(),
            self.groups,
            self.added_groups_line(),
            address.listen(),
        );
        self.write_nodes(&mut text);
        if !self.http_hosts.is_empty() {
            text += &format!("\n[http]\n{}", self.http_hosts_line("allowed_hosts"));
        }
        text
    }

    /// Returns the configuration that all nodes with a secret share.
    pub fn shared_toml(&self, program: &str) -> String {
        let mut text = format!(
            "# Any node of cluster {}. \
             Always start it with `{program} serve --config {NODE_FILE}`.\n\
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
            self.id,
            self.groups,
            self.added_groups_line(),
            self.transport,
        );
        if !self.http_hosts.is_empty() {
            text += &format!("\n[http]\n{}", self.http_hosts_line("allowed_hosts"));
        }
        text
    }

    /// Returns the driver's table for the configuration of a node.
    fn driver_toml(&self) -> String {
        match &*self.driver {
            QUORUM => format!(
                "[driver.{QUORUM}]\n\
                 genesis_file = \"{GENESIS_FILE}\"\n\
                 key_file     = \"{KEY_FILE}\"\n\n"
            ),
            _ => String::new(),
        }
    }

    /// Returns the configuration file of a client.
    ///
    /// Under the Byzantine fault model, the client confirms answers with several validators. An
    /// operator's client does not, because it connects only to its own node.
    pub fn client_toml(&self, name: &str, is_operator: bool) -> String {
        let may_lie = |it: &Founding| it.genesis.fault_model() == FaultModel::Byzantine;
        let confirms = !is_operator && self.founding.as_ref().is_some_and(may_lie);
        let confirm = if confirms { "confirm_answers  = true\n" } else { "" };
        let genesis = match self.founding {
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
            self.id,
            self.groups,
            self.transport_line()
        );
        // With a secret, nodes may change ids and addresses, so list only where to start looking.
        if self.has_secret {
            return format!("{text}seeds            = {:?}\n", self.addresses());
        }
        text += "\n[client.nodes]\n";
        self.write_nodes(&mut text);
        text
    }

    fn write_nodes(&self, text: &mut String) {
        for (node, address) in &self.nodes {
            writeln!(text, "{} = \"{address}\"", node.number())
                .expect("writing to a String cannot fail");
        }
    }
}
