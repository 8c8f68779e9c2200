//! A replication framework: propose a [`Frame`], get a [`Decision`], subscribe to accepted frames.
//!
//! A consensus protocol puts the frames in one order, and every node applies each of them once. The
//! key `driver.kind` of the [`Config`] selects the protocol, and the program stays the same:
//!
//! - `local`: one node, which survives crashes and power loss.
//! - `raft`: a cluster that tolerates the loss of a minority of its nodes.
//! - `quorum`: validators that tolerate crashes and lies of less than a third of them.
//!
//! quorate is not yet used in production, and the BFT core of `quorum` is not audited. The
//! repository has the full status in its README, and the manual under `docs/`.
//!
//! # Where to start
//!
//! Open a [`Node`], and use it at the level that fits:
//!
//! - [`Node::propose`] and [`Node::subscribe`] replicate frames, of any bytes with [`Stateless`].
//!   [`Node::propose_all`] replicates many in order.
//! - [`Node::kv`], [`Node::locks`] and [`Node::event_store`] are complete services.
//! - [`state`] replicates a Rust type of your own, and [`database`] a database of your own.
//! - [`found_cluster`] configures several nodes and a client, which talk over QUIC.
//! - [`Node::replicator`] is the trait [`Replicator`], which clients and fakes implement, too.
//!
//! ```
//! use quorate::kv::{PutOptions, ReadOptions};
//! use quorate::{Config, Node, ShardKey};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), quorate::Error> {
//! // `Config::in_dir` gives a durable node, and `Config::builder` reads a file.
//! let node = Node::open(Config::in_memory()).await?;
//! let settings = ShardKey::new("acme", "settings")?;
//! let put = node.kv().put(&settings, b"colour", b"green", PutOptions::default()).await?;
//! let got = node.kv().get(&settings, b"colour", ReadOptions::default()).await?;
//! assert_eq!(got.entry.unwrap().modified, put.revision);
//! node.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A write returns when it is committed, durable as configured, and applied on this node. Reads are
//! linearizable by default. After a timeout the outcome is unknown, and the program can pass the
//! same [`Proposal`] again without applying it twice.
//!
//! # Cargo features
//!
//! | feature | adds |
//! |---|---|
//! | `local` (default), `raft`, `quorum` | the driver of that name |
//! | `quic` | the transports `quic` and `tcp`, their TLS certificates, `found_cluster` and `Client` |
//! | `watch` (default), `audit`, `ndjson`, `testing` | the module of that name |
//! | `json` | the JSON codec for typed events |
//!
//! # Names for applications
//!
//! | to | use |
//! |---|---|
//! | run a node | [`Node`], [`NodeBuilder`], [`Namespaces`], [`Stateless`], [`CloseReport`],
//! [`builtin`] |
//! | found a cluster, and connect to it | [`found_cluster`], [`FoundedCluster`], [`Client`],
//! [`ClientConfig`], [`ClientTransport`], [`read_signing_key`], [`tls`] |
//! | use the services | [`state`], [`database`], [`Kv`], [`kv`], [`watch`], [`lock`], [`events`],
//! [`etcd`], [`access`], [`moves`], [`ndjson`] |
//! | propose | [`Replicator`], [`ReplicatorExt`], [`Proposal`], [`Session`], [`Attempt`],
//! [`Frame`], [`FrameId`], [`SessionId`], [`ShardKey`], [`Bytes`], [`limits`] |
//! | handle a decision | [`Decision`], [`Commit`], [`Reply`], [`Rejection`], [`Moved`],
//! [`Position`], [`LogTime`] |
//! | read and subscribe | [`Consistency`], [`Pinned`], [`Handler`], [`Accepted`],
//! [`AcceptedStream`], [`Subscription`], [`SubscriptionEnd`], [`Scope`], [`Cursor`], [`HistoryId`]
//! |
//! | configure | [`Config`], [`ConfigBuilder`], [`Origin`], [`Explained`], [`Durability`],
//! [`LocalConfig`], [`RaftConfig`], [`QuorumConfig`], [`NetworkConfig`] |
//! | set one section | [`NodeConfig`], [`DriverConfig`], [`TransportConfig`], [`ClusterConfig`],
//! [`ClusterRole`], [`ShardConfig`], [`LimitsConfig`], [`LogConfig`], [`CheckpointConfig`],
//! [`SnapshotConfig`], [`RetainConfig`], [`ColdConfig`], [`BackupConfig`], [`HttpConfig`],
//! [`HttpTls`], [`EtcdConfig`] |
//! | manage members | [`Admin`], [`ClusterId`], [`NodeId`], [`GroupId`], [`Member`],
//! [`MemberChange`], [`MemberRole`], [`Leadership`], [`LeadershipWatch`] |
//! | observe | [`Status`], [`GroupStatus`], [`PeerStatus`], [`NetworkStatus`], [`Health`],
//! [`Role`], [`Voting`], [`Timeline`], [`TimelineId`], [`Problem`], [`ProblemKind`], [`Event`],
//! [`EventStream`] |
//! | measure | [`Metrics`], [`GroupMetrics`], [`PeerMetrics`], [`BackupMetrics`],
//! [`DamageMetrics`], [`Remedy`], [`SpaceMetrics`], [`LogHolder`], [`Stages`], [`Histogram`],
//! [`Measurement`] |
//! | verify decisions | [`Proof`], [`DecidedBatch`], [`audit`], [`certificate`] |
//! | test | [`testing`], [`Clock`], [`MonotonicClock`] |
//! | handle any error | [`Error`], [`ErrorKind`] |
//! | handle one error | [`NodeError`], [`ConfigError`], [`OpenError`], [`CloseError`],
//! [`ClientError`], [`ProposeError`], [`SessionError`], [`SessionCloseError`], [`ReadError`],
//! [`SubscribeError`], [`HandlerError`], [`WaitError`], [`AdminError`], [`NameError`], [`IdError`],
//! [`Resource`] |
//!
//! # Names for driver authors
//!
//! Applications need none of these. A new protocol usually implements `Engine` of the crate
//! `quorate-driver-api`, and gets the log, sessions and snapshots from the host.
//! `docs/extending.md` explains each extension point.
//!
//! | to write | use |
//! |---|---|
//! | a driver with an engine | [`Drivers`], [`Capabilities`], [`Capability`], [`Tolerance`],
//! [`Membership`], [`DriverSettings`] |
//! | a driver with its own storage | [`Driver`], [`plugin`] with [`Backend`]
//! and [`BackendExt`], [`Env`], [`Registry`],
//! [`RegistryError`], [`Unregistered`], [`SubscriptionControl`], [`FrameRole`] |
//! | a transport | [`Transport`], [`TransportExt`], [`Transports`], [`TransportKind`],
//! [`TransportSettings`], [`Channel`], [`Inbound`], [`PeerState`], [`SendError`] |
//! | its snapshot transfers | [`BulkOffer`], [`BulkId`], [`BulkSource`], [`BulkSink`],
//! [`BulkError`] |
//! | a state machine | [`StateMachine`], [`Batch`], [`BatchFrame`], [`Outcomes`], [`Pair`],
//! [`CheckpointPairs`], [`CheckpointReader`], [`RestoreError`], [`ApplicationHooks`],
//! [`DatabaseHooks`] |
//! | a service or a server | [`shard`], [`Shards`], [`Authorizer`] |
//!
//! # Internal names
//!
//! These are public because the crates of quorate share them. Use the service in the first column.
//!
//! | behind | names |
//! |---|---|
//! | the crate `quorate-backup` | [`BackupSource`], [`BackupSourceError`], [`BackupRequest`],
//! [`BackupHead`], [`BackupGroup`], [`BackupOrigin`], [`BackupCheckpoint`], [`BackupChunk`],
//! [`BackupPart`], [`CalendarTime`] |
//! | [`moves`] | [`Router`], [`Route`], [`routed_barrier`] |
//! | [`Session`] | [`Signer`], [`CallSignature`] |
//!
// Without its feature, a name links to the table of features.
#![cfg_attr(
    not(feature = "quic"),
    doc = "[`Authorizer`]: #cargo-features\n[`Client`]: #cargo-features",
    doc = "[`ClientConfig`]: #cargo-features\n[`ClientError`]: #cargo-features",
    doc = "[`ClientTransport`]: #cargo-features",
    doc = "[`found_cluster`]: #cargo-features\n[`FoundedCluster`]: #cargo-features",
    doc = "[`NetworkConfig`]: #cargo-features\n[`NetworkStatus`]: #cargo-features",
    doc = "[`read_signing_key`]: #cargo-features\n[`tls`]: #cargo-features"
)]
#![cfg_attr(
    not(feature = "audit"),
    doc = "[`audit`]: #cargo-features\n[`certificate`]: #cargo-features"
)]
#![cfg_attr(not(feature = "local"), doc = "[`LocalConfig`]: #cargo-features")]
#![cfg_attr(not(feature = "ndjson"), doc = "[`ndjson`]: #cargo-features")]
#![cfg_attr(not(feature = "quorum"), doc = "[`QuorumConfig`]: #cargo-features")]
#![cfg_attr(not(feature = "raft"), doc = "[`RaftConfig`]: #cargo-features")]
#![cfg_attr(not(feature = "testing"), doc = "[`testing`]: #cargo-features")]
#![cfg_attr(not(feature = "watch"), doc = "[`watch`]: #cargo-features")]

#[cfg(feature = "audit")]
pub mod audit;
pub mod builtin;
#[cfg(feature = "ndjson")]
pub mod ndjson;
#[cfg(feature = "quic")]
pub mod setup;
pub mod state;
#[cfg(feature = "testing")]
pub mod testing;

mod administrators;
mod builder;
mod close;
mod cold;
mod config;
mod disk_shortage;
mod drivers;
mod dropped_nodes;
mod error;
#[cfg(all(feature = "raft", feature = "quic"))]
mod forming;
#[cfg(all(feature = "hosted", feature = "quic"))]
mod found_cluster;
mod kept_frames;
mod leadership;
#[cfg(feature = "quic")]
mod life;
mod measurement;
#[cfg(feature = "quic")]
mod network;
mod node;
mod open_files;
#[cfg(feature = "hosted")]
mod other_outcomes;
mod preflight;
mod problem_kind;
mod problems;
#[cfg(feature = "hosted")]
mod rejoin;
mod revocations;
mod services;
mod start_file;
mod tasks;
mod transports;
mod unstarted;
#[cfg(feature = "quorum")]
mod validator;

/// The layer below [`Replicator`], which a driver with its own storage implements.
pub mod plugin {
    pub use quorate_replicator::{Backend, BackendExt};
}

/// TLS certificates for nodes and clients, and the authority that issues them.
#[cfg(feature = "quic")]
pub mod tls {
    pub use quorate_transport_quic::{
        Authority, CertificateInfo, ClusterSecret, CredentialError, Expiry, Identity, Issued,
        Secret, Subject, SubjectError, Validity,
    };
    #[doc(hidden)]
    pub use quorate_transport_quic::{
        ForeignAuthorities, Refusals, Renewals, client_revocation, sha256_hex,
    };
}

pub use builder::NodeBuilder;
pub use close::CloseReport;
pub use config::{
    BackupConfig, CheckpointConfig, ClusterConfig, ClusterRole, ColdConfig, Config, ConfigBuilder,
    ConfigError, DriverConfig, DriverSettings, EtcdConfig, Explained, HttpConfig, HttpTls,
    LimitsConfig, LogConfig, NodeConfig, Origin, RetainConfig, ShardConfig, SnapshotConfig,
    TransportConfig, TransportSettings,
};
pub use drivers::Drivers;
pub use error::NodeError;
#[cfg(all(feature = "hosted", feature = "quic"))]
pub use found_cluster::{FoundedCluster, found_cluster};
pub use leadership::{Leadership, LeadershipWatch};
pub use measurement::Measurement;
pub use node::{Namespaces, Node};
#[expect(hidden_glob_reexports, unused_imports, reason = "they are public only in `plugin`")]
use plugin::{Backend, BackendExt};
pub use problem_kind::ProblemKind;
/// Signing keys, vote certificates, and their verification.
#[cfg(feature = "audit")]
#[doc(inline)]
pub use quorate_certificate as certificate;
#[cfg(feature = "quic")]
pub use quorate_client::{
    Authorizer, Client, ClientConfig, ClientError, ClientTransport, read_signing_key,
};
#[cfg(feature = "quic")]
#[doc(hidden)]
pub use quorate_client::{LifeCycle, Stage, account};
#[cfg(feature = "local")]
pub use quorate_driver_local::LocalConfig;
#[cfg(feature = "quorum")]
pub use quorate_driver_quorum::QuorumConfig;
#[cfg(feature = "raft")]
pub use quorate_driver_raft::RaftConfig;
pub use quorate_replicator::*;
#[doc(inline)]
pub use quorate_services::etcd;
#[doc(inline)]
pub use quorate_services::events;
#[doc(inline)]
pub use quorate_services::lock;
#[doc(inline)]
pub use quorate_services::state::database;
#[cfg(feature = "watch")]
#[doc(inline)]
pub use quorate_services::watch;
#[doc(inline)]
pub use quorate_shard::{self as shard, Kv, Shards, access, kv, moves};
#[cfg(feature = "quic")]
pub use quorate_transport_quic::{NetworkConfig, NetworkStatus};
pub use transports::{TransportKind, Transports};

/// Makes the Rust examples of the README doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

/// Makes the Rust examples of the manual doctests.
#[cfg(all(doctest, feature = "quic"))]
mod manual {
    #[doc = include_str!("../docs/access.md")]
    mod access {}
    #[doc = include_str!("../docs/cluster.md")]
    mod cluster {}
    #[doc = include_str!("../docs/changes.md")]
    mod changes {}
    #[doc = include_str!("../docs/database.md")]
    mod database {}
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
    #[doc = include_str!("../docs/subscriptions.md")]
    mod subscriptions {}
    #[doc = include_str!("../docs/upgrade.md")]
    mod upgrade {}
    #[doc = include_str!("../docs/watch.md")]
    mod watch {}
}
