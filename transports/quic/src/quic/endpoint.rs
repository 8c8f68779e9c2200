//! A UDP socket that accepts and dials QUIC connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use quinn::EndpointConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::HashedConnectionIdGenerator;

use crate::protocol::{
    Connection, ConnectionError, Endpoint, Incoming, Pending, Protocol, SERVER_NAME, TaskSet,
    client_tls, server_tls,
};
use crate::quic::connection::{QuicConnection, lost};
use crate::quic::handshake_limit::LimitedServer;
use crate::quic::runtime::OwnedRuntime;
use crate::quic::socket::ClosedPorts;
use crate::quic::{datagrams, socket, windows};
use crate::{Identity, Limits};

/// The maximum number of buffered bytes for one connection that awaits admission.
const INCOMING_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of buffered bytes for all connections that await admission.
const INCOMING_BYTES_TOTAL: u64 = 4 << 20;

/// How long a client that closes lets its connections send their last packet.
const CLIENT_LINGER: Duration = Duration::from_millis(10);

/// The protocol QUIC.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quic;

impl Protocol for Quic {
    fn name(&self) -> &'static str {
        "quic"
    }

    fn silence_advice(&self) -> &'static str {
        "if it runs, UDP may be blocked: allow it, or set transport.kind = \"tcp\" on all nodes"
    }

    fn bind(
        &self,
        address: SocketAddr,
        identity: &Identity,
        limits: &Limits,
        tasks: Arc<TaskSet>,
    ) -> io::Result<Arc<dyn Endpoint>> {
        Ok(Arc::new(QuicEndpoint::bind(address, identity, limits, tasks)?))
    }
}

#[derive(Debug)]
struct QuicEndpoint {
    endpoint: quinn::Endpoint,
    local_addr: SocketAddr,
    is_client: bool,
    refusals: ClosedPorts,
    limits: Limits,
    dials: Mutex<quinn::ClientConfig>,
}

impl QuicEndpoint {
    fn bind(
        address: SocketAddr,
        identity: &Identity,
        limits: &Limits,
        tasks: Arc<TaskSet>,
    ) -> io::Result<Self> {
        let socket = socket::bind(address)?;
        let local_addr = socket.local_addr()?;
        let (mut config, server) = match identity.node() {
            Some(_) => (endpoint_config(identity), Some(server_config(identity, limits))),
            None => (EndpointConfig::default(), None),
        };
        config.max_udp_payload_size(datagrams::BYTES_MAX).expect("QUIC allows this size");
        let ((refusals, socket), runtime) =
            (ClosedPorts::of(socket)?, Arc::new(OwnedRuntime(tasks)));
        let endpoint = quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;
        let dials = Mutex::new(dial_config(identity, limits));
        Ok(Self {
            endpoint,
            local_addr,
            is_client: identity.node().is_none(),
            refusals,
            limits: limits.clone(),
            dials,
        })
    }
}

#[async_trait]
impl Endpoint for QuicEndpoint {
    fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    async fn accept(&self) -> Option<Box<dyn Incoming>> {
        Some(Box::new(QuicIncoming(self.endpoint.accept().await?, self.refusals.clone())))
    }

    async fn connect(&self, address: SocketAddr) -> Result<Arc<dyn Connection>, ConnectionError> {
        let config = self.dials.lock().clone();
        let connecting = self
            .endpoint
            .connect_with(config, address, SERVER_NAME)
            .map_err(|error| ConnectionError::Other(format!("cannot be dialled: {error}")))?;
        let connection = connecting.await.map_err(lost)?;
        Ok(Arc::new(QuicConnection::new(connection, self.is_client, self.refusals.clone())))
    }

    async fn was_reset_by_death(&self, _: SocketAddr) -> bool {
        // Only a restarted node has the key for the reset, and does not know the connection.
        true
    }

    fn set_identity(&self, identity: &Identity) {
        self.endpoint
            .set_server_config(identity.node().map(|_| server_config(identity, &self.limits)));
        *self.dials.lock() = dial_config(identity, &self.limits);
    }

    fn close(&self, reason: &str) {
        self.endpoint.close(0_u32.into(), reason.as_bytes());
    }

    async fn wait_idle(&self) {
        // quinn lingers for three probe timeouts, to repeat a close that is lost. A client does not
        // wait for that: a node loses little if it notices only at the short idle timeout.
        let linger = if self.is_client { CLIENT_LINGER } else { Duration::MAX };
        let _ = tokio::time::timeout(linger, self.endpoint.wait_idle()).await;
    }
}

struct QuicIncoming(quinn::Incoming, ClosedPorts);

impl Incoming for QuicIncoming {
    fn remote_address(&self) -> SocketAddr {
        self.0.remote_address()
    }

    fn is_validated(&self) -> bool {
        self.0.remote_address_validated()
    }

    fn retry(self: Box<Self>) {
        // A retry fails only for a validated address.
        let _ = self.0.retry();
    }

    fn refuse(self: Box<Self>) {
        self.0.refuse();
    }

    fn accept(self: Box<Self>) -> Pending<Result<Arc<dyn Connection>, ConnectionError>> {
        let (connecting, refusals) = (self.0.accept(), self.1);
        Box::pin(async move {
            let connection = connecting.map_err(lost)?.await.map_err(lost)?;
            Ok(Arc::new(QuicConnection::new(connection, false, refusals)) as _)
        })
    }
}

/// Returns an endpoint configuration whose stateless resets work across restarts (RFC 9000, 10.3).
///
/// After a crash, the node recognises its old connections and resets them. The remote ends would
/// otherwise wait for `idle_timeout`. Keys are derived from the two labels, so the labels must not
/// change.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let resets = identity.secret("quorate: stateless resets");
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &resets)));
    let ids = identity.secret("quorate: connection ids");
    let ids = u64::from_le_bytes(*ids.first_chunk().expect("a secret has 32 bytes"));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config
}

fn server_config(identity: &Identity, limits: &Limits) -> quinn::ServerConfig {
    let tls = QuicServerConfig::try_from(server_tls(identity)).expect(HAS_INITIAL_SUITE);
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(LimitedServer::new(tls)));
    let mut tokens = quinn::ValidationTokenConfig::default();
    // Send no address validation tokens: they would need storage, and could be stolen.
    tokens.sent(0);
    server
        .transport_config(Arc::new(windows::of_node(limits)))
        // A NAT may change the dialler's address. quinn validates the new one.
        .migration(true)
        .max_incoming(limits.incoming_max)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL)
        .validation_token_config(tokens);
    server
}

fn dial_config(identity: &Identity, limits: &Limits) -> quinn::ClientConfig {
    let tls = QuicClientConfig::try_from(client_tls(identity)).expect(HAS_INITIAL_SUITE);
    let mut client = quinn::ClientConfig::new(Arc::new(tls));
    client.transport_config(Arc::new(match identity.node() {
        Some(_) => windows::of_node(limits),
        None => windows::of_client(limits),
    }));
    client
}

const HAS_INITIAL_SUITE: &str = "the provider has the cipher suite of QUIC's first packets";

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_replicator::{ClusterId, NodeId};

    use super::*;
    use crate::{Authority, Subject, Validity};

    #[tokio::test]
    async fn large_datagrams_are_found_and_arrive() {
        let authority = Authority::create("test", Validity::days(1)).unwrap();
        let subject = Subject::node(ClusterId::new([7; 16]), NodeId::new(1));
        let issued = authority.issue(&subject, Validity::days(1)).unwrap();
        let identity = issued.identity().unwrap();
        let (limits, address) = (Limits::default(), SocketAddr::from(([127, 0, 0, 1], 0)));
        let bind = || QuicEndpoint::bind(address, &identity, &limits, Arc::default()).unwrap();
        let (dialler, listener) = (bind(), bind());
        let config = dial_config(&identity, &limits);
        let dialling = dialler.endpoint.connect_with(config, listener.local_addr, SERVER_NAME);
        let accepting = async { listener.endpoint.accept().await.unwrap().await };
        let (dialled, accepted) = tokio::join!(dialling.unwrap(), accepting);
        let (sender, receiver) = (dialled.unwrap(), accepted.unwrap());
        windows::open_to_peer(&limits, &receiver);

        // The kernel would drop pieces that are too large, and quinn would return to small packets.
        let (bytes, mut large_in_a_row) = (vec![7; 256 << 10], 0);
        let (mut sent, mut received) = (sender.open_uni().await.unwrap(), None);
        let exchange = async {
            while large_in_a_row < 20 {
                let read = async {
                    if received.is_none() {
                        received = Some(receiver.accept_uni().await.unwrap());
                    }
                    received.as_mut().unwrap().read_exact(&mut bytes.clone()).await.unwrap();
                };
                tokio::join!(sent.write_all(&bytes), read).0.unwrap();
                let is_large = sender.stats().path.current_mtu > 6000;
                large_in_a_row = if is_large { large_in_a_row + 1 } else { 0 };
            }
        };
        tokio::time::timeout(Duration::from_secs(60), exchange).await.unwrap();
    }
}
