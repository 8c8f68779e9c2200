//! Selects the transport over which a client dials. No other part of the client knows which it is.

use std::sync::Arc;

use quorate_transport_quic::protocol::Protocol;
use quorate_transport_quic::tcp::TcpClient;
use quorate_transport_quic::{Identity, Limits, NetworkClient, NetworkError, QuicClient};
use serde::{Deserialize, Serialize};

/// Dials nodes over any transport.
pub(crate) type Network = NetworkClient<dyn Protocol>;

/// The transport of a client, which must be the `transport.kind` of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClientTransport {
    /// QUIC, over UDP.
    #[default]
    Quic,
    /// TLS over TCP.
    Tcp,
}

impl ClientTransport {
    pub(crate) fn dialler(
        self,
        identity: Identity,
        limits: Limits,
    ) -> Result<Arc<Network>, NetworkError> {
        Ok(match self {
            Self::Quic => Arc::new(QuicClient::new(identity, limits)?),
            Self::Tcp => Arc::new(TcpClient::new(identity, limits)?),
        })
    }
}
