//! The TCP transport, for networks that do not carry UDP. It uses TLS 1.3, and the same identities,
//! settings and limits as the QUIC transport.
//!
//! This module multiplexes streams over one TCP connection. `docs/hardware.md` compares the two
//! transports.
//!
//! ```
//! # use quorate_replicator::{ClusterId, NodeId, Transport};
//! use quorate_transport_quic::{Authority, NetworkConfig, Subject, Validity};
//! use quorate_transport_quic::tcp::TcpTransport;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let authority = Authority::create("example", Validity::days(3650))?;
//! let cluster = ClusterId::new([7; 16]);
//! let issued = authority.issue(&Subject::node(cluster, NodeId::new(1)), Validity::days(365))?;
//!
//! let config = NetworkConfig::listening("127.0.0.1:0".parse()?);
//! let transport = TcpTransport::bind(issued.identity()?, 1, config)?;
//! transport.add_peer(NodeId::new(2), "node2.example:7410");
//! assert_eq!(transport.peers().len(), 1);
//! transport.close().await;
//! # Ok(())
//! # }
//! ```

mod connection;
mod driver;
mod endpoint;
mod frame;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod mux;
mod stream;

pub use endpoint::Tcp;

/// The TCP endpoint of a node.
pub type TcpTransport = crate::NetworkTransport<Tcp>;

/// A client that dials over TCP.
pub type TcpClient = crate::NetworkClient<Tcp>;
