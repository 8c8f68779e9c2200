//! The QUIC transport, with mutual TLS, certificate-based identity and bounded resource use.
//!
//! This crate adapts quinn. [`quorate_transport_network`] has the rest, and states the guarantees.
//! `docs/transport.md` describes the trust model and the purpose of each limit.
//!
//! ```
//! # use quorate_replicator::{ClusterId, NodeId, Transport};
//! # use quorate_transport_network::{Authority, NetworkConfig, Subject, Validity};
//! # use quorate_transport_quic::QuicTransport;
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

mod congestion;
mod connection;
mod datagrams;
mod endpoint;
#[cfg(target_os = "linux")]
mod error_queue;
mod handshake_limit;
#[cfg(target_os = "linux")]
mod linux_socket;
mod probe;
mod runtime;
mod socket;
mod windows;

pub use endpoint::Quic;

/// The QUIC endpoint of a node.
pub type QuicTransport = quorate_transport_network::NetworkTransport<Quic>;

/// A client endpoint with its own UDP ports.
pub type QuicClient = quorate_transport_network::NetworkClient<Quic>;
