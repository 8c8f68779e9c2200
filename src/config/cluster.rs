//! The settings of a cluster that forms itself.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::support::host_port::{self, AddressError};
use serde::{Deserialize, Serialize};

use crate::administrators::Administrators;

/// `[cluster]`: lets the nodes of driver `raft` find each other, join and heal by themselves.
///
/// A secret turns this on: in `secret_file`, in the variable `QUORATE_SECRET`, or from
/// [`set_secret`](Self::set_secret). The node then needs no `node.id` and no TLS certificate, and
/// the defaults are driver `raft` and transport `quic`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// The file with the cluster's secret. The node follows changes of it.
    pub secret_file: PathBuf,
    /// The `host:port` of further nodes through which to find the cluster. The secret itself lists
    /// the *founders*, the nodes that create the cluster.
    pub join: Vec<String>,
    /// The IP address and port to listen on. If empty, `listen` in `[transport.quic]` or
    /// `[transport.tcp]` applies. Without that, the node listens on all addresses, with the port of
    /// `advertise` or else of the first founder.
    pub listen: String,
    /// The `host:port` at which the others reach this node. If empty, the node finds it out.
    pub advertise: String,
    /// The role that the node asks for. Changing this setting does not demote a node that already
    /// votes.
    pub role: ClusterRole,
    /// How long a voter must be unresponsive before this node replaces it. This applies only if
    /// `role` is `spare`, or `replace_silent` is set.
    #[serde(with = "humantime_serde")]
    pub replace_after: Duration,
    /// Whether this node, when it joins as a voter, waits to replace an unresponsive voter instead
    /// of increasing the number of voters.
    pub replace_silent: bool,
    /// The principals that have all rights until the first access rule is added, separated by
    /// commas. Other principals may only monitor. `*` stands for all principals.
    ///
    /// This setting also works without a secret. If it is empty, the `admin:` line of the secret
    /// applies. If there is no such line either, all principals have all rights.
    pub admin: String,
    #[serde(skip)]
    pub(crate) secret: Option<SecretText>,
}

/// The role that a node asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClusterRole {
    /// It votes as soon as it has caught up.
    Voter,
    /// It never votes.
    Learner,
    /// It is a learner until it replaces a voter that stays silent.
    Spare,
}

/// Keeps the secret out of `Debug` output.
#[derive(Clone)]
#[cfg_attr(
    not(all(feature = "raft", feature = "quic")),
    allow(dead_code, reason = "such a build only refuses a secret")
)]
pub(crate) struct SecretText(pub(crate) Arc<str>);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            secret_file: PathBuf::new(),
            join: Vec::new(),
            listen: String::new(),
            advertise: String::new(),
            role: ClusterRole::Voter,
            replace_after: Duration::from_secs(600),
            replace_silent: false,
            admin: String::new(),
            secret: None,
        }
    }
}

impl ClusterConfig {
    /// Sets the text of the secret. A `secret_file` takes precedence.
    pub fn set_secret(&mut self, text: &str) {
        self.secret = Some(SecretText(text.into()));
    }

    /// Returns whether a secret is configured, so that the cluster forms itself.
    pub fn has_secret(&self) -> bool {
        self.secret.is_some() || !self.secret_file.as_os_str().is_empty()
    }

    /// Returns the first invalid key and its problem.
    pub(super) fn problem(&self) -> Option<(&'static str, String)> {
        // Released versions accept an IPv6 address without brackets.
        let is_address = |address: &String| {
            matches!(host_port::parse(address), Ok(_) | Err(AddressError::NoBrackets))
        };
        let set = [
            ("cluster.join", !self.join.is_empty()),
            ("cluster.listen", !self.listen.is_empty()),
            ("cluster.advertise", !self.advertise.is_empty()),
            ("cluster.role", self.role != ClusterRole::Voter),
        ];
        let (key, problem) = match set.into_iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) if !self.has_secret() => (key, "needs cluster.secret_file"),
            _ if !self.join.iter().all(is_address) => ("cluster.join", "must list HOST:PORT"),
            _ if !self.listen.is_empty() && self.listen.parse::<SocketAddr>().is_err() => {
                ("cluster.listen", "must be an IP address and a port, as in \"0.0.0.0:7410\"")
            }
            _ if !self.advertise.is_empty() && !is_address(&self.advertise) => {
                ("cluster.advertise", "must be HOST:PORT")
            }
            _ if self.advertise.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified()) => {
                ("cluster.advertise", "must be an address that the other nodes can dial, or empty")
            }
            _ if !Administrators::are_valid(&self.admin) => ("cluster.admin", Administrators::FORM),
            _ => return None,
        };
        Some((key, problem.into()))
    }
}
