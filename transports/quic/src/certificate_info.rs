//! The contents of a TLS certificate, for display.

use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::certificate::{self, Certified};
use crate::{CredentialError, Subject, files, pem};

/// The contents of a TLS certificate.
///
/// Neither the validity period nor the signature is checked, so invalid certificates can be
/// displayed too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The subject's common name.
    pub common_name: String,
    /// The node or client; `None` for an authority or an unrecognised subject.
    pub subject: Option<Subject>,
    /// The common name of the issuing authority.
    pub issuer: String,
    /// The start of the validity period.
    pub not_before: SystemTime,
    /// The end of the validity period.
    pub not_after: SystemTime,
    /// The SHA-256 of the public key in hexadecimal, by which a certificate is revoked.
    pub key_id: String,
}

impl CertificateInfo {
    /// Reads all certificates of a PEM file. The result is never empty.
    ///
    /// # Errors
    ///
    /// The file is unreadable, or does not contain well-formed certificates.
    pub fn read(file: &Path) -> Result<Vec<Self>, CredentialError> {
        let text = files::read_public(file)?;
        let named = |error: CredentialError| CredentialError::in_file(file, error);
        let certificates = pem::certificates(&text).map_err(named)?;
        certificates.iter().map(|der| Self::from_der(der).map_err(named)).collect()
    }

    /// Returns the time from `now` until expiry, or zero if the certificate has expired.
    pub fn left(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or_default()
    }

    /// Returns whether less than a third of the validity period remains.
    pub fn needs_renewal(&self, now: SystemTime) -> bool {
        let validity_period = self.not_after.duration_since(self.not_before).unwrap_or_default();
        self.left(now) < validity_period / 3
    }

    /// Returns when to start warning that the renewal is overdue. That is a quarter of the validity
    /// period before the expiry, but at most 30 days.
    pub fn warning(&self) -> SystemTime {
        const NOTICE_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
        let validity_period = self.not_after.duration_since(self.not_before).unwrap_or_default();
        self.not_after - NOTICE_MAX.min(validity_period / 4)
    }

    /// Reads one certificate in DER format.
    ///
    /// # Errors
    ///
    /// The certificate is malformed.
    pub fn from_der(der: &[u8]) -> Result<Self, CredentialError> {
        let (not_before, not_after) = certificate::validity(der)?;
        // The certificate was parsed above, so the default is never used.
        let (common_name, issuer) = certificate::common_names(der).unwrap_or_default();
        let subject = Certified::read(der).ok().map(|certified| certified.subject);
        let key_id = certificate::key_id(der)?;
        Ok(Self { common_name, subject, issuer, not_before, not_after, key_id })
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{ClusterId, NodeId};

    use super::*;
    use crate::{Authority, Validity};

    #[test]
    fn an_expired_certificate_can_be_shown() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let now = SystemTime::now();
        let day = Duration::from_secs(24 * 60 * 60);
        let authority = Authority::create("here", Validity::days(10)).unwrap();
        authority.save(&at("ca.pem"), &at("ca.key")).unwrap();
        let subject = Subject::node(ClusterId::new([7; 16]), NodeId::new(3));
        let validity = Validity { not_before: now - 3 * day, not_after: now - day };
        authority.issue(&subject, validity).unwrap().save(&at("n.pem"), &at("n.key")).unwrap();

        let info = CertificateInfo::read(&at("n.pem")).unwrap().remove(0);
        assert_eq!((info.common_name.as_str(), info.subject.as_ref()), ("n3", Some(&subject)));
        assert_eq!(info.issuer, "quorate authority here");
        assert_eq!((info.left(now), info.needs_renewal(now)), (Duration::ZERO, true));
        // Renewal is due after two thirds of the two-day validity period.
        let begin = info.not_before;
        assert!(!info.needs_renewal(begin + day) && info.needs_renewal(begin + day + day / 2));

        let authority = CertificateInfo::read(&at("ca.pem")).unwrap().remove(0);
        assert_eq!((authority.subject.as_ref(), authority.needs_renewal(now)), (None, false));
        let error = CertificateInfo::read(&at("n.key")).unwrap_err().to_string();
        assert!(error.contains("n.key") && error.contains("no PEM certificate found"), "{error}");
    }
}
