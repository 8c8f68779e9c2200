//! The TLS configuration of a node's HTTP server, which accepts the same clients as the transport.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls12_signature;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

use crate::verifier::rejection;
use crate::{CredentialError, ForeignAuthorities, Identity, files, pem};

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
        self.https_config_with(files, None, false)
    }

    /// Like `https_config`, and also for `foreign` clients, or with TLS 1.2.
    ///
    /// # Errors
    ///
    /// As `https_config`.
    #[doc(hidden)]
    pub fn https_config_with(
        &self,
        files: Option<(&Path, &Path)>,
        foreign: Option<Arc<ForeignAuthorities>>,
        has_tls_1_2: bool,
    ) -> Result<ServerConfig, CredentialError> {
        let key = match files {
            Some((certificate_file, key_file)) => {
                Arc::new(self.load_key(certificate_file, key_file)?)
            }
            None => Arc::clone(&self.key),
        };
        let mut authorities = self.verifier.authority_names();
        let others = foreign.iter().flat_map(|it| &it.verifiers);
        authorities.extend(others.flat_map(|(_, it)| it.root_hint_subjects()).cloned());
        let verifier = OptionalClient { node: self.clone(), foreign, authorities };
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13, &TLS12][..=usize::from(has_tls_1_2)])
            .expect("the provider has both versions")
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
        pem::pair(chain, key, &self.provider).map_err(|problem| {
            unusable(format!("cannot be used with {}: {problem}", certificate_file.display()))
        })
    }
}

/// Verifies a client's certificate if it presents one.
#[derive(Debug)]
struct OptionalClient {
    node: Identity,
    foreign: Option<Arc<ForeignAuthorities>>,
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
        self.node.verifier.verify_client_cert(end_entity, intermediates, now).or_else(|error| {
            let chain = [std::slice::from_ref(end_entity), intermediates].concat();
            let checked = self.foreign.as_ref().and_then(|it| it.check(&chain, &self.node));
            checked.ok_or(error)?.map(|_| ClientCertVerified::assertion()).map_err(rejection)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            cert,
            dss,
            &self.node.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.node.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.node.verifier.supported_verify_schemes()
    }
}
