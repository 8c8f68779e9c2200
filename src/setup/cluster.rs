//! The description of a cluster, and its file `cluster.toml`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::SigningKey;
use quorate_driver_api::FOUND_WITHIN;
use quorate_replicator::{ClusterId, NodeId, SessionId};
use quorate_transport_quic::Subject;
use serde::Deserialize;

use crate::setup::address::Address;
use crate::setup::error::{NodeListError, SetupError};
use crate::setup::files::{CLUSTER_FILE, SECRET_FILE};
use crate::setup::founding::{Founding, GenesisOptions};

/// The driver whose members are validators.
pub(crate) const QUORUM: &str = "quorum";

/// The default transport.
const QUIC: &str = "quic";

/// A cluster, as its directory describes it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Cluster {
    /// The id, which all TLS certificates of the cluster name.
    pub id: ClusterId,
    /// The value of `driver.kind`.
    pub driver: String,
    /// The value of `transport.kind`.
    pub transport: String,
    /// The first members.
    pub founders: Vec<NodeId>,
    /// Consensus groups, the same for all nodes.
    pub groups: u32,
    /// The groups that were added after the first start.
    pub added_groups: u32,
    /// All nodes that have been issued a TLS certificate.
    pub nodes: BTreeMap<NodeId, Address>,
    /// Names that all nodes share for HTTP, such as that of a load balancer.
    pub http_hosts: Vec<String>,
    /// The node that the cluster grows from, if any, and its data directory.
    pub from: Option<(NodeId, PathBuf)>,
    /// The genesis and keys of a new cluster of driver quorum.
    pub founding: Option<Founding>,
    /// Whether the nodes share a secret, so that they may change and move by themselves.
    pub has_secret: bool,
    /// How long the first nodes are permitted to create the cluster.
    pub found_within: Duration,
    /// The value of `cluster.admin`. If it is empty, the nodes get no such setting.
    pub admin: String,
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
    #[serde(default)]
    admin: String,
    nodes: BTreeMap<String, String>,
}

impl Cluster {
    /// The usual name of a cluster's first client.
    pub const FIRST_CLIENT: &str = "client";

    /// Describes a cluster with a random id, one group, the transport QUIC, and no nodes yet. Its
    /// administrator is [`FIRST_CLIENT`](Self::FIRST_CLIENT).
    ///
    /// # Errors
    ///
    /// The system's random source fails.
    pub fn new(driver: &str) -> Result<Self, SetupError> {
        Ok(Self {
            id: ClusterId::new(SessionId::random().map_err(SetupError::system)?.bytes()),
            driver: driver.into(),
            transport: QUIC.into(),
            founders: Vec::new(),
            groups: 1,
            added_groups: 0,
            nodes: BTreeMap::new(),
            http_hosts: Vec::new(),
            from: None,
            founding: None,
            has_secret: false,
            found_within: FOUND_WITHIN,
            admin: Self::FIRST_CLIENT.into(),
        })
    }

    /// Loads the cluster from its directory, without its genesis.
    ///
    /// # Errors
    ///
    /// `cluster.toml` is missing or invalid.
    pub fn load(directory: &Path) -> Result<Self, SetupError> {
        let path = directory.join(CLUSTER_FILE);
        let text = fs::read_to_string(&path).map_err(|error| SetupError::file(&path, error))?;
        Ok(Self { has_secret: directory.join(SECRET_FILE).exists(), ..Self::parse(&path, &text)? })
    }

    /// Parses the `text` of a `cluster.toml`, which comes from the file at `path`.
    ///
    /// # Errors
    ///
    /// The text is invalid.
    pub fn parse(path: &Path, text: &str) -> Result<Self, SetupError> {
        let file: ClusterFile = toml::from_str(text).map_err(|it| SetupError::file(path, it))?;
        let mut nodes = BTreeMap::new();
        for (node, address) in &file.nodes {
            let node = node.parse::<NodeId>().map_err(|it| SetupError::file(path, it))?;
            nodes
                .insert(node, address.parse::<Address>().map_err(|it| SetupError::file(path, it))?);
        }
        Ok(Self {
            id: file.id.parse::<ClusterId>().map_err(|it| SetupError::file(path, it))?,
            driver: file.driver,
            transport: file.transport.unwrap_or_else(|| QUIC.into()),
            founders: file.founders.into_iter().map(NodeId::new).collect(),
            groups: file.groups,
            added_groups: file.added_groups,
            nodes,
            http_hosts: file.http_hosts,
            from: None,
            founding: None,
            has_secret: false,
            found_within: FOUND_WITHIN,
            admin: file.admin,
        })
    }

    /// Adds a node.
    ///
    /// # Errors
    ///
    /// The node's id or address is already in use.
    pub fn add(&mut self, node: NodeId, address: Address) -> Result<(), SetupError> {
        if let Some(known) = self.nodes.get(&node) {
            return Err(NodeListError::SameId(node, known.to_string(), address.to_string()).into());
        }
        if let Some((other, _)) = self.nodes.iter().find(|(_, known)| **known == address) {
            return Err(NodeListError::SameAddress(*other, node, address.to_string()).into());
        }
        self.nodes.insert(node, address);
        Ok(())
    }

    /// Generates a key for each node, and the genesis, if the driver is `quorum`. The founders
    /// become validators; the other nodes join later.
    ///
    /// # Errors
    ///
    /// There are too many nodes, or the system's random source fails.
    pub fn generate_validators(&mut self, options: GenesisOptions) -> Result<(), SetupError> {
        if self.driver != QUORUM {
            return Ok(());
        }
        let mut keys = BTreeMap::new();
        for node in self.nodes.keys() {
            keys.insert(*node, SigningKey::generate(options.scheme).map_err(SetupError::system)?);
        }
        let founders = keys.iter().filter(|(node, _)| self.founders.contains(node));
        let genesis =
            options.genesis(self.id, founders.map(|(node, key)| (*node, key.public())))?;
        self.founding = Some(Founding { genesis, keys: Arc::new(keys) });
        Ok(())
    }

    /// Returns the text of `cluster.toml`.
    pub fn to_toml(&self) -> String {
        let mut text = format!(
            "# Describes the cluster. `quorate init-node` and `quorate certs renew` read it.\n\n\
             id       = \"{}\"\n\
             driver   = \"{}\"\n\
             founders = {:?}\n\
             groups   = {}\n{}{}{}{}\n\
             [nodes]\n",
            self.id,
            self.driver,
            self.founder_numbers(),
            self.groups,
            self.added_groups_line(),
            self.http_hosts_line("http_hosts"),
            self.transport_line(),
            self.admin_line(),
        );
        for (node, address) in &self.nodes {
            writeln!(text, "{node} = \"{address}\"").expect("writing to a String cannot fail");
        }
        text
    }

    /// Returns whether each node of a new cluster gets its keys from the authority.
    pub fn has_node_directories(&self) -> bool {
        !self.has_secret && self.founding.as_ref().is_none_or(|it| !it.keys.is_empty())
    }

    /// Returns whether a single validator founds the cluster with an empty data directory.
    pub const fn begins_alone(&self) -> bool {
        self.founding.is_some() && self.founders.len() == 1 && self.from.is_none()
    }

    /// Returns the hosts under which HTTP clients reach a node, directly, through a tunnel or
    /// through a load balancer.
    pub fn hosts_of(&self, subject: &Subject) -> Vec<&str> {
        let Subject::Node { node, .. } = subject else { return Vec::new() };
        let mut hosts = vec!["localhost", "127.0.0.1"];
        let own = self.nodes.get(node).map(|at| at.host().trim_matches(['[', ']']));
        hosts.extend(own.filter(|own| !hosts.contains(own)));
        hosts.extend(self.http_hosts.iter().map(String::as_str));
        hosts
    }

    /// Returns the addresses of the nodes, in the order of their ids.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(ToString::to_string).collect()
    }

    /// Returns the setting for the added groups. Release a58d63e refuses it, so it is omitted if 0.
    pub(crate) fn added_groups_line(&self) -> String {
        match self.added_groups {
            0 => String::new(),
            added => format!("added_groups = {added}\n"),
        }
    }

    /// Returns the shared host names as the setting `key`. Earlier releases refuse it, so it is
    /// omitted if there are none.
    pub(crate) fn http_hosts_line(&self, key: &str) -> String {
        match &self.http_hosts[..] {
            [] => String::new(),
            hosts => format!("{key} = {hosts:?}\n"),
        }
    }

    /// Returns the setting for the transport. Earlier releases refuse it, so QUIC is omitted.
    pub(crate) fn transport_line(&self) -> String {
        match self.transport.as_str() {
            QUIC => String::new(),
            other => format!("transport = {other:?}\n"),
        }
    }

    /// Returns the TOML line that sets `admin`, or an empty text if there are no administrators.
    pub(crate) fn admin_line(&self) -> String {
        match &*self.admin {
            "" => String::new(),
            admin => format!("admin = {admin:?}\n"),
        }
    }

    pub(crate) fn founder_numbers(&self) -> Vec<u64> {
        self.founders.iter().map(|node| node.number()).collect()
    }
}
