//! Writes the directories of a new cluster, of a node and of a client.

use std::fs;
use std::path::Path;

use quorate_driver_api::{Founder, permit_founding_within};
use quorate_replicator::NodeId;
use quorate_transport_quic::{Authority, Issued, Subject, Validity};

use crate::setup::cluster::Cluster;
use crate::setup::error::SetupError;
use crate::setup::files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, CLUSTER_FILE, GENESIS_FILE, KEY_FILE, hide_keys_from_git,
    sync_directory, write_public, write_secret,
};

/// The TLS files of a node or a client.
#[derive(Debug)]
pub struct Credentials {
    /// Its certificate and key.
    pub issued: Issued,
    /// The certificates of the authorities that it trusts, in PEM.
    pub trusted: String,
}

impl Cluster {
    /// The validity of a new certificate authority.
    pub const AUTHORITY_DAYS: u32 = 3650;

    /// The default validity of the TLS certificates of nodes and clients.
    pub const CERTIFICATE_DAYS: u32 = 365;

    /// Creates the authority, and fills an empty `directory`. The TLS certificates of nodes and
    /// clients are valid for `days`. The comments in the files advise to run `program`.
    ///
    /// `cluster.toml` comes last, so it marks the directory as complete.
    ///
    /// # Errors
    ///
    /// The name of a client is invalid, or a file cannot be written.
    pub fn create(
        &self,
        directory: &Path,
        clients: &[String],
        days: u32,
        program: &str,
    ) -> Result<(), SetupError> {
        let validity = Validity::days(Self::AUTHORITY_DAYS);
        let authority =
            Authority::create(&self.id.to_string(), validity).map_err(SetupError::system)?;
        hide_keys_from_git(directory)?;
        write_secret(&directory.join(AUTHORITY_KEY_FILE), authority.key_pem().expose())?;
        self.write_trust(directory, authority.certificate_pem())?;

        let issue = |subject: Subject| {
            let issued =
                authority.issue_for_hosts(&subject, &self.hosts_of(&subject), Validity::days(days));
            let issued = issued.map_err(SetupError::system)?;
            let own = directory.join(subject.short_name());
            fs::create_dir(&own).map_err(|error| SetupError::file(&own, error))?;
            Ok::<_, SetupError>((
                own,
                Credentials { issued, trusted: authority.certificate_pem().into() },
            ))
        };
        for node in self.nodes.keys().filter(|_| self.has_node_directories()) {
            let (own, credentials) = issue(Subject::node(self.id, *node))?;
            self.write_node(&own, *node, &credentials, program)?;
            self.permit_founding(&own, *node)?;
        }
        for name in clients {
            let (own, credentials) =
                issue(Subject::client(self.id, name).map_err(SetupError::argument)?)?;
            self.write_client(&own, name, &credentials)?;
        }
        sync_directory(directory)?;
        write_public(&directory.join(CLUSTER_FILE), &self.to_toml())?;
        sync_directory(directory)
    }

    /// Writes a permit into the `directory` of `node`, if the node needs one to create this
    /// cluster.
    ///
    /// The permit is a file with a deadline, next to the node's key. It keeps nodes that later lose
    /// their data from creating a second cluster. This call also deletes the node's record of
    /// having created a cluster before.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn permit_founding(&self, directory: &Path, node: NodeId) -> Result<(), SetupError> {
        // Choose the key file next to which the permit goes.
        let key = match &*self.driver {
            // A node that joins, or a cluster that grows from existing data, creates nothing.
            _ if self.from.is_some() || !self.founders.contains(&node) => return Ok(()),
            "raft" => directory.join("node.key"),
            // A single validator keeps the permit next to its signing key.
            _ if self.begins_alone() => directory.join(KEY_FILE),
            _ => return Ok(()),
        };
        let reset = Founder::beside(key.clone()).reset();
        let permitted = reset.and_then(|()| permit_founding_within(&key, self.found_within));
        permitted.map_err(|error| SetupError::file(&key, error))
    }

    /// Fills the empty `directory` of a node.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    ///
    /// # Panics
    ///
    /// The cluster has no such node.
    pub fn write_node(
        &self,
        directory: &Path,
        node: NodeId,
        credentials: &Credentials,
        program: &str,
    ) -> Result<(), SetupError> {
        hide_keys_from_git(directory)?;
        if let Some(key) = self.founding.as_ref().and_then(|it| it.keys.get(&node)) {
            write_secret(&directory.join(KEY_FILE), &key.to_text())?;
        }
        let config = self.node_toml(node, &self.nodes[&node], None, program);
        self.write_holder(&directory.join("node"), credentials, &config)
    }

    /// Fills the empty `directory` of a client.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn write_client(
        &self,
        directory: &Path,
        name: &str,
        credentials: &Credentials,
    ) -> Result<(), SetupError> {
        hide_keys_from_git(directory)?;
        let config = self.client_toml(name, false);
        self.write_holder(&directory.join("client"), credentials, &config)
    }

    /// Writes the files that nodes and clients have alike. `stem` is a path without its extension.
    fn write_holder(
        &self,
        stem: &Path,
        Credentials { issued, trusted }: &Credentials,
        config: &str,
    ) -> Result<(), SetupError> {
        let directory = stem.with_file_name("");
        write_secret(&stem.with_extension("key"), issued.key_pem().expose())?;
        write_public(&stem.with_extension("pem"), issued.certificate_pem())?;
        self.write_trust(&directory, trusted)?;
        write_public(&stem.with_extension("toml"), config)?;
        sync_directory(&directory)
    }

    /// Writes the authorities, and the genesis if there is one.
    fn write_trust(&self, directory: &Path, authorities: &str) -> Result<(), SetupError> {
        write_public(&directory.join(AUTHORITY_FILE), authorities)?;
        let mut genesis = self.founding.iter().map(|it| it.genesis.to_toml());
        genesis.try_for_each(|text| write_public(&directory.join(GENESIS_FILE), &text))
    }
}
