//! Replicates the state of a Rust program across machines, with a choice of consensus protocols.
//!
//! You propose a write to a [`Replicator`], get a [`Decision`], and subscribe to the accepted
//! writes, which are called [`Frame`]s. Every node applies each frame once, in the same order. The
//! key `driver.kind` of the [`Config`] selects the protocol, and the program stays the same:
//!
//! - `local`: one node, which survives crashes and power loss.
//! - `raft`: a cluster that tolerates the loss of a minority of its nodes.
//! - `quorum`: validators that tolerate crashes and Byzantine faults in less than a third of them.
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
//! - [`Node::replicator`] returns the node as a [`Replicator`], the trait of clients and fakes too.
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
//! # Modules
//!
//! | to | use |
//! |---|---|
//! | use the services | [`state`], [`database`], [`kv`], [`lock`], [`events`], `watch` |
//! | administer namespaces | [`access`], [`moves`] |
//! | configure a node | [`config`], [`builtin`], `tls` |
//! | observe a node | [`status`] |
//! | handle one error, or look into a frame | [`error`], [`frame`] |
//! | verify decisions | `audit`, `certificate` |
//! | add a driver, a transport or a service | [`plugin`], [`shard`] |
//!
// Without its feature, a name links to the table of features.
#![cfg_attr(not(feature = "quic"), doc = "[`found_cluster`]: #cargo-features")]

#[cfg(feature = "audit")]
pub mod audit;
pub mod builtin;
#[cfg(feature = "audit")]
pub mod certificate;
pub mod config;
pub mod error;
pub mod frame;
#[cfg(feature = "ndjson")]
pub mod ndjson;
pub mod plugin;
#[cfg(feature = "quic")]
pub mod setup;
pub mod shard;
pub mod state;
pub mod status;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "quic")]
pub mod tls;

mod administrators;
mod builder;
mod close;
mod cold;
mod disk_shortage;
mod drivers;
mod dropped_nodes;
#[cfg(all(feature = "raft", feature = "quic"))]
mod forming;
#[cfg(all(feature = "hosted", feature = "quic"))]
mod found_cluster;
mod kept_frames;
mod leadership;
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
#[cfg(feature = "quic")]
mod stage_task;
mod start_file;
mod tasks;
mod transports;
mod unstarted;
#[cfg(feature = "quorum")]
mod validator;

pub use builder::NodeBuilder;
pub use config::{Config, ConfigError, HttpTls, Origin};
pub use drivers::Drivers;
pub use error::NodeError;
#[cfg(all(feature = "hosted", feature = "quic"))]
pub use found_cluster::{FoundedCluster, found_cluster};
pub use node::{Namespaces, Node};
#[cfg(feature = "quic")]
pub use quorate_client::{Client, ClientConfig};
#[cfg(feature = "local")]
pub use quorate_driver_local::LocalConfig;
#[cfg(feature = "quorum")]
pub use quorate_driver_quorum::QuorumConfig;
#[cfg(feature = "raft")]
pub use quorate_driver_raft::RaftConfig;
pub use quorate_replicator::{
    Accepted, Admin, Attempt, Batch, BatchFrame, Bytes, CheckpointPairs, CheckpointReader,
    CloseError, ClusterId, Commit, Consistency, Cursor, Decision, Error, ErrorKind, Event, Frame,
    FrameId, GroupId, Handler, HandlerError, Health, HistoryId, LogTime, MemberChange, Metrics,
    NodeId, OpenError, Outcomes, Pair, Position, Proposal, Rejection, Replicator, ReplicatorExt,
    Reply, RestoreError, Scope, Session, SessionError, ShardKey, StateMachine, Stateless, Status,
    SubscribeError, Subscription, SubscriptionEnd, limits,
};
#[cfg(feature = "watch")]
#[doc(inline)]
pub use quorate_services::watch;
#[doc(inline)]
pub use quorate_services::{events, lock, state::database};
#[doc(inline)]
pub use quorate_shard::{Kv, Shards, access, kv, moves};
#[cfg(feature = "quic")]
pub use quorate_transport_quic::NetworkConfig;
pub use transports::TransportKind;

/// Makes the Rust examples of the README doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

/// Makes the Rust examples of the manual doctests.
#[cfg(all(doctest, feature = "quic"))]
mod manual {
    #[doc = include_str!("../docs/access.md")]
    mod access {}
    #[doc = include_str!("../docs/membership.md")]
    mod membership {}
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
