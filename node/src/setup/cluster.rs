//! The cluster directory: the certificate authority, and a directory for each node and client.
//!
//! ```text
//! DIR/cluster.toml        describes the cluster, for issuing more TLS certificates
//! DIR/authority.pem,.key  the certificate authority; keep its key off the nodes
//! DIR/node/               node.toml, secret.key: for all nodes, if they share a secret
//! DIR/retired.pem         the replaced secrets and authorities that are not revoked yet
//! DIR/revoked.txt         a copy of the revocations
//! DIR/genesis.toml        with driver quorum: the genesis, for auditors
//! DIR/n1/                 node.toml, node.pem, node.key, authority.pem;
//!                         with driver quorum also genesis.toml, validator.key
//! DIR/n1.bundle           instead of n1/, for a validator that has made its own keys
//! DIR/client/             client.toml, client.pem, client.key, authority.pem
//! ```
//!
//! 1. A node's directory can be copied anywhere: paths are relative to its configuration file.
//! 2. A directory gets its final name only when it is complete.
//! 3. New keys have mode 0600, and a `.gitignore` beside them. A renewal keeps the previous key.

pub(crate) mod configs;
pub(crate) mod creation;
mod growth;
pub(crate) mod issuer;
pub(crate) mod revoked;
pub(crate) mod services;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate::{ClusterId, IdError, NodeId};
use serde::Deserialize;

use crate::exit::Failure;
use crate::nodes::address::{Address, NodeAt};
use crate::setup::arguments::QUIC;
use crate::setup::card::Bundle;
use crate::setup::files::replace;
use crate::setup::founding::{Founding, GENESIS_FILE, QUORUM, read_genesis};

/// The file that describes the cluster. Existing clusters depend on these file names.
const CLUSTER_FILE: &str = "cluster.toml";

/// The TLS certificate of the authority, also in the directory of each node and client.
pub(crate) const AUTHORITY_FILE: &str = "authority.pem";

/// The directory that all nodes share, if they have a secret.
pub(crate) const SHARED_DIRECTORY: &str = "node";

/// The secret of the nodes, in that directory.
pub(crate) const SECRET_FILE: &str = "node/secret.key";

/// The TLS certificates of replaced secrets and authorities.
pub(crate) const RETIRED_FILE: &str = "retired.pem";

/// The copy of the revocations.
pub(crate) const REVOKED_FILE: &str = "revoked.txt";

/// A cluster, as its directory describes it.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) driver: String,
    pub(crate) transport: String,
    pub(crate) founders: Vec<NodeId>,
    /// Consensus groups, the same for all nodes.
    pub(crate) groups: u32,
    /// The groups that were added after the first start.
    pub(crate) added_groups: u32,
    /// All nodes that have been issued a TLS certificate.
    pub(crate) nodes: BTreeMap<NodeId, Address>,
    /// Names that all nodes share for HTTP, such as that of a load balancer.
    pub(crate) http_hosts: Vec<String>,
    /// The node that the cluster grows from, if any, and its data directory.
    pub(crate) from: Option<(NodeId, PathBuf)>,
    /// Whether that directory's driver differs from the cluster's.
    pub(crate) needs_switch: bool,
    /// The genesis and keys of a new cluster of driver quorum.
    pub(crate) founding: Option<Founding>,
    /// Whether the nodes share a secret, so that they may change and move by themselves.
    pub(crate) has_secret: bool,
}

/// The format of `cluster.toml`. The field names are stored and must not change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    id: String,
    driver: String,
    transport: Option<String>,
    founders: Vec<u64>,
    groups: u32,
    #[serde(default)]
    added_groups: u32,
    #[serde(default)]
    http_hosts: Vec<String>,
    nodes: BTreeMap<String, String>,
}

impl Cluster {
    /// Returns the setting for the added groups. Release a58d63e refuses it, so it is omitted if 0.
    pub(crate) fn added_groups_line(&self) -> String {
        match self.added_groups {
            0 => String::new(),
            added => format!("added_groups = {added}\n"),
        }
    }

    /// Returns the shared host names as the setting `key`. Earlier releases refuse it, so it is
    /// omitted if there are none.
    fn http_hosts_line(&self, key: &str) -> String {
        match &self.http_hosts[..] {
            [] => String::new(),
            hosts => format!("{key} = {hosts:?}\n"),
        }
    }

    /// Returns the setting for the transport. Earlier releases refuse it, so QUIC is omitted.
    fn transport_line(&self) -> String {
        match self.transport.as_str() {
            QUIC => String::new(),
            other => format!("transport = {other:?}\n"),
        }
    }

    /// Returns whether `directory` is a cluster directory.
    pub(crate) fn is_in(directory: &Path) -> bool {
        directory.join(CLUSTER_FILE).exists()
    }

    /// Loads the cluster from its directory.
    ///
    /// # Errors
    ///
    /// `cluster.toml` is missing or invalid.
    pub(crate) fn load(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(CLUSTER_FILE);
        let wrong = |problem: &dyn std::fmt::Display| Failure::file(&path, problem);
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => wrong(&format!(
                "{error}; name the directory that `quorate init-cluster` made, which has the \
                 authority"
            )),
            _ => wrong(&error),
        })?;
        Ok(Self { has_secret: directory.join(SECRET_FILE).exists(), ..Self::parse(&path, &text)? })
    }

    /// Parses the `text` of a `cluster.toml`, which comes from the file at `path`.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Self, Failure> {
        let wrong = |problem: &dyn std::fmt::Display| Failure::file(path, problem);
        let file: ClusterFile = toml::from_str(text).map_err(|error| wrong(&error))?;
        let id = file.id.parse().map_err(|error: IdError| wrong(&error))?;
        let mut nodes = BTreeMap::new();
        for (node, address) in &file.nodes {
            let node = node.parse().map_err(|error: IdError| wrong(&error))?;
            nodes.insert(node, address.parse().map_err(|problem: String| wrong(&problem))?);
        }
        Ok(Self {
            id,
            driver: file.driver,
            transport: file.transport.unwrap_or_else(|| QUIC.into()),
            founders: file.founders.into_iter().map(NodeId::new).collect(),
            groups: file.groups,
            added_groups: file.added_groups,
            nodes,
            http_hosts: file.http_hosts,
            from: None,
            needs_switch: false,
            founding: None,
            has_secret: false,
        })
    }

    /// Reads the genesis, without the validators' keys. Returns `None` if the driver needs none.
    ///
    /// # Errors
    ///
    /// The genesis in the cluster directory is missing or invalid.
    pub(crate) fn read_founding(&self, directory: &Path) -> Result<Option<Founding>, Failure> {
        let genesis = (self.driver == QUORUM).then(|| read_genesis(&directory.join(GENESIS_FILE)));
        Ok(genesis.transpose()?.map(Founding::without_keys))
    }

    /// Adds a node.
    ///
    /// # Errors
    ///
    /// The node's id or address is already in use.
    pub(crate) fn add(&mut self, new: &NodeAt) -> Result<(), Failure> {
        let NodeAt { node, address } = new;
        if let Some(known) = self.nodes.get(node) {
            return Err(Failure::usage(format!(
                "{node} is listed twice, at {known} and at {address}; each node needs an id that \
                 was never used"
            )));
        }
        if let Some((other, _)) = self.nodes.iter().find(|(_, known)| *known == address) {
            return Err(Failure::usage(format!(
                "{other} and {node} are both at {address}; give each its own host or port"
            )));
        }
        self.nodes.insert(*node, address.clone());
        Ok(())
    }

    /// Writes or replaces `cluster.toml`.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        replace(&directory.join(CLUSTER_FILE), self.to_toml())
    }

    fn to_toml(&self) -> String {
        let mut text = format!(
            "# Describes the cluster. `quorate init-node` and `quorate certs renew` read it.\n\n\
             id       = \"{}\"\n\
             driver   = \"{}\"\n\
             founders = {:?}\n\
             groups   = {}\n{}{}{}\n\
             [nodes]\n",
            self.id,
            self.driver,
            self.founder_numbers(),
            self.groups,
            self.added_groups_line(),
            self.http_hosts_line("http_hosts"),
            self.transport_line(),
        );
        for (node, address) in &self.nodes {
            writeln!(text, "{node} = \"{address}\"").expect("writing to a String cannot fail");
        }
        text
    }

    /// Returns whether each node of a new cluster gets its keys from the authority.
    pub(crate) fn has_node_directories(&self) -> bool {
        !self.has_secret && self.founding.as_ref().is_none_or(|it| it.cards.is_empty())
    }

    /// Returns whether the authority in `directory` has answered a card.
    pub(crate) fn has_bundles(&self, directory: &Path) -> bool {
        self.nodes.keys().any(|it| directory.join(Bundle::file_name(*it)).exists())
    }

    /// Returns whether a single validator founds the cluster with an empty data directory.
    pub(crate) fn begins_alone(&self) -> bool {
        self.founding.is_some() && self.founders.len() == 1 && self.from.is_none()
    }

    /// Returns the addresses of the nodes, in the order of their ids.
    fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(ToString::to_string).collect()
    }

    fn founder_numbers(&self) -> Vec<u64> {
        self.founders.iter().map(|node| node.number()).collect()
    }
}

/// Waits until no other command changes `directory`, and keeps them out while the result lives.
///
/// Returns `None` if the directory is missing or the file system has no locks. The command then
/// continues without the lock.
pub(crate) fn lock(directory: &Path) -> Option<fs::File> {
    fs::File::open(directory.join(".")).ok().filter(|it| it.lock().is_ok())
}
