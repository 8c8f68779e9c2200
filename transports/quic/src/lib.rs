//! The QUIC transport, with mutual TLS, certificate-based identity and bounded resource use.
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
//! 3. If two nodes have two connections, both nodes keep the same one.
//! 4. Every buffer and queue is bounded; [`Limits`] lists the bounds.
//! 5. An unread stream blocks no other, because all stream windows fit in the connection window.
//! 6. A client is not a peer. A [`QuicClient`] dials nodes, and opens [`Lane`]s to the handler
//!    passed to [`QuicTransport::serve_clients`].
//!
//! `docs/transport.md` describes the trust model and the purpose of each limit.
//!
//! ```
//! # use quorate_replicator::{ClusterId, NodeId, Transport};
//! # use quorate_transport_quic::{Authority, QuicConfig, QuicTransport, Subject, Validity};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let authority = Authority::create("example", Validity::days(3650))?;
//! let cluster = ClusterId::new([7; 16]);
//! let issued = authority.issue(&Subject::node(cluster, NodeId::new(1)), Validity::days(365))?;
//!
//! let config = QuicConfig::listening("127.0.0.1:0".parse()?);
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
mod codec;
mod config;
mod congestion;
mod contact;
mod credential_error;
mod deprecated;
mod dial;
mod error;
mod explain;
mod files;
mod frame_stream;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod handshake_limit;
mod hello;
mod https;
mod identity;
mod lane;
mod limits;
mod link;
#[cfg(target_os = "linux")]
mod linux_socket;
mod node;
mod outage;
mod packing;
mod peer;
mod queue;
mod resolve;
mod runtime;
mod runtime_check;
mod secret;
mod serve_clients;
mod socket;
mod status;
mod subject;
mod tasks;
mod throttle;
mod tls;
mod transport;
mod verifier;
mod wire;

pub use authority::{Authority, Issued, Validity};
pub use certificate_info::CertificateInfo;
pub use client::{ClientLink, ConnectError, QuicClient};
pub use clients::Clients;
pub use config::{QuicConfig, peer_table};
pub use credential_error::CredentialError;
pub use error::QuicError;
pub use identity::{Expiry, Identity};
pub use lane::{Lane, LaneError, LaneReceiver, LaneSender};
pub use limits::Limits;
pub use runtime_check::check_runtime;
pub use secret::Secret;
pub use status::{ClientStatus, Direction, PeerStatus, QuicStatus, Refusal, TransferStatus};
pub use subject::{CLIENT_NAME_BYTES_MAX, ClientName, Subject, SubjectError};
pub use transport::QuicTransport;
