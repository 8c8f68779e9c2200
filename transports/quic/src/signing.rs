//! Signs certificates so that their issuer name equals the authority's subject byte for byte.
//!
//! Verifiers compare names byte by byte. rcgen keeps one value for each kind of attribute, which
//! changes a name such as `DC=com, DC=example`. So it only makes a draft, whose names are replaced.

use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, PublicKeyData, SigningKey as _};
use x509_parser::extensions::ParsedExtension;

use crate::{CredentialError, certificate};

// The places of the names among the signed fields (RFC 5280, 4.1).
const ISSUER: usize = 3;
const SUBJECT: usize = 5;

/// The name of a subject or an issuer, in DER.
pub(crate) struct Name(Vec<u8>);

impl Name {
    pub(crate) fn of(certificate: &[u8]) -> Result<Self, CredentialError> {
        Ok(Self(certificate::parse(certificate)?.subject().as_raw().into()))
    }
}

/// Certifies `key` with the certificate and the key of an `authority`, and returns PEM. `subject`
/// replaces the name in `params`.
pub(crate) fn sign(
    params: &CertificateParams,
    key: &impl PublicKeyData,
    subject: Option<&Name>,
    (authority, signer): (&[u8], &KeyPair),
) -> Result<String, CredentialError> {
    let mut issuer = CertificateParams::default();
    for extension in certificate::parse(authority)?.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.into());
        }
    }
    let draft = params.signed_by(key, &Issuer::new(issuer, signer))?;
    rename(draft.der(), &Name::of(authority)?, subject, signer)
}

/// Returns the certificate of a new authority with this `name`, as PEM.
pub(crate) fn self_sign(
    params: &CertificateParams,
    name: &Name,
    key: &KeyPair,
) -> Result<String, CredentialError> {
    rename(params.self_signed(key)?.der(), name, Some(name), key)
}

fn rename(
    draft: &[u8],
    issuer: &Name,
    subject: Option<&Name>,
    signer: &KeyPair,
) -> Result<String, CredentialError> {
    let [signed, algorithm, _] = split(draft).try_into().expect("a certificate has three parts");
    let mut fields = split(&signed);
    fields[ISSUER].clone_from(&issuer.0);
    if let Some(subject) = subject {
        fields[SUBJECT].clone_from(&subject.0);
    }
    let signed = join(&fields);
    let signature = signer.sign(&signed)?;
    let signature =
        yasna::construct_der(|to| to.write_bitvec_bytes(&signature, 8 * signature.len()));
    let certificate = ::pem::Pem::new("CERTIFICATE", join(&[signed, algorithm, signature]));
    let lines = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    Ok(::pem::encode_config(&certificate, lines))
}

fn split(sequence: &[u8]) -> Vec<Vec<u8>> {
    yasna::parse_der(sequence, |all| all.collect_sequence_of(|one| one.read_der()))
        .expect("rcgen has written it")
}

fn join(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|to| {
        to.write_sequence(|to| elements.iter().for_each(|it| to.next().write_der(it)))
    })
}

#[cfg(test)]
mod tests {
    use quorate_replicator::ClusterId;

    use super::*;
    use crate::{Authority, ClusterSecret, Subject, Validity, pem};

    #[test]
    fn authority_with_a_repeated_attribute_issues_usable_certificates_and_passes_its_name_on() {
        // OU=a, OU=b
        let units = (*b"ab").map(|unit| vec![0x31, 10, 0x30, 8, 6, 3, 85, 4, 11, 12, 1, unit]);
        let (name, key) = (Name(join(&units)), KeyPair::generate().unwrap());
        let certificate = self_sign(&CertificateParams::default(), &name, &key).unwrap();
        let old =
            Authority::from_parts(certificate, &pem::key(&key.serialize_pem()).unwrap()).unwrap();
        let (cluster, day) = (ClusterId::new([7; 16]), Validity::days(1));
        old.issue(&Subject::client(cluster, "app").unwrap(), day).unwrap().identity().unwrap();
        ClusterSecret::generate(cluster, &[&old], &[]).unwrap();
        let new = pem::certificates(old.successor(day).unwrap().certificate_pem()).unwrap();
        assert_eq!(Name::of(&new[0]).unwrap().0, name.0);
    }
}
