//! Verifies that a TLS certificate belongs to this cluster, and explains rejections.
//!
//! 1. A pinned authority signed the certificate directly. The system's roots are not trusted.
//! 2. Both the certificate and the authority are currently valid.
//! 3. The certificate has the extended key usage for its role: server or client.
//! 4. The certificate names exactly one node or client of this cluster.
//!
//! *Membership* is checked later, against the current peers.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_replicator::ClusterId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, RootCertStore, SignatureScheme,
};

use crate::certificate::{self, Certified};
use crate::{CredentialError, Subject};

/// No intermediates are allowed. Chain verification ignores the constraints in the authority's own
/// certificate, so it would accept a chain of any length.
const NO_INTERMEDIATES: &[CertificateDer<'static>] = &[];

/// Verifies the remote end of both incoming and outgoing connections.
pub(crate) struct PeerVerifier {
    cluster: ClusterId,
    authorities: Vec<Pinned>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A trusted authority.
struct Pinned {
    /// Used only in messages.
    name: String,
    /// The last second of validity, in Unix time.
    not_after: u64,
    roots: Arc<RootCertStore>,
    dialling: Arc<dyn ClientCertVerifier>,
}

impl Pinned {
    fn new(
        der: &CertificateDer<'static>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, CredentialError> {
        let malformed = |problem| CredentialError::Malformed { problem };
        let mut roots = RootCertStore::empty();
        roots
            .add(der.clone())
            .map_err(|error| malformed(format!("invalid CA certificate: {error}")))?;
        let roots = Arc::new(roots);
        let dialling =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        let not_after = certificate::not_after(der)?.duration_since(SystemTime::UNIX_EPOCH);
        Ok(Self {
            name: certificate::common_names(der).map_or_else(|| "?".into(), |(name, _)| name),
            not_after: not_after.unwrap_or_default().as_secs(),
            roots,
            dialling: dialling.build().map_err(|error| malformed(error.to_string()))?,
        })
    }
}

impl PeerVerifier {
    pub(crate) fn new(
        cluster: ClusterId,
        authorities: &[CertificateDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, CredentialError> {
        let authorities = authorities.iter().map(|der| Pinned::new(der, provider));
        Ok(Self {
            cluster,
            authorities: authorities.collect::<Result<_, _>>()?,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Returns the distinguished names of the trusted authorities.
    pub(crate) fn authority_names(&self) -> Vec<DistinguishedName> {
        self.authorities.iter().flat_map(|authority| authority.roots.subjects()).collect()
    }

    /// Verifies the local certificate's chain as a remote end would.
    pub(crate) fn check_own(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let first = chain.first().ok_or("there is no certificate")?;
        self.check_dialling(first, UnixTime::now()).map(drop)
    }

    /// Verifies the chain of a certificate that has passed a handshake, at either end. Returns for
    /// how much longer its authority is valid.
    pub(crate) fn check_again(&self, certificate: &CertificateDer<'_>) -> Result<Duration, String> {
        let now = UnixTime::now();
        let not_after = self
            .check_dialling(certificate, now)
            .or_else(|reason| self.check_dialled(certificate, now).map_err(|_| reason))?;
        Ok(Duration::from_secs(not_after - now.as_secs() + 1))
    }

    fn check_dialling(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<u64, String> {
        self.check_chain(certificate, now, |authority| {
            authority.dialling.verify_client_cert(certificate, NO_INTERMEDIATES, now).map(drop)
        })
    }

    fn check_dialled(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Result<u64, String> {
        self.check_chain(certificate, now, |authority| {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let (roots, algorithms) = (&authority.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                NO_INTERMEDIATES,
                now,
                algorithms,
            )
        })
    }

    /// Checks that an unexpired authority signed the certificate, and returns its `not_after`.
    /// `signed` verifies it against one authority, but ignores that authority's expiry.
    fn check_chain(
        &self,
        der: &[u8],
        now: UnixTime,
        signed: impl Fn(&Pinned) -> Result<(), Error>,
    ) -> Result<u64, String> {
        let mut problem = None;
        for authority in &self.authorities {
            let reason = match signed(authority) {
                Ok(()) if now.as_secs() <= authority.not_after => return Ok(authority.not_after),
                Ok(()) => format!(
                    "{} is signed by CN={}, which expired {} s ago; replace the authority",
                    whose(der),
                    authority.name,
                    now.as_secs() - authority.not_after
                ),
                // Another authority may have signed it.
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => continue,
                Err(error) => self.explain(der, &error),
            };
            problem = Some(reason);
        }
        let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
        Err(problem.unwrap_or_else(|| self.explain(der, &unknown)))
    }

    /// Checks the cluster, role and key usage, which chain verification does not guarantee.
    fn check_subject(&self, der: &[u8], dialled: bool) -> Result<(), String> {
        let certified = Certified::read(der).map_err(|error| error.to_string())?;
        let Certified { subject, server, client, .. } = certified;
        let name = subject.short_name();
        if subject.cluster() != self.cluster {
            return Err(format!(
                "the certificate of {name} is for cluster {}, not for cluster {}; check the \
                 address, or issue a certificate for this cluster",
                subject.cluster(),
                self.cluster
            ));
        }
        if dialled && !matches!(subject, Subject::Node { .. }) {
            return Err(format!("a node was dialled, and the client {name} answered"));
        }
        // Chain verification treats a certificate without usages as valid for every usage.
        let (has, missing) = if dialled { (server, "serverAuth") } else { (client, "clientAuth") };
        if !has {
            return Err(CredentialError::Usage { subject: name, missing }.to_string());
        }
        Ok(())
    }

    /// Describes a certificate error, with a suggested fix.
    fn explain(&self, der: &[u8], error: &Error) -> String {
        let whose = whose(der);
        let issuer =
            certificate::common_names(der).map_or_else(|| "?".into(), |(_, issuer)| issuer);
        let Error::InvalidCertificate(problem) = error else {
            return format!("{whose} cannot be checked: {error}");
        };
        match problem {
            CertificateError::UnknownIssuer => format!(
                "{whose} is signed by another CA: its issuer is CN={issuer}, expected {}; issue \
                 it from this cluster's authority, or list its issuer in authority_file",
                self.names()
            ),
            CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. } => format!(
                "{whose} is signed by another CA with the same name, CN={issuer}: the signature \
                 does not match this cluster's authority"
            ),
            CertificateError::ExpiredContext { time, not_after } => format!(
                "{whose} expired {} s ago; issue a new one (`quorate certs renew`) and reload it",
                time.as_secs().saturating_sub(not_after.as_secs())
            ),
            CertificateError::Expired => {
                format!(
                    "{whose} has expired; issue a new one (`quorate certs renew`) and reload it"
                )
            }
            CertificateError::NotValidYetContext { time, not_before } => format!(
                "{whose} is not valid before {} s from now; compare the clocks of both machines",
                not_before.as_secs().saturating_sub(time.as_secs())
            ),
            CertificateError::NotValidYet => {
                format!("{whose} is not valid yet; compare the clocks of both machines")
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!("{whose} has the wrong key usage ({problem}); reissue it for a node")
            }
            other => format!("{whose} is refused: {other}"),
        }
    }

    /// Returns the common names of the pinned authorities.
    fn names(&self) -> String {
        let names = self.authorities.iter().map(|authority| format!("CN={}", authority.name));
        names.collect::<Vec<_>>().join(" or ")
    }

    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: Result<u64, String>,
        dialled: bool,
    ) -> Result<(), Error> {
        chain.and_then(|_| self.check_subject(certificate, dialled)).map_err(|reason| {
            let reason = RejectReason(certificate::printable(&reason));
            Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(reason))))
        })
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = self.check_dialled(end_entity, now);
        self.verify(end_entity, chain, true)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Do not hint the authority's name to unauthenticated diallers.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = self.check_dialling(end_entity, now);
        self.verify(end_entity, chain, false)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl fmt::Debug for PeerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerVerifier")
            .field("cluster", &self.cluster)
            .field("authorities", &self.names())
            .finish_non_exhaustive()
    }
}

/// Names a certificate at the start of a message, as in "n2's certificate".
fn whose(der: &[u8]) -> String {
    match Certified::read(der) {
        Ok(certified) => format!("{}'s certificate", certified.subject.short_name()),
        Err(_) => "the certificate".to_owned(),
    }
}

/// Carries a rejection reason through rustls, which formats application errors with `Debug`.
struct RejectReason(String);

/// The prefix and suffix that rustls adds to a reason. They match its text, and must not change.
const AROUND: (&str, &str) = ("invalid peer certificate: Other(OtherError(", "))");

/// Strips the prefix and suffix of rustls from a reason, if present.
pub(crate) fn unwrapped(reason: &str) -> &str {
    let inner = reason.strip_prefix(AROUND.0).and_then(|rest| rest.strip_suffix(AROUND.1));
    inner.unwrap_or(reason)
}

impl fmt::Debug for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RejectReason {}
