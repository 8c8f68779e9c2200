//! The cluster's certificate authority, which issues TLS certificates to nodes and clients.

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_replicator::ClusterId;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PKCS_ECDSA_P384_SHA384, PublicKeyData, SanType,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::signing::{self, Name};
use crate::{CertificateInfo, CredentialError, Secret, Subject, certificate, files, pem};

/// How far certificates are backdated, so that a node whose clock is behind accepts them.
const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// The certificate authority that the nodes of a cluster trust exclusively.
///
/// Its key can issue node and client certificates, so keep it off the nodes' machines. Nodes need
/// only the authority's certificate.
///
/// ```
/// # use quorate_replicator::{ClusterId, NodeId};
/// # use quorate_transport_quic::{Authority, Subject, Validity};
/// let authority = Authority::create("example", Validity::days(3650))?;
/// let cluster = ClusterId::new([7; 16]);
/// let issued = authority.issue(&Subject::node(cluster, NodeId::new(1)), Validity::days(365))?;
/// let identity = issued.identity()?;
/// assert_eq!(identity.subject().short_name(), "n1");
/// # Ok::<(), quorate_transport_quic::CredentialError>(())
/// ```
pub struct Authority {
    certificate_pem: String,
    key: KeyPair,
}

impl Authority {
    /// Creates an authority with a new key. `name` becomes part of its common name.
    ///
    /// # Errors
    ///
    /// The name is not valid in a certificate.
    pub fn create(name: &str, validity: Validity) -> Result<Self, CredentialError> {
        // This name is signed into certificates, and must not change.
        let params = of_authority(&format!("quorate authority {name}"), validity);
        let key = new_key()?;
        Ok(Self { certificate_pem: params.self_signed(&key)?.pem(), key })
    }

    /// Creates the authority that replaces this one, with the same name and a new key.
    pub fn successor(&self, validity: Validity) -> Result<Self, CredentialError> {
        let (name, key) = (Name::of(&self.der()?)?, new_key()?);
        Ok(Self {
            certificate_pem: signing::self_sign(&of_authority("", validity), &name, &key)?,
            key,
        })
    }

    /// Cross-signs the key of `successor`. OpenSSL tries only the first path that it finds, and
    /// this certificate extends that path to the old authority. Both authorities have the same
    /// name, so the extra certificate does not count towards the path length limit.
    pub(crate) fn certify_successor(&self, successor: &Self) -> Result<String, CredentialError> {
        let (own, next) = (self.info()?, successor.info()?);
        let validity =
            Validity { not_before: next.not_before, not_after: own.not_after.min(next.not_after) };
        let mut params = of_authority("", validity);
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(random_serial());
        let name = Name::of(&successor.der()?)?;
        signing::sign(&params, &successor.key, Some(&name), (&self.der()?, &self.key))
    }

    fn info(&self) -> Result<CertificateInfo, CredentialError> {
        CertificateInfo::from_der(&self.der()?)
    }

    /// Generates the key of a node issuer, and returns it with a certificate from each authority.
    pub(crate) fn create_node_issuer(
        cluster: ClusterId,
        authorities: &[&Self],
    ) -> Result<(Secret, String), CredentialError> {
        let (key, mut chain_pem) = (new_key()?, String::new());
        for authority in authorities {
            let validity = Validity { not_after: authority.info()?.not_after, ..Validity::days(0) };
            let mut params = parameters(&format!("quorate nodes {cluster}"), validity);
            let uri = certificate::node_issuer_uri(cluster).try_into()?;
            params.subject_alt_names = vec![SanType::URI(uri)];
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
            params.use_authority_key_identifier_extension = true;
            params.serial_number = Some(random_serial());
            chain_pem += &signing::sign(&params, &key, None, (&authority.der()?, &authority.key))?;
        }
        Ok((Secret(key.serialize_pem()), chain_pem))
    }

    pub(crate) fn from_parts(
        certificate_pem: String,
        key: &PrivateKeyDer<'_>,
    ) -> Result<Self, CredentialError> {
        Ok(Self { certificate_pem, key: KeyPair::try_from(key)? })
    }

    /// Reads an authority that was [saved](Self::save).
    ///
    /// # Errors
    ///
    /// A file is unreadable or malformed, or other users can read the key.
    pub fn load(certificate_file: &Path, key_file: &Path) -> Result<Self, CredentialError> {
        let certificate_pem = pem::tidy(&files::read_public(certificate_file)?, &[]);
        let key = pem::key(files::read_secret(key_file)?.expose())
            .map_err(|problem| CredentialError::in_file(key_file, problem))?;
        let key =
            KeyPair::try_from(&key).map_err(|error| CredentialError::in_file(key_file, error))?;
        let authority = Self { certificate_pem, key };
        let info = authority.info().map_err(|it| CredentialError::in_file(certificate_file, it))?;
        if info.key_id != certificate::sha256_hex(&authority.key.subject_public_key_info()) {
            let problem = format!(
                "it is not the key of the first certificate in {}",
                certificate_file.display()
            );
            return Err(CredentialError::in_file(key_file, problem));
        }
        Ok(authority)
    }

    /// Writes the certificate, and the key with mode 0600. Neither file may exist.
    ///
    /// # Errors
    ///
    /// A file cannot be written, or exists.
    pub fn save(&self, certificate_file: &Path, key_file: &Path) -> Result<(), CredentialError> {
        files::write_secret(key_file, &self.key.serialize_pem())?;
        files::write_public(certificate_file, &self.certificate_pem)
    }

    /// Generates a key and issues a certificate for it.
    ///
    /// # Errors
    ///
    /// The key or the certificate cannot be generated.
    pub fn issue(&self, subject: &Subject, validity: Validity) -> Result<Issued, CredentialError> {
        self.issue_for_hosts(subject, &[], validity)
    }

    /// Like [`issue`](Self::issue), and adds host names or IP addresses to the certificate.
    ///
    /// HTTP clients require the host of their URL among them. Nodes ignore them.
    ///
    /// # Errors
    ///
    /// As [`issue`](Self::issue), or a name is not ASCII.
    pub fn issue_for_hosts(
        &self,
        subject: &Subject,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<Issued, CredentialError> {
        let key = new_key()?;
        Ok(Issued {
            certificate_pem: self.sign(&key, subject, hosts, validity)?,
            key_pem: Secret(key.serialize_pem()),
            authority_pem: self.certificate_pem.clone(),
        })
    }

    /// Generates a private key and a PKCS #10 request for it, both in PEM format. The holder keeps
    /// the key, and sends the request to the authority, which [certifies](Self::certify) it.
    /// `name` is that of a client, or the id of a node, such as `n2`.
    ///
    /// # Errors
    ///
    /// The key cannot be generated.
    pub fn new_request(name: &str) -> Result<(Secret, String), CredentialError> {
        let key = new_key()?;
        let request = parameters(name, Validity::days(0)).serialize_request(&key)?.pem()?;
        Ok((Secret(key.serialize_pem()), request))
    }

    /// Like [`issue_for_hosts`](Self::issue_for_hosts), for the key of a PKCS #10 request. Returns
    /// the certificate in PEM format.
    ///
    /// The request's common name must be the name of `subject`, and its other fields are ignored.
    /// Requests are public, so another party could otherwise get a certificate for this key. The
    /// revocation of that certificate's key would then shut out its owner, too.
    ///
    /// # Errors
    ///
    /// The request is malformed, has another name or is not signed with its key, or a name is not
    /// ASCII.
    pub fn certify(
        &self,
        request_pem: &str,
        subject: &Subject,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<String, CredentialError> {
        let request = CertificateSigningRequestParams::from_pem(request_pem)?;
        let name = subject.short_name();
        if request.params.distinguished_name != parameters(&name, validity).distinguished_name {
            let problem = format!("the request was not made for {name}");
            return Err(CredentialError::Making { problem });
        }
        self.sign(&request.public_key, subject, hosts, validity)
    }

    fn sign(
        &self,
        key: &impl PublicKeyData,
        subject: &Subject,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<String, CredentialError> {
        let mut params = parameters(&subject.short_name(), validity);
        let uri = subject.to_string().try_into()?;
        params.subject_alt_names = vec![SanType::URI(uri)];
        for host in hosts {
            params.subject_alt_names.push(match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName((*host).try_into()?),
            });
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match subject {
            // A node acts as both TLS client and TLS server.
            Subject::Node { .. } => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Subject::Client { .. } => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(random_serial());
        signing::sign(&params, key, None, (&self.der()?, &self.key))
    }

    /// Returns the authority's certificate in PEM format. Every node and client needs it.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the authority's private key in PEM format.
    pub fn key_pem(&self) -> Secret {
        Secret(self.key.serialize_pem())
    }

    fn der(&self) -> Result<CertificateDer<'static>, CredentialError> {
        Ok(pem::certificates(&self.certificate_pem)?.swap_remove(0))
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

/// The validity period of a TLS certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a period has only a start and an end")]
pub struct Validity {
    /// The start of the period, inclusive.
    pub not_before: SystemTime,
    /// The end of the period, inclusive.
    pub not_after: SystemTime,
}

impl Validity {
    /// Returns a period that ends `days` from now. It starts five minutes ago to allow for clock
    /// skew.
    pub fn days(days: u32) -> Self {
        let now = SystemTime::now();
        let span = Duration::from_secs(u64::from(days) * 24 * 60 * 60);
        Self { not_before: now - CLOCK_SKEW, not_after: now + span }
    }
}

/// A newly issued TLS certificate and its private key.
#[derive(Clone, Debug)]
pub struct Issued {
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: Secret,
    pub(crate) authority_pem: String,
}

impl Issued {
    /// Returns the certificate in PEM format.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the private key in PEM format.
    pub fn key_pem(&self) -> &Secret {
        &self.key_pem
    }

    /// Writes the certificate, and the key with mode 0600. Neither file may exist.
    ///
    /// # Errors
    ///
    /// A file cannot be written, or exists.
    pub fn save(&self, certificate_file: &Path, key_file: &Path) -> Result<(), CredentialError> {
        files::write_secret(key_file, self.key_pem.expose())?;
        files::write_public(certificate_file, &self.certificate_pem)
    }
}

/// Generates a key on the curve P-384. Tests that start thousands of processes ask for P-256, whose
/// handshakes take less CPU time. A release build ignores them.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    let is_test = cfg!(debug_assertions) && std::env::var_os("QUORATE_TEST_P256").is_some();
    KeyPair::generate_for(if is_test { &PKCS_ECDSA_P256_SHA256 } else { &PKCS_ECDSA_P384_SHA384 })
}

/// Returns a random serial number. The default is derived from the key, and would repeat if a key
/// is certified twice.
fn random_serial() -> rcgen::SerialNumber {
    fastrand::u64(1 << 62..1 << 63).into()
}

fn of_authority(common_name: &str, validity: Validity) -> CertificateParams {
    let mut params = parameters(common_name, validity);
    // Allow one intermediate authority: the issuer of node certificates in a cluster's secret.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn parameters(common_name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = validity.not_before.into();
    params.not_after = validity.not_after.into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}
