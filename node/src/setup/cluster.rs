//! The cluster directory, as the commands keep it. They add these files to those of
//! [`quorate::setup`]:
//!
//! ```text
//! DIR/node/               node.toml, secret.key: for all nodes, if they share a secret
//! DIR/retired.pem         the replaced secrets and authorities that are not revoked yet
//! DIR/revoked.txt         a copy of the revocations
//! DIR/n1.bundle           instead of n1/, for a validator that has made its own keys
//! ```
//!
//! 1. A directory gets its final name only when it is complete.
//! 2. A renewal keeps the previous key.

pub(crate) mod creation;
mod growth;
pub(crate) mod issuer;
pub(crate) mod revoked;
pub(crate) mod services;

use std::path::Path;

use quorate::setup::Cluster;
use quorate::setup::files::CLUSTER_FILE;

use crate::exit::Failure;
use crate::setup::card::Bundle;
use crate::setup::files::replace;

/// The directory that all nodes share, if they have a secret.
pub(crate) const SHARED_DIRECTORY: &str = "node";

/// The TLS certificates of replaced secrets and authorities.
pub(crate) const RETIRED_FILE: &str = "retired.pem";

/// The copy of the revocations.
pub(crate) const REVOKED_FILE: &str = "revoked.txt";

/// Returns whether `directory` is a cluster directory.
pub(crate) fn is_in(directory: &Path) -> bool {
    directory.join(CLUSTER_FILE).exists()
}

/// Loads the cluster from its directory.
///
/// # Errors
///
/// `cluster.toml` is missing or invalid.
pub(crate) fn load(directory: &Path) -> Result<Cluster, Failure> {
    Cluster::load(directory).map_err(|error| match is_in(directory) {
        true => error.into(),
        false => Failure::usage(format!(
            "{error}; name the directory that `quorate init-cluster` made, which has the authority"
        )),
    })
}

/// Replaces `cluster.toml`.
pub(crate) fn store(cluster: &Cluster, directory: &Path) -> Result<(), Failure> {
    replace(&directory.join(CLUSTER_FILE), cluster.to_toml())
}

/// Returns whether the authority in `directory` has answered a card.
pub(crate) fn has_bundles(cluster: &Cluster, directory: &Path) -> bool {
    cluster.nodes.keys().any(|it| directory.join(Bundle::file_name(*it)).exists())
}
