//! The cluster directory: the certificate authority, and a directory for each node and client.
//!
//! ```text
//! DIR/cluster.toml        describes the cluster, for issuing more TLS certificates
//! DIR/authority.pem,.key  the certificate authority; keep its key off the nodes
//! DIR/genesis.toml        with driver quorum: the genesis, for auditors
//! DIR/n1/                 node.toml, node.pem, node.key, authority.pem;
//!                         with driver quorum also genesis.toml, validator.key
//! DIR/client/             client.toml, client.pem, client.key, authority.pem
//! ```
//!
//! 1. A node's directory can be copied anywhere: paths are relative to its configuration file.
//! 2. A directory gets its final name only when it is complete.
//! 3. New keys have mode 0600. A renewal keeps the previous key beside the new one.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate::tls::{Authority, CertificateInfo, Issued, Subject, Validity};
use quorate::{ClusterId, Config, IdError, NodeId, SessionId, builtin};
use serde::Deserialize;

use crate::address::{Address, NodeAt};
use crate::exit::Failure;
use crate::founding::{
    self, Founding, GENESIS_FILE, GenesisOptions, KEY_FILE, QUORUM, read_genesis,
};
use crate::grow_cluster;
use crate::output_file::{self, Access, OutputDirectory, OutputFile};

/// Validity of a new certificate authority.
const AUTHORITY_DAYS: u32 = 3650;

/// The description of the cluster. Existing clusters rely on the file names here; keep them.
const CLUSTER_FILE: &str = "cluster.toml";

const AUTHORITY_FILE: &str = "authority.pem";
const AUTHORITY_KEY_FILE: &str = "authority.key";

/// The configuration in the directory of a node.
pub(crate) const NODE_FILE: &str = "node.toml";

/// The configuration in the directory of a client.
pub(crate) const CLIENT_FILE: &str = "client.toml";

/// A cluster, as its directory describes it.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    pub(crate) driver: String,
    pub(crate) founders: Vec<NodeId>,
    /// Consensus groups, the same for all nodes.
    pub(crate) groups: u32,
    /// All nodes that have been issued a TLS certificate.
    pub(crate) nodes: BTreeMap<NodeId, Address>,
    /// The node that the cluster grows from, if any, and its data directory.
    pub(crate) from: Option<(NodeId, PathBuf)>,
    /// Whether that directory's driver differs from the cluster's.
    pub(crate) needs_switch: bool,
    /// The genesis and keys of a new cluster of driver quorum.
    pub(crate) founding: Option<Founding>,
}

/// The format of `cluster.toml`. The field names are stored and must not change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    id: String,
    driver: String,
    founders: Vec<u64>,
    groups: u32,
    nodes: BTreeMap<String, String>,
}

impl Cluster {
    /// Describes a new cluster of these nodes, with a random id.
    ///
    /// # Errors
    ///
    /// An id or address appears twice, or the driver does not support this number of nodes.
    pub(crate) fn new(
        nodes: &[NodeAt],
        driver: &str,
        choice: GenesisOptions,
    ) -> Result<Self, Failure> {
        let random = SessionId::random().map_err(Failure::service)?;
        let mut cluster = Self {
            id: ClusterId::new(random.bytes()),
            driver: driver.into(),
            founders: Vec::new(),
            groups: 1,
            nodes: BTreeMap::new(),
            from: None,
            needs_switch: false,
            founding: None,
        };
        for node in nodes {
            cluster.add(node)?;
            cluster.founders.push(node.node);
        }
        if driver == QUORUM {
            cluster.founding = Some(cluster.found(choice)?);
        }
        cluster.checked(nodes)
    }

    /// Describes a cluster that grows from the single node whose data is in `directory`. That node
    /// is the only founder, and the others join later.
    ///
    /// # Errors
    ///
    /// As for [`new`](Self::new); or the directory holds no data, or its node is not in `nodes`.
    /// See also [`grow_cluster::check`].
    pub(crate) fn grown(
        nodes: &[NodeAt],
        driver: &str,
        directory: &Path,
        choice: GenesisOptions,
    ) -> Result<Self, Failure> {
        let shown = directory.display();
        let dir_info = builtin::data_dir_info(directory).map_err(Failure::data)?;
        let dir_info = dir_info.ok_or_else(|| {
            Failure::data(format!(
                "{shown} holds no data to grow from; check the path, or omit --from to found a \
                 new cluster"
            ))
        })?;
        if nodes.iter().all(|node| node.node != dir_info.node) {
            return Err(Failure::usage(format!(
                "{shown} belongs to {node}, which is not in --nodes; add it as {node}=HOST:PORT",
                node = dir_info.node
            )));
        }
        let absolute = std::path::absolute(directory).map_err(Failure::data)?;
        let mut cluster = Self {
            id: dir_info.cluster,
            driver: driver.into(),
            founders: vec![dir_info.node],
            groups: dir_info.groups,
            nodes: BTreeMap::new(),
            from: Some((dir_info.node, absolute)),
            needs_switch: dir_info.driver != driver,
            founding: None,
        };
        for node in nodes {
            cluster.add(node)?;
        }
        grow_cluster::check(directory, &dir_info, nodes, driver)?;
        if driver == QUORUM {
            cluster.founding = Some(cluster.found(choice)?);
        }
        cluster.checked(nodes)
    }

    fn found(&self, choice: GenesisOptions) -> Result<Founding, Failure> {
        Founding::new(self.id, self.nodes.keys().copied(), &self.founders, choice)
    }

    fn checked(self, nodes: &[NodeAt]) -> Result<Self, Failure> {
        let (cluster, driver) = (&self, &self.driver);
        if driver == "local" && nodes.len() > 1 {
            return Err(Failure::usage(
                "driver local supports only one node; use --driver raft for several",
            ));
        }
        if let Some(first) = nodes.first() {
            // Report configuration errors now, and not at the node's first start.
            let config = Config::builder().text(NODE_FILE, cluster.node_toml(first)).build();
            let checked = config.and_then(|config| builtin::check(&config));
            checked.map_err(|error| Failure::usage(format!("--driver {driver}: {error}")))?;
        }
        Ok(self)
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
        let wrong = |problem: &dyn std::fmt::Display| {
            Failure::usage(format!("{}: {problem}", path.display()))
        };
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => wrong(&format!(
                "{error}; name the directory that `quorate init-cluster` made, which has the \
                 authority"
            )),
            _ => wrong(&error),
        })?;
        let file: ClusterFile = toml::from_str(&text).map_err(|error| wrong(&error))?;
        let id = file.id.parse().map_err(|error: IdError| wrong(&error))?;
        let mut nodes = BTreeMap::new();
        for (node, address) in &file.nodes {
            let node = node.parse().map_err(|error: IdError| wrong(&error))?;
            nodes.insert(node, address.parse().map_err(|problem: String| wrong(&problem))?);
        }
        Ok(Self {
            id,
            driver: file.driver,
            founders: file.founders.into_iter().map(NodeId::new).collect(),
            groups: file.groups,
            nodes,
            from: None,
            needs_switch: false,
            founding: None,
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

    /// Creates the cluster directory with all its files.
    ///
    /// # Errors
    ///
    /// The directory is not empty, or cannot be written.
    pub(crate) fn create(
        &self,
        directory: &Path,
        clients: &[String],
        days: u32,
    ) -> Result<(), Failure> {
        if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(Failure::usage(format!(
                "{} is not empty, and may hold the only key of a cluster; name another directory \
                 with --out",
                directory.display()
            )));
        }
        let authority = Authority::create(&self.id.to_string(), Validity::days(AUTHORITY_DAYS))
            .map_err(Failure::service)?;
        create_atomically(directory, |directory| {
            let [certificate, key] =
                [AUTHORITY_FILE, AUTHORITY_KEY_FILE].map(|file| directory.join(file));
            authority.save(&certificate, &key).map_err(Failure::usage)?;
            self.write(directory)?;
            if let Some(founding) = &self.founding {
                founding.write_genesis(directory)?;
            }
            let issuer = Issuer { authority, cluster: self, until: None };
            for (node, address) in &self.nodes {
                let node = NodeAt { node: *node, address: address.clone() };
                issuer.node(&directory.join(node.node.to_string()), &node, days)?;
            }
            for client in clients {
                issuer.client(&directory.join(client), client, days)?;
            }
            Ok(())
        })
    }

    /// Writes or replaces `cluster.toml`.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        let mut text = format!(
            "# Describes the cluster. `quorate init-node` and `quorate certs renew` read it.\n\n\
             id       = \"{}\"\n\
             driver   = \"{}\"\n\
             founders = {:?}\n\
             groups   = {}\n\n\
             [nodes]\n",
            self.id,
            self.driver,
            self.founder_numbers(),
            self.groups,
        );
        for (node, address) in &self.nodes {
            writeln!(text, "{node} = \"{address}\"").expect("writing to a String cannot fail");
        }
        replace(&directory.join(CLUSTER_FILE), text)
    }

    /// Loads the certificate authority from the cluster directory.
    ///
    /// # Errors
    ///
    /// The authority's files are missing or invalid.
    pub(crate) fn issuer(&self, directory: &Path) -> Result<Issuer<'_>, Failure> {
        let [certificate, key] =
            [AUTHORITY_FILE, AUTHORITY_KEY_FILE].map(|file| directory.join(file));
        let authority = Authority::load(&certificate, &key).map_err(Failure::usage)?;
        let info = CertificateInfo::read(&certificate).map_err(Failure::usage)?;
        let until = info.iter().map(|info| info.not_after).max();
        Ok(Issuer { authority, cluster: self, until })
    }

    /// The configuration of a node.
    fn node_toml(&self, at: &NodeAt) -> String {
        let NodeAt { node, address } = at;
        let data_dir = match &self.from {
            Some((from, directory)) if from == node => directory.display().to_string(),
            _ => "data".into(),
        };
        let mut text = format!(
            "# {node} of cluster {}. Always start it with `quorate serve --config {NODE_FILE}`.\n\
             # Paths are relative to this file. \
             All keys: docs/config.md, or `quorate config explain`.\n\n\
             [node]\n\
             id       = {}\n\
             cluster  = \"{}\"\n\
             founders = {:?}\n\
             data_dir = {data_dir:?}\n\n\
             [driver]\n\
             kind = \"{}\"\n\n\
             {}[shard]\n\
             groups = {}\n\n\
             [transport]\n\
             kind = \"quic\"\n\n\
             [transport.quic]\n\
             listen           = \"{}\"\n\
             authority_file   = \"{AUTHORITY_FILE}\"\n\
             certificate_file = \"node.pem\"\n\
             key_file         = \"node.key\"\n\n\
             [transport.quic.peers]\n",
            self.id,
            node.number(),
            self.id,
            self.founders_for(*node),
            self.driver,
            self.driver_toml(),
            self.groups,
            address.listen(),
        );
        self.write_nodes(&mut text);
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

    /// The configuration of a client.
    fn client_toml(&self, name: &str) -> String {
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
             {genesis}\n\
             [client.nodes]\n",
            self.id, self.groups
        );
        self.write_nodes(&mut text);
        text
    }

    fn write_nodes(&self, text: &mut String) {
        for (node, address) in &self.nodes {
            writeln!(text, "{} = \"{address}\"", node.number())
                .expect("writing to a String cannot fail");
        }
    }

    /// Returns whether a single validator founds the cluster with an empty data directory.
    pub(crate) fn begins_alone(&self) -> bool {
        self.founding.is_some() && self.founders.len() == 1 && self.from.is_none()
    }

    /// Returns `node.founders` for the configuration of a node.
    fn founders_for(&self, node: NodeId) -> Vec<u64> {
        match &self.from {
            // This node has already founded the cluster. If it loses its data, it must wait for the
            // others instead of founding a second cluster.
            Some((from, _)) if *from == node => {
                self.nodes.keys().map(|node| node.number()).collect()
            }
            _ => self.founder_numbers(),
        }
    }

    fn founder_numbers(&self) -> Vec<u64> {
        self.founders.iter().map(|node| node.number()).collect()
    }
}

/// Issues TLS certificates, and creates the directories of nodes and clients.
#[derive(Debug)]
pub(crate) struct Issuer<'a> {
    authority: Authority,
    cluster: &'a Cluster,
    /// When the authority expires; `None` for a new authority.
    until: Option<SystemTime>,
}

impl Issuer<'_> {
    /// Makes the directory of a node.
    pub(crate) fn node(&self, directory: &Path, at: &NodeAt, days: u32) -> Result<(), Failure> {
        let subject = Subject::node(self.cluster.id, at.node);
        let issued = self.issue(&subject, days)?;
        let founding = self.cluster.founding.as_ref();
        self.directory(directory, "node", &issued, &self.cluster.node_toml(at), |directory| {
            let Some(founding) = founding else { return Ok(()) };
            founding.write_node(directory, at)?;
            match self.cluster.begins_alone() && self.cluster.founders == [at.node] {
                true => founding::permit(directory),
                false => Ok(()),
            }
        })
    }

    /// Makes the directory of a client.
    pub(crate) fn client(&self, directory: &Path, name: &str, days: u32) -> Result<(), Failure> {
        let subject = Subject::client(self.cluster.id, name).map_err(Failure::usage)?;
        let issued = self.issue(&subject, days)?;
        let founding = self.cluster.founding.as_ref();
        let config = self.cluster.client_toml(name);
        self.directory(directory, "client", &issued, &config, |directory| {
            founding.map_or(Ok(()), |founding| founding.write_genesis(directory))
        })
    }

    /// Replaces the TLS certificate and key in a directory. The old files get the suffix `.old`.
    pub(crate) fn renew(
        &self,
        directory: &Path,
        subject: &Subject,
        days: u32,
    ) -> Result<(), Failure> {
        let issued = self.issue(subject, days)?;
        let kind = match subject {
            Subject::Node { .. } => "node",
            Subject::Client { .. } => "client",
        };
        let at = |ending: &str| directory.join(format!("{kind}.{ending}"));
        let failed =
            |path: &Path, error: io::Error| Failure::usage(format!("{}: {error}", path.display()));
        let stage = |ending: &str, text: &str, access| {
            let path = at(ending);
            output_file::back_up(&path, &at(&format!("{ending}.old")), access)
                .and_then(|()| OutputFile::create(&path, access))
                .and_then(|output| output.file().write_all(text.as_bytes()).map(|()| output))
                .map_err(|error| failed(&path, error))
        };
        // Both are written before either is replaced, so that a full disk leaves a matching pair.
        let key = stage("key", issued.key_pem().expose(), Access::Secret)?;
        let certificate = stage("pem", issued.certificate_pem(), Access::Public)?;
        key.commit().map_err(|error| failed(&at("key"), error))?;
        certificate.commit().map_err(|error| failed(&at("pem"), error))?;
        replace(&directory.join(AUTHORITY_FILE), self.authority.certificate_pem())
    }

    fn issue(&self, subject: &Subject, days: u32) -> Result<Issued, Failure> {
        let mut validity = Validity::days(days);
        // Peers refuse a TLS certificate once its authority has expired.
        validity.not_after = self.until.map_or(validity.not_after, |at| validity.not_after.min(at));
        self.authority.issue(subject, validity).map_err(Failure::service)
    }

    fn directory(
        &self,
        directory: &Path,
        kind: &str,
        issued: &Issued,
        config: &str,
        more: impl FnOnce(&Path) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        create_atomically(directory, |directory| {
            more(directory)?;
            let at = |ending: &str| directory.join(format!("{kind}.{ending}"));
            issued.save(&at("pem"), &at("key")).map_err(Failure::usage)?;
            replace(&directory.join(AUTHORITY_FILE), self.authority.certificate_pem())?;
            replace(&at("toml"), config)
        })
    }
}

/// Creates a directory that gets its final name once `fill` succeeds. An existing directory that is
/// not empty stays unchanged.
fn create_atomically(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error| Failure::usage(format!("cannot create {}: {error}", directory.display()));
    let output = OutputDirectory::create(directory).map_err(failed)?;
    fill(output.path())?;
    output.commit().map_err(failed)
}

/// Atomically replaces a file that is not secret.
fn replace(path: &Path, text: impl AsRef<[u8]>) -> Result<(), Failure> {
    output_file::replace(path, text.as_ref())
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
}
