#![doc = include_str!("../README.md")]
//!
//! # In this crate
//!
//! This crate re-exports the replication traits and types, [`shard`] and its services, and includes
//! the drivers that its Cargo features select.
//!
//! - [`Node`] embeds a node in your program.
//! - [`state`] replicates your own Rust types on it.
//! - [`Config`] describes every setting.
//! - [`builtin`] lists the drivers and transports of this build. [`Drivers`] and [`Transports`] add
//!   custom ones.

#[cfg(feature = "audit")]
pub mod audit;
pub mod builtin;
#[cfg(feature = "ndjson")]
pub mod ndjson;
pub mod state;
#[cfg(feature = "testing")]
pub mod testing;

mod builder;
mod close;
mod cold;
mod config;
mod drivers;
mod duration;
mod error;
mod leadership;
mod node;
mod problem_kind;
mod problems;
#[cfg(feature = "quic")]
mod quic;
mod services;
mod transports;

/// TLS certificates for nodes and clients, and the authority that issues them.
#[cfg(feature = "quic")]
pub mod tls {
    pub use quorate_transport_quic::{
        Authority, CertificateInfo, CredentialError, Expiry, Identity, Issued, Secret, Subject,
        SubjectError, Validity,
    };
}

/// Former name of [`crate::tls`].
#[deprecated(note = "renamed to `tls`")]
#[cfg(feature = "quic")]
pub mod certificates {
    pub use crate::tls::*;
}

pub use builder::NodeBuilder;
pub use close::CloseReport;
pub use config::{
    BackupConfig, CheckpointConfig, ColdConfig, Config, ConfigBuilder, ConfigError, DriverConfig,
    DriverSettings, Explained, HttpConfig, HttpTls, LimitsConfig, LogConfig, NodeConfig, Origin,
    RetainConfig, ShardConfig, SnapshotConfig, TransportConfig, TransportSettings,
};
pub use drivers::Drivers;
pub use error::NodeError;
pub use leadership::{Leadership, LeadershipWatch};
pub use node::{Namespaces, Node};
pub use problem_kind::ProblemKind;
#[cfg(feature = "quic")]
pub use quic::QuicStatus;
/// Signing keys, vote certificates, and their verification.
#[cfg(feature = "audit")]
pub use quorate_certificate as certificate;
#[cfg(feature = "quic")]
pub use quorate_client::{Authorizer, Client, ClientConfig, ClientError, read_signing_key};
#[cfg(feature = "local")]
pub use quorate_driver_local::LocalConfig;
#[cfg(feature = "quorum")]
pub use quorate_driver_quorum::QuorumConfig;
#[cfg(feature = "raft")]
pub use quorate_driver_raft::RaftConfig;
pub use quorate_events as events;
pub use quorate_lock as lock;
pub use quorate_replicator::*;
pub use quorate_shard::{self as shard, Kv, Shards, access, kv, moves};
#[cfg(feature = "quic")]
pub use quorate_transport_quic::QuicConfig;
#[cfg(feature = "watch")]
pub use quorate_watch as watch;
pub use transports::{TransportKind, Transports};

/// Makes the Rust examples of the manual doctests.
#[cfg(all(doctest, feature = "quic"))]
mod manual {
    #[doc = include_str!("../docs/access.md")]
    mod access {}
    #[doc = include_str!("../docs/embedding.md")]
    mod embedding {}
    #[doc = include_str!("../docs/events.md")]
    mod events {}
    #[doc = include_str!("../docs/extending.md")]
    mod extending {}
    #[doc = include_str!("../docs/locks.md")]
    mod locks {}
    #[doc = include_str!("../docs/monitoring.md")]
    mod monitoring {}
    #[doc = include_str!("../docs/moves.md")]
    mod moves {}
    #[doc = include_str!("../docs/state.md")]
    mod state {}
    #[doc = include_str!("../docs/upgrade.md")]
    mod upgrade {}
    #[doc = include_str!("../docs/watch.md")]
    mod watch {}
}
