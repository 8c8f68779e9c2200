//! The target of a command: a node opened in this process, or a remote cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::error::ClientError;
use quorate::plugin::Backend;
use quorate::setup::Address;
use quorate::setup::files::CLIENT_FILE;
use quorate::tls::CertificateInfo;
use quorate::{Client, ClientConfig, Config, Kv, Replicator};

use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open::{self, Opened};

/// The configuration of a target that is not open yet.
#[derive(Debug)]
pub(crate) enum TargetSpec {
    /// A data directory, opened by a node in this process.
    Local(Box<Config>, Machine),
    /// A running cluster.
    Remote(Box<ClientConfig>),
}

impl TargetSpec {
    /// Reads the configuration of the [selected](super::selection) target.
    ///
    /// # Errors
    ///
    /// A configuration is invalid.
    pub(crate) fn of(global: &Global) -> Result<Self, Failure> {
        let Some(file) = &global.connect else {
            let config = global.config().map_err(Failure::usage)?;
            return Ok(Self::Local(Box::new(config), global.machine.clone()));
        };
        if !is_address(file) {
            return Ok(Self::Remote(Box::new(ClientConfig::from_file(file).map_err(failure)?)));
        }
        let Some(credential) = &global.credential else {
            return Err(Failure::usage(format!(
                "--connect {} needs a client's TLS certificate: name its directory with \
                 --credential, or give --connect its configuration file. `quorate init-cluster` \
                 creates it as DIR/client/client.toml, and `quorate dev` as \
                 quorate-dev/client/client.toml",
                file.display()
            )));
        };
        let seeds = file.to_string_lossy();
        let seeds = seeds.split(',').map(|seed| seed.parse().map(|it: Address| it.to_string()));
        let seeds = seeds.collect::<Result<_, _>>().map_err(Failure::usage)?;
        let file = if credential.is_dir() { &credential.join(CLIENT_FILE) } else { credential };
        let mut config = ClientConfig::from_file(file).map_err(failure)?;
        (config.nodes, config.seeds) = (BTreeMap::new(), seeds);
        Ok(Self::Remote(Box::new(config)))
    }

    /// With `is_local`, makes the client accept one node's answers without confirmation by other
    /// validators. A local read then works without a quorum.
    pub(crate) fn local_if(mut self, is_local: bool) -> Self {
        if let Self::Remote(config) = &mut self {
            config.confirm_answers &= !is_local;
        }
        self
    }

    /// Opens the node, or connects to the cluster, for a command that needs [`Target::kv`].
    pub(crate) async fn open(self) -> Result<Target, Failure> {
        self.with_shards()?.open_any().await
    }

    /// Like `open`, but reports a missing data directory instead of creating it.
    pub(crate) async fn open_existing(self) -> Result<Target, Failure> {
        self.with_shards()?.open_present().await
    }

    /// Like `open_existing`, for a command that also works with a database or a wrapped store.
    pub(crate) async fn open_guarded(self) -> Result<Target, Failure> {
        match &self {
            Self::Local(_, machine) if machine.has_guards() => self.open_any_existing().await,
            _ => self.open_existing().await,
        }
    }

    fn with_shards(self) -> Result<Self, Failure> {
        match self {
            Self::Local(_, Machine::Custom(_)) => Err(Failure::usage(
                "this command needs the key-value store, but this program has its own state \
                 machine instead",
            )),
            spec => Ok(spec),
        }
    }

    /// Like `open`, with any state machine.
    pub(crate) async fn open_any(self) -> Result<Target, Failure> {
        Ok(match self {
            Self::Local(config, machine) => Target::Node(open::open(*config, &machine).await?),
            Self::Remote(config) => Target::Client(Box::new(connect(*config).await?)),
        })
    }

    /// Opens an existing data directory or connects to the cluster, like `open_existing`. It works
    /// with any state machine, not only the built-in store.
    pub(crate) async fn open_any_existing(mut self) -> Result<Target, Failure> {
        if let Self::Local(config, machine) = &mut self {
            *machine = machine.for_directory(config);
        }
        self.open_present().await
    }

    /// Opens the local node, or connects to the cluster. A missing data directory is an error, and
    /// is not created.
    async fn open_present(self) -> Result<Target, Failure> {
        match self {
            Self::Local(config, machine) => {
                Ok(Target::Node(open::open_existing(*config, &machine).await?))
            }
            remote @ Self::Remote(_) => remote.open_any().await,
        }
    }

    /// Returns the default directory for the state of an import.
    pub(crate) fn import_state(&self) -> Result<PathBuf, Failure> {
        match self {
            Self::Local(config, _) => Ok(config.node.data_dir.join("imports")),
            Self::Remote(config) => {
                // The same file may be imported into several clusters.
                let certificate = CertificateInfo::read(&config.certificate_file);
                let certificate = certificate.map_err(Failure::usage)?;
                let subject = certificate.first().and_then(|info| info.subject.as_ref());
                let cluster = subject.map(|subject| subject.cluster().to_string());
                Ok(["quorate-import", &cluster.unwrap_or_default()].iter().collect())
            }
        }
    }
}

/// Returns whether the value of `--connect` is an address instead of a file. An address looks like
/// a host, HOST:PORT, a list of those, or a URL, and no file has that name.
pub(super) fn is_address(file: &Path) -> bool {
    let text = file.to_string_lossy();
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_host = text == "localhost" || text.parse::<IpAddr>().is_ok();
    (has_port || is_host || text.contains("://")) && !file.exists()
}

/// Connects to a cluster.
pub(crate) async fn connect(config: ClientConfig) -> Result<Client, Failure> {
    Client::connect(config).await.map_err(failure)
}

/// Replaces the seeds of `config` with the present members, for a command that selects nodes.
pub(crate) async fn list_members(config: &mut ClientConfig) -> Result<(), Failure> {
    if !config.seeds.is_empty() {
        let client = connect(config.clone()).await?;
        (config.nodes, config.seeds) = (client.nodes(), Vec::new());
        client.close().await;
    }
    Ok(())
}

/// Maps a client error to its exit code.
pub(crate) fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Config { .. } | ClientError::Identity(_) => Failure::usage(error),
        error => Failure::service(error),
    }
}

/// An open target. Both variants offer the same contract and key-value interface.
#[derive(Debug)]
pub(crate) enum Target {
    /// A node in this process.
    Node(Opened),
    /// The nodes of a cluster.
    Client(Box<Client>),
}

impl Target {
    pub(crate) fn replicator(&self) -> Arc<dyn Replicator> {
        match self {
            Self::Node(node) => Arc::clone(node.any().replicator()),
            Self::Client(client) => client.replicator(),
        }
    }

    /// Returns the low-level API of the node or the cluster, which proposes raw frames (writes) to
    /// any state machine.
    pub(crate) fn backend(&self) -> Arc<dyn Backend> {
        match self {
            Self::Node(node) => Arc::clone(node.any().backend()),
            Self::Client(client) => client.backend(),
        }
    }

    /// Returns the backend for frames of the key-value store.
    ///
    /// Use this instead of `backend` for key-value frames, so that a cluster with another state
    /// machine refuses them. Through `backend`, that cluster would apply them as its own frames.
    pub(crate) fn kv_backend(&self) -> Arc<dyn Backend> {
        Arc::clone(self.kv().session().backend())
    }

    pub(crate) fn kv(&self) -> &Kv {
        match self {
            Self::Node(Opened::Custom(node)) => node.guards().expect("the machine has guards"),
            Self::Node(node) => node.standard().kv(),
            Self::Client(client) => client.kv(),
        }
    }

    /// Closes the target, whatever the command's result.
    pub(crate) async fn close(&self, result: Result<Exit, Failure>) -> Result<Exit, Failure> {
        match self {
            Self::Node(node) => open::close(&node.any(), result).await,
            Self::Client(client) => {
                client.close().await;
                result
            }
        }
    }
}
