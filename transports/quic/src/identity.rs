//! The TLS identity of a node or client: its certificate, its key, and the authority it trusts.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use quorate_replicator::{ClusterId, NodeId};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use crate::authority::Issued;
use crate::certificate::{self, Certified};
use crate::pem::{self, certificates};
use crate::trust_error::{Distrust, TrustError};
use crate::verifier::PeerVerifier;
use crate::{CertificateInfo, CredentialError, Secret, Subject, files};

/// A TLS certificate with its key and its authority.
///
/// The constructors check that the three match and are currently valid.
#[derive(Clone)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) verifier: Arc<PeerVerifier>,
    pub(crate) provider: Arc<CryptoProvider>,
    /// The private key as an HMAC key, from which other secrets are derived.
    pub(crate) source: hmac::Key,
    subject: Subject,
    expiry: Expiry,
}

impl Identity {
    /// Builds an identity from PEM text.
    ///
    /// `authority_pem` may contain several authorities while one is being replaced. A certificate
    /// signed by any of them is trusted.
    ///
    /// # Errors
    ///
    /// An input is malformed, the inputs do not match, or the certificate is not currently valid.
    pub fn from_pem(
        authority_pem: &str,
        certificate_pem: &str,
        key_pem: &Secret,
    ) -> Result<Self, CredentialError> {
        let authorities = certificates(authority_pem)?;
        let chain = certificates(certificate_pem)?;
        let certified = Certified::read(&chain[0])?;
        let unusable = |problem: String| CredentialError::Unusable {
            subject: certified.subject.short_name(),
            problem,
        };
        if !certified.client {
            let subject = certified.subject.short_name();
            return Err(CredentialError::Usage { subject, missing: "clientAuth" });
        }
        let is_node = matches!(certified.subject, Subject::Node { .. });
        if is_node && !certified.server {
            let subject = certified.subject.short_name();
            return Err(CredentialError::Usage { subject, missing: "serverAuth" });
        }
        // This provider prefers the hybrid post-quantum key exchange.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = pem::key(key_pem.expose())
            .map_err(|error| unusable(format!("its key cannot be read: {error}")))?;
        let source = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
        let key = pem::pair(chain, key, &provider).map_err(|problem| unusable(problem.into()))?;
        let of_authorities = authorities.iter().map(|der| end_and_warning(der));
        let of_authority = of_authorities.collect::<Result<Vec<_>, _>>()?.into_iter().max();
        let issuers = key.cert.iter().filter(|der| certificate::issues_nodes_of(der).is_some());
        let of_issuer = issuers.filter_map(|der| end_and_warning(der).ok()).max();
        let own @ (certificate, certificate_warning) = end_and_warning(&key.cert[0])?;
        let (authority, authority_warning) =
            of_authority.into_iter().chain(of_issuer).min_by_key(|(end, _)| *end).unwrap_or(own);
        let verifier = PeerVerifier::new(certified.subject.cluster(), &authorities, &provider)?;
        verifier.check_own(&key.cert).map_err(|cause| unusable(cause.to_string()))?;
        Ok(Self {
            key: Arc::new(key),
            verifier: Arc::new(verifier),
            provider,
            source,
            expiry: Expiry { certificate, authority, certificate_warning, authority_warning },
            subject: certified.subject,
        })
    }

    /// Reads an identity from files. The key's file must be readable by its owner alone.
    ///
    /// # Errors
    ///
    /// As [`from_pem`](Self::from_pem), or a file cannot be read.
    pub fn load(
        authority_file: &Path,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<Self, CredentialError> {
        let key = files::read_secret(key_file)?;
        let authority = files::read_public(authority_file)?;
        let certificate = files::read_public(certificate_file)?;
        Self::from_pem(&authority, &certificate, &key)
    }

    /// Returns the node or client that the certificate names.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Returns the cluster that the certificate names.
    pub fn cluster(&self) -> ClusterId {
        self.subject.cluster()
    }

    /// Returns the node id, or `None` for a client.
    pub fn node(&self) -> Option<NodeId> {
        match self.subject {
            Subject::Node { node, .. } => Some(node),
            Subject::Client { .. } => None,
        }
    }

    /// Returns the certificate's expiry time. The authority may expire earlier.
    pub fn not_after(&self) -> SystemTime {
        self.expiry.certificate
    }

    /// Returns for how much longer this identity trusts the certificate of an open connection.
    ///
    /// A server calls this again after that time, and after each reload.
    ///
    /// # Errors
    ///
    /// The reason to end the connection: the certificate or its authority has expired, or that
    /// authority is no longer listed.
    // Hidden, because only the HTTP server needs it.
    #[doc(hidden)]
    pub fn trusts_for(&self, der: &[u8]) -> Result<Duration, TrustError> {
        self.trusts_chain_for(&[der.into()]).map_err(TrustError)
    }

    /// Like [`trusts_for`](Self::trusts_for), for a certificate with its intermediates.
    pub(crate) fn trusts_chain_for(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Duration, Distrust> {
        let der = chain.first().ok_or(Distrust::NonePresented)?;
        let Certified { subject, not_after, .. } = Certified::read(der)?;
        let Ok(left) = not_after.duration_since(SystemTime::now()) else {
            let name = subject.short_name();
            let who = match subject {
                Subject::Node { .. } => name,
                Subject::Client { .. } => format!("client {name}"),
            };
            return Err(Distrust::ExpiredAfterHandshake { who });
        };
        let trust = self.verifier.check_again(chain);
        Ok(left.min(trust.map_err(|cause| Distrust::AfterHandshake(Box::new(cause)))?.left))
    }

    /// Returns an identity that also refuses the [keys](crate::CertificateInfo::key_id) in
    /// `revoked`, and every certificate that one of them has signed.
    #[must_use]
    pub fn refusing(mut self, revoked: impl IntoIterator<Item = String>) -> Self {
        Arc::make_mut(&mut Arc::make_mut(&mut self.verifier).revoked).extend(revoked);
        self
    }

    /// Returns the keys that this identity [refuses](Self::refusing).
    pub fn revoked(&self) -> &BTreeSet<String> {
        &self.verifier.revoked
    }

    /// Derives a secret for `purpose`. The secret changes only with the private key, and reveals
    /// nothing about that key.
    #[doc(hidden)]
    pub fn secret(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&self.source, purpose.as_bytes());
        tag.as_ref().try_into().expect("a tag of SHA-256 has 32 bytes")
    }

    /// Returns the expiry times of the certificate and its authority.
    pub fn expiry(&self) -> Expiry {
        self.expiry
    }
}

impl Issued {
    /// Builds an identity from this certificate, its key and its authority.
    ///
    /// # Errors
    ///
    /// The certificate is not currently valid.
    pub fn identity(&self) -> Result<Identity, CredentialError> {
        Identity::from_pem(&self.authority_pem, &self.certificate_pem, &self.key_pem)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject, expiry, .. } = self;
        f.debug_struct("Identity")
            .field("subject", &format_args!("{subject}"))
            .field("not_after", &expiry.certificate)
            .finish_non_exhaustive()
    }
}

/// The expiry times of TLS certificates. Renew them in time: expired certificates are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// When the local certificate expires.
    pub certificate: SystemTime,
    /// When the last of the trusted authorities expires, or the secret if that comes first.
    pub authority: SystemTime,
    /// The time from which the renewal of the local certificate is overdue: the last quarter of its
    /// lifetime, but at most 30 days before it expires. Issuers usually renew when a third is left.
    pub certificate_warning: SystemTime,
    /// The same for the authority.
    pub authority_warning: SystemTime,
}

fn end_and_warning(der: &[u8]) -> Result<(SystemTime, SystemTime), CredentialError> {
    CertificateInfo::from_der(der).map(|info| (info.not_after, info.warning()))
}

impl Expiry {
    /// Returns the time from `now` until the earlier expiry, or zero if that has passed.
    pub fn left(&self, now: SystemTime) -> Duration {
        self.certificate.min(self.authority).duration_since(now).unwrap_or_default()
    }
}
