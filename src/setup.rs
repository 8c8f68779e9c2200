//! The cluster directory: the certificate authority, and a directory for each node and client.
//!
//! Applications call `found_cluster`. This module is the code that it shares with the
//! commands `init-cluster`, `init-node` and `dev`.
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
//! 2. New keys have mode 0600, and a `.gitignore` beside them.
//! 3. Nothing here overwrites a file.

mod address;
mod cluster;
mod configs;
mod directories;
mod error;
pub mod files;
mod founding;

pub use address::Address;
pub use cluster::Cluster;
pub use directories::Credentials;
pub use error::SetupError;
pub use founding::{Founding, GenesisOptions};
