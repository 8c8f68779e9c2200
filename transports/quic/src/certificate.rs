//! Parses TLS certificates, with a size limit.

use std::time::{Duration, SystemTime};

use aws_lc_rs::digest;
use quorate_replicator::ClusterId;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{CredentialError, Subject};

/// The maximum size of a certificate, in DER bytes. Ours are about 500 bytes.
pub(crate) const CERTIFICATE_BYTES_MAX: usize = 16 << 10;

/// The certificate fields that the transport uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certified {
    pub(crate) subject: Subject,
    /// The end of the validity period.
    pub(crate) not_after: SystemTime,
    /// Whether the certificate has the `serverAuth` usage.
    pub(crate) server: bool,
    /// Whether the certificate has the `clientAuth` usage.
    pub(crate) client: bool,
}

impl Certified {
    /// Parses a node or client certificate. Does not verify the signature.
    pub(crate) fn read(der: &[u8]) -> Result<Self, CredentialError> {
        let certificate = parse(der)?;
        let uri = only_uri(&certificate)?;
        let usage = certificate.extended_key_usage().map_err(malformed)?;
        let usage = usage.map(|usage| usage.value);
        Ok(Self {
            subject: uri.parse()?,
            not_after: moment(certificate.validity().not_after.timestamp()),
            server: usage.is_some_and(|usage| usage.server_auth),
            client: usage.is_some_and(|usage| usage.client_auth),
        })
    }
}

/// Returns the URI that marks an intermediate authority as the node issuer of a cluster. It is
/// signed into certificates, and must not change.
pub(crate) fn node_issuer_uri(cluster: ClusterId) -> String {
    format!("quorate://{cluster}/nodes")
}

/// Returns the cluster of a node issuer, or `None` for any other certificate.
pub(crate) fn issues_nodes_of(der: &[u8]) -> Option<ClusterId> {
    let certificate = parse(der).ok()?;
    only_uri(&certificate).ok()?.strip_prefix("quorate://")?.strip_suffix("/nodes")?.parse().ok()
}

/// Returns the SHA-256 of the certified public key, in hexadecimal. A hash of the whole certificate
/// would not identify it, because its holder can alter an ECDSA signature.
pub(crate) fn key_id(der: &[u8]) -> Result<String, CredentialError> {
    Ok(sha256_hex(parse(der)?.public_key().raw))
}

/// Returns the SHA-256 of `bytes`, as `sha256sum` prints it.
pub fn sha256_hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Returns the common names of a certificate's subject and issuer.
pub(crate) fn common_names(der: &[u8]) -> Option<(String, String)> {
    let certificate = parse(der).ok()?;
    let issuer = certificate.issuer().iter_common_name().next();
    let issuer = issuer.and_then(|name| name.as_str().ok()).unwrap_or("?");
    Some((common_name(&certificate), printable(issuer)))
}

/// Returns the common name of the subject, unchanged.
pub(crate) fn exact_common_name(der: &[u8]) -> Option<String> {
    let certificate = parse(der).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(String::from)
}

pub(crate) fn is_before_version_3(der: &[u8]) -> bool {
    parse(der).is_ok_and(|it| it.version() != x509_parser::x509::X509Version::V3)
}

/// Returns the expiry time of any certificate, including an authority's.
pub(crate) fn not_after(der: &[u8]) -> Result<SystemTime, CredentialError> {
    validity(der).map(|(_, not_after)| not_after)
}

/// Returns the validity period of any certificate, including an authority's.
pub(crate) fn validity(der: &[u8]) -> Result<(SystemTime, SystemTime), CredentialError> {
    let certificate = parse(der)?;
    let validity = certificate.validity();
    Ok((moment(validity.not_before.timestamp()), moment(validity.not_after.timestamp())))
}

/// Makes untrusted text safe to log: truncates it and replaces control characters.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(400).map(|c| if c.is_control() { '?' } else { c }).collect()
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CredentialError> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(CredentialError::Malformed {
            problem: format!("it has {} bytes; the limit is {CERTIFICATE_BYTES_MAX}", der.len()),
        });
    }
    let (rest, certificate) = X509Certificate::from_der(der).map_err(malformed)?;
    if !rest.is_empty() {
        return Err(CredentialError::Malformed { problem: "it has trailing bytes".into() });
    }
    Ok(certificate)
}

fn only_uri<'a>(certificate: &X509Certificate<'a>) -> Result<&'a str, CredentialError> {
    let names = certificate.subject_alternative_name().map_err(malformed)?;
    let names = names.iter().flat_map(|names| &names.value.general_names);
    let mut uris = names.filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    // With two URIs, different parsers could identify different nodes.
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Ok(uri),
        _ => Err(CredentialError::NoSubject { common_name: common_name(certificate) }),
    }
}

fn common_name(certificate: &X509Certificate<'_>) -> String {
    let name = certificate.subject().iter_common_name().next();
    printable(name.and_then(|name| name.as_str().ok()).unwrap_or("?"))
}

fn moment(unix: i64) -> SystemTime {
    let since = Duration::from_secs(u64::try_from(unix).unwrap_or(0));
    // Overflows only for years that the system clock cannot represent.
    SystemTime::UNIX_EPOCH.checked_add(since).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn malformed(problem: impl std::fmt::Display) -> CredentialError {
    CredentialError::Malformed { problem: problem.to_string() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn hash_is_that_of_sha256sum_with_its_leading_zeros() {
        let expected = "0d6f9709edaeba4bebf576d6b886b8c7083374f521f5256bf571add42fc7465c";
        assert_eq!(super::sha256_hex(b"559"), expected);
    }
}
