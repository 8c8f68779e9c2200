//! A QUIC and TLS endpoint that is independent of this crate, and can present any certificate.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream, ServerConfig};
use quorate_replicator::ClusterId;
use quorate_transport_quic::Authority;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

pub(crate) const ALPN: &[u8] = b"quorate/1";

/// The key usages of a node, which is both client and server.
pub(crate) const BOTH: [ExtendedKeyUsagePurpose; 2] =
    [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

/// The contents of a TLS certificate. Any field may be false.
#[derive(Clone)]
pub(crate) struct Claim {
    pub(crate) uris: Vec<String>,
    pub(crate) common_name: String,
    pub(crate) usages: Vec<ExtendedKeyUsagePurpose>,
    /// The validity period, in seconds from now.
    pub(crate) holds: (i64, i64),
    pub(crate) authority: bool,
    pub(crate) extensions: Vec<(Vec<u64>, Vec<u8>)>,
}

impl Claim {
    pub(crate) fn node(cluster: ClusterId, node: u64) -> Self {
        Self {
            uris: vec![format!("quorate://{cluster}/node/{node}")],
            common_name: format!("n{node}"),
            usages: BOTH.into(),
            holds: (-600, 3600),
            authority: false,
            extensions: Vec::new(),
        }
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn params(&self) -> CertificateParams {
        let moment = |seconds: i64| {
            let span = Duration::from_secs(seconds.unsigned_abs());
            let now = SystemTime::now();
            (if seconds < 0 { now - span } else { now + span }).into()
        };
        let mut params = CertificateParams::default();
        (params.not_before, params.not_after) = (moment(self.holds.0), moment(self.holds.1));
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        let uris = self.uris.iter().map(|uri| SanType::URI(uri.as_str().try_into().unwrap()));
        params.subject_alt_names = uris.collect();
        params.extended_key_usages.clone_from(&self.usages);
        if self.authority {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        }
        for (oid, content) in &self.extensions {
            let extension = CustomExtension::from_oid_content(oid, content.clone());
            params.custom_extensions.push(extension);
        }
        params
    }

    pub(crate) fn signed_by(&self, signer: &Signer) -> Credentials {
        let key = KeyPair::generate().unwrap();
        let certificate = self.params().signed_by(&key, &signer.0).unwrap();
        Credentials::new(vec![certificate.der().clone()], &key)
    }

    pub(crate) fn signed_by_itself(&self) -> Credentials {
        let key = KeyPair::generate().unwrap();
        let certificate = self.params().self_signed(&key).unwrap();
        Credentials::new(vec![certificate.der().clone()], &key)
    }
}

/// A certificate issuer.
pub(crate) struct Signer(Issuer<'static, KeyPair>);

impl Signer {
    pub(crate) fn of(authority: &Authority) -> Self {
        let key = KeyPair::from_pem(authority.key_pem().expose()).unwrap();
        Self(Issuer::from_ca_cert_pem(authority.certificate_pem(), key).unwrap())
    }

    /// Signs with these credentials, whether or not they belong to an authority.
    pub(crate) fn with(credentials: &Credentials) -> Self {
        let PrivateKeyDer::Pkcs8(key) = &credentials.key else {
            unreachable!("rcgen writes PKCS #8")
        };
        let key = KeyPair::try_from(key.secret_pkcs8_der()).unwrap();
        Self(Issuer::from_ca_cert_der(&credentials.chain[0], key).unwrap())
    }
}

/// A certificate chain, and a key that need not match it.
pub(crate) struct Credentials {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Credentials {
    fn new(chain: Vec<CertificateDer<'static>>, key: &KeyPair) -> Self {
        Self { chain, key: PrivateKeyDer::try_from(key.serialize_der()).unwrap() }
    }

    fn shown(&self) -> Arc<SingleCertAndKey> {
        let key = provider().key_provider.load_private_key(self.key.clone_key()).unwrap();
        // This constructor does not check that the key matches the certificate.
        Arc::new(SingleCertAndKey::from(CertifiedKey::new(self.chain.clone(), key)))
    }
}

/// Returns a provider without the post-quantum key exchange, which saves time and packet space.
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider { kx_groups: vec![aws_lc_rs::kx_group::X25519], ..aws_lc_rs::default_provider() }
}

/// Returns an attacker's TLS client configuration.
pub(crate) fn tls_client(credentials: Option<&Credentials>) -> rustls::ClientConfig {
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAll));
    let mut config = match credentials {
        Some(credentials) => config.with_client_cert_resolver(credentials.shown()),
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.into()];
    config
}

/// Returns an attacker's TLS server configuration.
pub(crate) fn tls_server(credentials: &Credentials) -> rustls::ServerConfig {
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_client_cert_verifier(Arc::new(AcceptAll))
        .with_cert_resolver(credentials.shown());
    config.alpn_protocols = vec![ALPN.into()];
    config
}

pub(crate) fn dials(tls: rustls::ClientConfig) -> ClientConfig {
    ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()))
}

/// Returns a client endpoint bound to `from`.
pub(crate) fn dialler(from: Ipv4Addr) -> Endpoint {
    Endpoint::client(SocketAddr::from((from, 0))).unwrap()
}

/// Returns a server endpoint on the loopback.
pub(crate) fn listener(tls: rustls::ServerConfig) -> Endpoint {
    let crypto = Arc::new(QuicServerConfig::try_from(tls).unwrap());
    let config = ServerConfig::with_crypto(crypto);
    Endpoint::server(config, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap()
}

/// Dials, and returns when the handshake completes locally. The node may still refuse the attacker.
pub(crate) async fn dial(to: SocketAddr, tls: rustls::ClientConfig) -> Result<Line, String> {
    let endpoint = dialler(Ipv4Addr::LOCALHOST);
    let connecting = endpoint.connect_with(dials(tls), to, "quorate").unwrap();
    let connection = connecting.await.map_err(|error| error.to_string())?;
    Ok(Line { connection, _endpoint: endpoint })
}

/// A connection of an attacker.
pub(crate) struct Line {
    pub(crate) connection: Connection,
    /// Keeps the endpoint alive as long as the connection.
    pub(crate) _endpoint: Endpoint,
}

impl Line {
    /// Writes to a new bidirectional stream.
    pub(crate) async fn write_bi(&self, bytes: &[u8]) -> Option<(SendStream, RecvStream)> {
        let (mut send, recv) = self.connection.open_bi().await.ok()?;
        send.write_all(bytes).await.ok()?;
        Some((send, recv))
    }

    /// Writes to a new unidirectional stream.
    pub(crate) async fn write_uni(&self, bytes: &[u8]) -> Option<SendStream> {
        let mut send = self.connection.open_uni().await.ok()?;
        send.write_all(bytes).await.ok()?;
        Some(send)
    }

    /// Waits until the connection is closed, and returns the reason.
    pub(crate) async fn end(&self) -> String {
        let closed = tokio::time::timeout(super::TIMEOUT, self.connection.closed()).await;
        closed.expect("the connection of an attacker is ended").to_string()
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Line").finish_non_exhaustive()
    }
}

/// A verifier that accepts every certificate.
#[derive(Debug)]
struct AcceptAll;

impl ServerCertVerifier for AcceptAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for AcceptAll {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
