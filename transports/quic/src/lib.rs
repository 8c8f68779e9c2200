//! The network transports, with mutual TLS, identity in certificates, and bounded resources.
//!
//! [`QuicTransport`] and [`TcpTransport`](tcp::TcpTransport) differ only in their
//! [`Protocol`](protocol::Protocol), which provides connections with streams. They share the rest.
//!
//! ```text
//!                                          one connection per pair of nodes
//!   send ------> [queue control ] --task--> ========== stream ==========> --task--> Inbound
//!                [queue entries ] --task--> ========== stream ==========> --task--> Inbound
//!                [queue requests] --task--> ========== stream ==========> --task--> Inbound
//!   send_bulk ----------------------------> ========== stream ==========> --task--> BulkSink
//! ```
//!
//! 1. Every sender is an authenticated node of this cluster and a current peer. Authentication
//!    cannot be disabled.
//! 2. A peer counts as connected after the hello exchange. The TLS handshake alone is not enough.
//! 3. If two nodes have two connections, both nodes keep the same one. A process never replaces
//!    the live connection of another process.
//! 4. Every buffer and queue is bounded; [`Limits`] lists the bounds.
//! 5. An unread stream blocks no other.
//! 6. A client is not a peer. A [`NetworkClient`] dials nodes, and opens [`Lane`]s to the handler
//!    passed to [`NetworkTransport::serve_clients`].
//!
//! `SECURITY.md` describes the trust model, and `docs/config.md` each limit.
//!
//! ```
//! # use quorate_replicator::{ClusterId, NodeId, Transport};
//! use quorate_transport_quic::{Authority, NetworkConfig, QuicTransport, Subject, Validity};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let authority = Authority::create("example", Validity::days(3650))?;
//! let cluster = ClusterId::new([7; 16]);
//! let issued = authority.issue(&Subject::node(cluster, NodeId::new(1)), Validity::days(365))?;
//!
//! let config = NetworkConfig::listening("127.0.0.1:0".parse()?);
//! let transport = QuicTransport::bind(issued.identity()?, 1, config)?;
//! transport.add_peer(NodeId::new(2), "node2.example:7410");
//! assert_eq!(transport.peers().len(), 1);
//! transport.close().await;
//! # Ok(())
//! # }
//! ```

mod accept;
mod admission;
mod authority;
mod body_locks;
mod bulk_receive;
mod bulk_send;
mod certificate;
mod certificate_info;
mod client;
mod clients;
mod cluster_secret;
mod codec;
mod config;
mod contact;
mod credential_error;
mod dial;
mod duplicates;
mod error;
mod explain;
mod files;
mod foreign;
mod frame_stream;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hello;
mod hint_limit;
mod hints;
mod https;
mod identity;
mod introduce;
mod introductions;
mod lane;
mod limits;
mod link;
mod names;
mod node;
mod outage;
mod packing;
mod peer;
mod pem;
pub mod protocol;
mod queue;
mod quic;
mod renewals;
mod resolve;
mod revocation;
mod runtime_check;
mod secret;
mod serve_clients;
mod signing;
mod status;
mod subject;
mod task_set;
mod tasks;
pub mod tcp;
mod tls;
mod transport;
mod trust_error;
mod verifier;
mod wire;

pub use authority::{Authority, Issued, Validity};
pub use certificate_info::CertificateInfo;
pub use client::{ClientLink, ConnectError, NetworkClient};
pub use clients::Clients;
pub use cluster_secret::ClusterSecret;
pub use config::{NetworkConfig, peer_table};
pub use credential_error::CredentialError;
pub use error::NetworkError;
pub use foreign::ForeignAuthorities;
pub use identity::{Expiry, Identity};
pub use introduce::IntroductionError;
pub use introductions::{INTRODUCTION_BYTES_MAX, IntroductionRefusal, Introductions};
pub use lane::{Lane, LaneError, LaneReceiver, LaneSender};
pub use limits::{CongestionControl, Limits};
pub use quic::{Quic, QuicClient, QuicTransport};
pub use runtime_check::check_runtime;
pub use secret::Secret;
pub use status::{ClientStatus, Direction, NetworkStatus, PeerStatus, Refusal, TransferStatus};
pub use subject::{CLIENT_NAME_BYTES_MAX, ClientName, Subject, SubjectError};
pub use transport::NetworkTransport;
pub use trust_error::TrustError;
pub use {
    certificate::sha256_hex, names::need_ipv6, renewals::Renewals, revocation::client_revocation,
    status::Refusals,
};
