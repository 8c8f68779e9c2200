//! Verifies that a TLS certificate belongs to this cluster, and explains rejections. A *pinned*
//! authority is a configured CA. A *node issuer* is the intermediate CA in the secret that nodes
//! share.
//!
//! 1. A pinned authority signed the certificate directly, or for a node, through a node issuer.
//!    The system's roots are not trusted.
//! 2. The certificate and those above it are currently valid, and none of their keys is revoked.
//! 3. The certificate has the extended key usage for its role: server or client.
//! 4. The certificate names exactly one node or client of this cluster.
//!
//! *Membership* is checked later, against the current peers.

use std::collections::BTreeSet;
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
use crate::trust_error::Distrust;
use crate::{CertificateInfo, CredentialError, Subject};

/// The number of intermediates that are tried. A node issuer has one from each of two authorities.
const INTERMEDIATES_MAX: usize = 2;

/// Verifies the remote end of both incoming and outgoing connections.
#[derive(Clone)]
pub(crate) struct PeerVerifier {
    cluster: ClusterId,
    authorities: Vec<Pinned>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The ids of the revoked keys.
    pub(crate) revoked: Arc<BTreeSet<String>>,
}

/// Why a certificate is trusted.
pub(crate) struct Trust {
    /// For how much longer the certificates above it are valid.
    pub(crate) left: Duration,
    /// Whether a node issuer signed it, so that its holder has the cluster's secret.
    pub(crate) is_from_secret: bool,
}

/// A trusted authority.
#[derive(Clone)]
struct Pinned {
    key_id: String,
    is_node_issuer: bool,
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
        roots.add(der.clone()).map_err(|_| malformed("it cannot serve as an authority".into()))?;
        let roots = Arc::new(roots);
        let dialling =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(Self {
            key_id: certificate::key_id(der)?,
            is_node_issuer: certificate::issues_nodes_of(der).is_some(),
            name: certificate::common_names(der).map_or_else(|| "?".into(), |(name, _)| name),
            not_after: last_second(der)?,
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
            revoked: Arc::default(),
        })
    }

    /// Returns the distinguished names of the trusted authorities.
    pub(crate) fn authority_names(&self) -> Vec<DistinguishedName> {
        self.authorities.iter().flat_map(|authority| authority.roots.subjects()).collect()
    }

    /// Verifies the local certificate's chain as a remote end would.
    pub(crate) fn check_own(&self, chain: &[CertificateDer<'_>]) -> Result<Trust, Distrust> {
        let (first, intermediates) = chain.split_first().ok_or(Distrust::EmptyChain)?;
        self.check_dialling(first, intermediates, UnixTime::now())
    }

    /// Verifies a chain that has passed a handshake, at either end.
    pub(crate) fn check_again(&self, chain: &[CertificateDer<'_>]) -> Result<Trust, Distrust> {
        self.check_own(chain).or_else(|reason| {
            let Some((first, intermediates)) = chain.split_first() else { return Err(reason) };
            self.check_dialled(first, intermediates, UnixTime::now()).map_err(|_| reason)
        })
    }

    fn check_dialling(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Trust, Distrust> {
        self.check_chain(certificate, intermediates, now, |authority, through| {
            authority.dialling.verify_client_cert(certificate, through, now).map(drop)
        })
    }

    fn check_dialled(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Trust, Distrust> {
        self.check_chain(certificate, intermediates, now, |authority, through| {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let (roots, algorithms) = (&authority.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, through, now, algorithms)
        })
    }

    /// Finds a valid path from the certificate `der` to a trusted authority. `signed` verifies the
    /// signatures of one path, given its authority and intermediates.
    ///
    /// `signed` ignores the authority's expiry and constraints, and would accept a chain of any
    /// length. This function therefore passes it at most one intermediate, a node issuer of this
    /// cluster, and checks the rest with `check_path`.
    fn check_chain(
        &self,
        der: &[u8],
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        signed: impl Fn(&Pinned, &[CertificateDer<'_>]) -> Result<(), Error>,
    ) -> Result<Trust, Distrust> {
        let intermediates = &intermediates[..intermediates.len().min(INTERMEDIATES_MAX)];
        let is_ours =
            |it: &&CertificateDer<'_>| certificate::issues_nodes_of(it) == Some(self.cluster);
        let issuers = intermediates.iter().filter(is_ours).map(std::slice::from_ref);
        let mut problem = None;
        // Try the direct path first, and then the path through each node issuer.
        for through in std::iter::once(&[][..]).chain(issuers) {
            for authority in &self.authorities {
                let checked = match signed(authority, through) {
                    Ok(()) => self.check_path(der, through.first(), authority, now),
                    // Another authority may have signed it.
                    Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => continue,
                    // An authority and its successor share a name, so this may just be the wrong
                    // one of the two. Keep the earlier error.
                    Err(Error::InvalidCertificate(CertificateError::BadSignature))
                        if problem.is_some() =>
                    {
                        continue;
                    }
                    Err(error) => Err(self.explain(der, &error)),
                };
                match checked {
                    Ok(trust) => return Ok(trust),
                    Err(reason) => problem = Some(reason),
                }
            }
        }
        // If no authority knows the issuer, check whether the chain comes from some other secret.
        let secret = intermediates.first().and_then(|it| certificate::issues_nodes_of(it));
        Err(problem.unwrap_or_else(|| match secret {
            Some(theirs) if theirs != self.cluster => {
                Distrust::SecretOfOtherCluster { theirs, ours: self.cluster }
            }
            Some(_) => Distrust::SecretOfOtherAuthority { authorities: self.names() },
            None => self.explain(der, &Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        }))
    }

    /// Finishes the check of the certificate `der`, whose signatures up to `authority` are valid.
    /// The authority must not have expired, and no key in the chain may be revoked.
    ///
    /// `issuer` is the intermediate certificate from the cluster's secret, if the chain has one.
    /// Nodes sign their own certificates with it, so it must not sign one for a client.
    fn check_path(
        &self,
        der: &[u8],
        issuer: Option<&CertificateDer<'_>>,
        authority: &Pinned,
        now: UnixTime,
    ) -> Result<Trust, Distrust> {
        let (now, name) = (now.as_secs(), &authority.name);
        if now > authority.not_after {
            return Err(Distrust::AuthorityExpired {
                whose: whose(der),
                authority: name.clone(),
                ago_s: now - authority.not_after,
            });
        }
        let is_from_secret = issuer.is_some() || authority.is_node_issuer;
        let is_node =
            || Certified::read(der).is_ok_and(|it| matches!(it.subject, Subject::Node { .. }));
        if is_from_secret && !is_node() {
            return Err(Distrust::ClientFromSecret { whose: whose(der) });
        }
        if !self.revoked.is_empty()
            && CertificateInfo::from_der(der).is_ok_and(|it| it.is_revoked(&self.revoked))
        {
            return Err(Distrust::Revoked { whose: whose(der) });
        }
        if issuer
            .is_some_and(|it| certificate::key_id(it).is_ok_and(|id| self.revoked.contains(&id)))
        {
            return Err(Distrust::SecretRevoked { whose: whose(der) });
        }
        if self.revoked.contains(&authority.key_id) {
            return Err(Distrust::AuthorityRevoked { whose: whose(der), authority: name.clone() });
        }
        // The trust lasts until the authority or the issuer expires. A certificate is still valid
        // during its last second, hence the `+ 1`.
        let of_issuer = issuer.and_then(|issuer| last_second(issuer).ok()).unwrap_or(u64::MAX);
        let left = authority.not_after.min(of_issuer).saturating_sub(now);
        Ok(Trust { left: Duration::from_secs(left + 1), is_from_secret })
    }

    /// Checks the cluster, role and key usage, which chain verification does not guarantee.
    /// `dialled` is true if this end has dialled, so that `der` is the server's certificate.
    fn check_subject(&self, der: &[u8], dialled: bool) -> Result<(), Distrust> {
        let Certified { subject, server, client, .. } = Certified::read(der)?;
        let name = subject.short_name();
        if subject.cluster() != self.cluster {
            return Err(Distrust::OtherCluster {
                name,
                theirs: subject.cluster(),
                ours: self.cluster,
            });
        }
        if dialled && !matches!(subject, Subject::Node { .. }) {
            return Err(Distrust::ClientAnswered { name });
        }
        // Chain verification treats a certificate without usages as valid for every usage.
        let (has, missing) = if dialled { (server, "serverAuth") } else { (client, "clientAuth") };
        if !has {
            return Err(CredentialError::Usage { subject: name, missing }.into());
        }
        Ok(())
    }

    /// Translates the TLS library's `error` about the certificate `der` into a cause with advice.
    pub(crate) fn explain(&self, der: &[u8], error: &Error) -> Distrust {
        let whose = whose(der);
        let issuer =
            certificate::common_names(der).map_or_else(|| "?".into(), |(_, issuer)| issuer);
        let Error::InvalidCertificate(problem) = error else {
            return Distrust::Uncheckable { whose, cause: in_words(error) };
        };
        match problem {
            CertificateError::UnknownIssuer => {
                Distrust::UnknownIssuer { whose, issuer, authorities: self.names() }
            }
            CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
                Distrust::BadSignature { whose, issuer }
            }
            CertificateError::ExpiredContext { time, not_after } => {
                let ago_s = time.as_secs().saturating_sub(not_after.as_secs());
                Distrust::ExpiredSince { whose, ago_s }
            }
            CertificateError::Expired => Distrust::Expired { whose },
            CertificateError::NotValidYetContext { time, not_before } => {
                let ahead_s = not_before.as_secs().saturating_sub(time.as_secs());
                Distrust::NotValidBefore { whose, ahead_s }
            }
            CertificateError::NotValidYet => Distrust::NotValidYet { whose },
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                Distrust::WrongUsage { whose }
            }
            _ if certificate::is_before_version_3(der) => Distrust::OldVersion { whose },
            _ if is_authority_as_client(error) => Distrust::AuthorityAsClient { whose },
            CertificateError::Other(OtherError(cause)) => {
                Distrust::Refused { whose, cause: in_words(cause) }
            }
            other => Distrust::Refused { whose, cause: in_words(other) },
        }
    }

    /// Returns the common names of the pinned authorities.
    fn names(&self) -> String {
        let names = self.authorities.iter().map(|authority| format!("CN={}", authority.name));
        names.collect::<Vec<_>>().join(" or ")
    }

    /// Completes a handshake's check: if `chain` was trusted, checks the certificate's subject.
    /// `dialled` is true if the certificate is that of a server which this end has dialled.
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: Result<Trust, Distrust>,
        dialled: bool,
    ) -> Result<(), Error> {
        chain.and_then(|_| self.check_subject(certificate, dialled)).map_err(rejection)
    }
}

/// Returns whether `error` rejects a certificate for being marked as an authority. The verifier
/// checks the dates first, so the certificate is within its validity period.
pub(crate) fn is_authority_as_client(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) = error else {
        return false;
    };
    cause.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity)
}

/// Turns the name of an error variant into words, such as `BadEncoding` into "bad encoding". The
/// TLS libraries have no message for most of their errors.
fn in_words(cause: &dyn fmt::Debug) -> String {
    let name = format!("{cause:?}");
    // Keep only the variant's name, without its fields.
    let letters = name.chars().take_while(char::is_ascii_alphanumeric);
    let spaced =
        letters.flat_map(|it| it.is_ascii_uppercase().then_some(' ').into_iter().chain([it]));
    // rustls appends `Context` to variants that carry details, such as `ExpiredContext`.
    spaced.collect::<String>().trim().trim_end_matches(" Context").to_lowercase()
}

/// Wraps `reason` in the error with which a verifier fails the handshake. The text is sanitised,
/// because it may quote names that the remote end has chosen.
pub(crate) fn rejection(reason: impl fmt::Display) -> Error {
    let reason = RejectReason(certificate::printable(&reason.to_string()));
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(reason))))
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = self.check_dialled(end_entity, intermediates, now);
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
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = self.check_dialling(end_entity, intermediates, now);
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

/// Returns the last second in which a certificate is valid, in Unix time.
fn last_second(der: &[u8]) -> Result<u64, CredentialError> {
    let since = certificate::not_after(der)?.duration_since(SystemTime::UNIX_EPOCH);
    Ok(since.unwrap_or_default().as_secs())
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
