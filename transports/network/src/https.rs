//! The TLS configuration of a node's HTTP server, which accepts the same clients as the transport.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

use crate::verifier::PeerVerifier;
use crate::{CredentialError, Identity, files, pem};

impl Identity {
    /// Returns a server configuration in which a client may present a certificate of this cluster.
    ///
    /// The server presents this identity, or else the certificate chain and the key in `files`.
    ///
    /// # Errors
    ///
    /// One of `files` is unusable, or the key does not match the certificate.
    // Hidden, so that the version of rustls is not part of this crate's interface.
    #[doc(hidden)]
    pub fn https_config(
        &self,
        files: Option<(&Path, &Path)>,
    ) -> Result<ServerConfig, CredentialError> {
        let key = match files {
            Some((certificate_file, key_file)) => {
                Arc::new(self.load_key(certificate_file, key_file)?)
            }
            None => Arc::clone(&self.key),
        };
        let verifier = OptionalClient {
            authorities: self.verifier.authority_names(),
            verifier: Arc::clone(&self.verifier),
        };
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        // A resumed session would skip the check that the client's certificate is still valid.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(config)
    }

    fn load_key(
        &self,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<CertifiedKey, CredentialError> {
        let chain = pem::certificates(&files::read_public(certificate_file)?)
            .map_err(|error| CredentialError::in_file(certificate_file, error))?;
        let unusable = |problem: String| CredentialError::in_file(key_file, problem);
        let key = pem::key(files::read_secret(key_file)?.expose())
            .map_err(|error| unusable(format!("the key cannot be read: {error}")))?;
        CertifiedKey::from_der(chain, key, &self.provider).map_err(|error| {
            unusable(format!("the key does not match {}: {error}", certificate_file.display()))
        })
    }
}

/// Verifies a client's certificate if it presents one.
#[derive(Debug)]
struct OptionalClient {
    verifier: Arc<PeerVerifier>,
    /// Without these names, a browser offers its user every certificate that it has.
    authorities: Vec<DistinguishedName>,
}

impl ClientCertVerifier for OptionalClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
