//! Adapts quinn to [`Protocol`](crate::protocol::Protocol).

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
pub type QuicTransport = crate::NetworkTransport<Quic>;

/// A client endpoint with its own UDP ports.
pub type QuicClient = crate::NetworkClient<Quic>;
