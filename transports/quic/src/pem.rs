//! Reads PEM text, even if copy and paste has mangled it. Errors never quote the text, because it
//! may hold a key.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::{CredentialError, certificate};

/// The maximum number of certificates per file. A file lists several authorities while one is being
/// replaced.
const CERTIFICATES_MAX: usize = 8;

/// Removes byte order marks and indentation. If the text has been joined into one line, restores
/// the line breaks around the PEM markers and before each of `labels`.
pub(crate) fn tidy(text: &str, labels: &[&str]) -> String {
    let mut text = text.replace('\u{feff}', "");
    if !text.trim().contains('\n') {
        text = text.replace("\\r", "").replace("\\n", "\n").replace('\r', "\n");
        for end in ["KEY-----", "CERTIFICATE-----"] {
            text = text.replace(end, &format!("{end}\n"));
        }
        for start in ["-----BEGIN ", "-----END "].iter().chain(labels) {
            text = text.replace(start, &format!("\n{start}"));
        }
    }
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Parses the first private key in `text`. The error names a common mistake if it recognises one.
pub(crate) fn key(text: &str) -> Result<PrivateKeyDer<'static>, &'static str> {
    PrivateKeyDer::from_pem_slice(tidy(text, &[]).as_bytes()).map_err(|error| match error {
        _ if text.contains("ENCRYPTED") => {
            "it is encrypted with a passphrase; store it without one, with `openssl pkey`"
        }
        _ if text.contains("OPENSSH") => "it is a key for SSH; create one with `openssl genpkey`",
        Error::NoItemsFound if text.contains("CERTIFICATE") || text.contains("PUBLIC KEY") => {
            "the text has a certificate or a public key, and no private key"
        }
        error => describe(&error),
    })
}

/// Pairs a key with its certificate, which must be the first of the non-empty `chain`. The error
/// says why they do not match, and how to fix that.
pub(crate) fn pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, &'static str> {
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        "the key is corrupt, too short or of an unsupported kind; use RSA with 2,048 to 8,192 \
         bits, ECDSA with P-256, P-384 or P-521, or Ed25519"
    })?;
    let matches = |der: &CertificateDer<'static>| {
        CertifiedKey::new(vec![der.clone()], Arc::clone(&key)).keys_match()
    };
    Err(match matches(&chain[0]) {
        Ok(()) => return Ok(CertifiedKey::new(chain, key)),
        Err(_) if chain.iter().any(|der| matches(der).is_ok()) => {
            "the key belongs to a later certificate of the chain; put that certificate first"
        }
        Err(rustls::Error::InconsistentKeys(_)) => "the private key does not match the certificate",
        Err(_) if certificate::is_before_version_3(&chain[0]) => {
            "the certificate is not of X.509 version 3; issue it again with an extension, such as \
             subjectAltName"
        }
        Err(_) => "the certificate is malformed, or has a critical extension that is not supported",
    })
}

/// Parses the certificates in PEM text. The result is never empty.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, CredentialError> {
    let malformed = |problem: String| CredentialError::Malformed { problem };
    let certificates = CertificateDer::pem_slice_iter(tidy(text, &[]).as_bytes())
        .take(CERTIFICATES_MAX + 1)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| malformed(describe(&error).into()))?;
    match certificates.len() {
        0 => Err(malformed(
            "no PEM certificate found; expected `-----BEGIN CERTIFICATE-----`".into(),
        )),
        1..=CERTIFICATES_MAX => Ok(certificates),
        _ => Err(malformed(format!("found more than {CERTIFICATES_MAX} PEM certificates"))),
    }
}

const fn describe(error: &Error) -> &'static str {
    match error {
        Error::NoItemsFound => "the text has no unencrypted key in PEM format",
        Error::MissingSectionEnd { .. } => "the PEM text is cut off",
        _ => "the PEM text is malformed; check its line breaks",
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use quorate_replicator::ClusterId;

    use crate::{Authority, ClusterSecret, Identity, Secret, Subject, Validity};

    #[test]
    fn pasted_credentials_are_read_and_damaged_ones_are_not_quoted() {
        let (cluster, validity) = (ClusterId::new([1; 16]), Validity::days(1));
        let authority = Authority::create("test", validity).unwrap();
        let secret = ClusterSecret::generate(cluster, &[&authority], &["a:1".into()]).unwrap();
        let secret = secret.permit_founding(SystemTime::now()).text();
        let client = authority.issue(&Subject::client(cluster, "app").unwrap(), validity).unwrap();
        for line_break in ["\n", "\r\n", "\r", "\n\t ", " ", "", "\\n", "\\r\\n"] {
            let paste = |text: &str| format!("\u{feff}{}", text.replace('\n', line_break));
            let read = ClusterSecret::parse(&Secret::new(paste(secret.expose()))).unwrap();
            assert!(read.founders() == ["a:1"] && read.found_until().is_some(), "{line_break:?}");
            let (trusted, key) =
                (paste(authority.certificate_pem()), paste(client.key_pem().expose()));
            Identity::from_pem(&trusted, &paste(client.certificate_pem()), &Secret::new(key))
                .unwrap();
        }
        let damaged = client.key_pem().expose().replacen('\n', " ", 2);
        assert!(super::key(&damaged).unwrap_err().contains("line breaks"));
    }
}
