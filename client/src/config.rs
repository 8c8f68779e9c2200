//! Client configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_certificate::{Genesis, Tip};
use quorate_replicator::NodeId;
use quorate_transport_quic::{CongestionControl, Limits, peer_table};
use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::transport::ClientTransport;

/// A client's credentials and the addresses of the nodes.
///
/// Usually read from the `client.toml` that `quorate init-cluster` writes:
///
/// ```toml
/// [client]
/// authority_file = "authority.pem"
/// certificate_file = "client.pem"
/// key_file = "client.key"
/// groups = 1
///
/// [client.nodes]
/// 1 = "a.example:7410"
/// 2 = "b.example:7410"
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The TLS certificate of the cluster's certificate authority, in PEM.
    pub authority_file: PathBuf,
    /// This client's TLS certificate, in PEM.
    pub certificate_file: PathBuf,
    /// The private key, in PEM. The file is rejected if anyone but its owner can read it.
    pub key_file: PathBuf,
    /// The genesis of a `quorum` cluster, as written by `quorate init-cluster`.
    ///
    /// If set, the client requests a proof for each accepted frame, and returns only verified
    /// accepts. This costs a few tenths of a millisecond per batch, and a few microseconds per
    /// frame. Otherwise the client trusts the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub genesis_file: Option<PathBuf>,
    /// Whether the client accepts the result of a write or a read only if validators with more than
    /// a third of the voting power return the same result. This needs `genesis_file` and `groups`.
    /// The client also connects to validators that are not listed in `nodes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirm_answers: bool,
    /// The key with which this client proves its name to validators, as written by
    /// `quorate access keygen`. Access rules under driver `quorum` need this key, and also a
    /// genesis that requires signed frames.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_key_file: Option<PathBuf>,
    /// The latest known validator change of each group from `g0` on, as `quorate audit` prints it
    /// (`HEIGHT:HASH`).
    ///
    /// The client rejects any history without these changes. If empty, it trusts the genesis
    /// validators to name their successors, even if they no longer form a quorum.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub known_changes: Vec<Tip>,
    /// The number of groups in the cluster.
    ///
    /// Defaults to the number that the first connected node reports. If a malicious node reports a
    /// wrong number, the client rejects all other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<u32>,
    /// The transport that the nodes use.
    #[serde(skip_serializing_if = "is_default")]
    pub transport: ClientTransport,
    /// The `host:port` of each node, by node id. A subset is enough; other nodes are not contacted.
    #[serde(with = "peer_table")]
    pub nodes: BTreeMap<NodeId, String>,
    /// The `host:port` of any nodes. The client asks them for the members, and then follows these
    /// when they change or move. It does so only if it has seeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub seeds: Vec<String>,
    /// Timeout for the initial connection.
    #[serde(with = "humantime_serde")]
    pub connect_within: Duration,
    /// How long a node may be silent before the client fails over. The client sends five
    /// keep-alives in that time.
    #[serde(with = "humantime_serde")]
    pub silence: Duration,
    /// How QUIC paces what this client sends.
    #[serde(skip_serializing_if = "is_default")]
    pub congestion_control: CongestionControl,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            authority_file: "authority.pem".into(),
            certificate_file: "client.pem".into(),
            key_file: "client.key".into(),
            genesis_file: None,
            confirm_answers: false,
            signing_key_file: None,
            known_changes: Vec::new(),
            groups: None,
            transport: ClientTransport::default(),
            nodes: BTreeMap::new(),
            seeds: Vec::new(),
            connect_within: Duration::from_secs(5),
            silence: Duration::from_millis(500),
            congestion_control: CongestionControl::default(),
        }
    }
}

impl ClientConfig {
    /// Reads the `[client]` table of a TOML file. Relative paths start at the file's directory.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid. A parse error names the line.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, ClientError> {
        Self::read(path.as_ref())
    }

    /// Not generic, so that callers do not compile the TOML decoder again.
    fn read(path: &Path) -> Result<Self, ClientError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct File {
            client: ClientConfig,
        }

        let wrong = |problem: String| ClientError::config(path.display(), problem);
        let text = std::fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
        let File { client: mut config } =
            toml::from_str(&text).map_err(|error| wrong(error.to_string().trim().to_owned()))?;
        if config.nodes.is_empty() && config.seeds.is_empty() {
            let problem = "[client.nodes] is empty; add a node, as in `1 = \"host:7410\"`";
            return Err(wrong(problem.into()));
        }
        let directory = path.parent().unwrap_or_else(|| Path::new(""));
        let Self {
            authority_file, certificate_file, key_file, genesis_file, signing_key_file, ..
        } = &mut config;
        let optional = genesis_file.iter_mut().chain(signing_key_file);
        for file in [authority_file, certificate_file, key_file].into_iter().chain(optional) {
            // Joining leaves an absolute path as it is.
            *file = directory.join(&*file);
        }
        Ok(config)
    }

    /// Reads `genesis_file`, if set.
    pub(crate) fn genesis(&self) -> Result<Option<Genesis>, ClientError> {
        if self.confirm_answers && (self.genesis_file.is_none() || self.groups.is_none()) {
            let problem = "this setting requires driver quorum; set genesis_file and groups";
            return Err(ClientError::config("confirm_answers", problem));
        }
        let Some(file) = &self.genesis_file else {
            if self.known_changes.is_empty() {
                return Ok(None);
            }
            let problem = "this setting requires a genesis; set genesis_file";
            return Err(ClientError::config("known_changes", problem));
        };
        if !self.seeds.is_empty() {
            let problem = "a validator could hide the others; list them all in [client.nodes]";
            return Err(ClientError::config("seeds", problem));
        }
        let wrong = |problem: String| ClientError::config(file.display(), problem);
        let text = std::fs::read_to_string(file).map_err(|error| wrong(error.to_string()))?;
        let genesis = toml::from_str(&text);
        genesis.map(Some).map_err(|error| wrong(error.to_string().trim().to_owned()))
    }

    /// Returns the client's connection limits.
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.idle_timeout = self.silence;
        limits.keep_alive = self.silence / 5;
        limits.congestion_control = self.congestion_control;
        limits
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
