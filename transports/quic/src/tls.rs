//! The TLS configurations: TLS 1.3 only, mutual authentication, no early data, no resumption.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;

use crate::Identity;

/// The protocol name and version. The handshake fails on a mismatch, so this must not change.
pub(crate) const ALPN: &[u8] = b"quorate/1";

/// A placeholder server name, which must not change. It is not sent: certificates identify nodes.
pub const SERVER_NAME: &str = "quorate";

/// The limit on a dialler's handshake data. It fits a TLS hello of 2 KiB and one certificate of the
/// maximum size. rustls accepts messages of 64 KiB, and buffers each until it is complete.
pub const HANDSHAKE_BYTES_MAX: usize = 24 << 10;

/// Returns the reason to refuse a dialler that exceeds [`HANDSHAKE_BYTES_MAX`].
pub fn handshake_too_large() -> String {
    format!("the handshake has more than {HANDSHAKE_BYTES_MAX} bytes; send only one certificate")
}

/// Returns the configuration for incoming connections.
pub fn server_tls(identity: &Identity) -> rustls::ServerConfig {
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::clone(&identity.provider))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(Arc::clone(&identity.verifier) as _)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.key))));
    config.alpn_protocols = vec![ALPN.into()];
    // An attacker can replay early data, so disable it along with session resumption.
    config.max_early_data_size = 0;
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config
}

/// Returns the configuration for outgoing connections.
pub fn client_tls(identity: &Identity) -> rustls::ClientConfig {
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::clone(&identity.provider))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&identity.verifier) as _)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.key))));
    config.alpn_protocols = vec![ALPN.into()];
    config.enable_early_data = false;
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config
}
