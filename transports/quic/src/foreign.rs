//! Lets one port accept clients of an external authority, whose names the operator maps to
//! principals.
//!
//! A *principal* is the name by which the cluster's access rules know a client.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};

use crate::revocation::is_revoked_for_clients;
use crate::trust_error::{Distrust, TrustError};
use crate::verifier::is_authority_as_client;
use crate::{CertificateInfo, CredentialError, Identity, Subject, certificate, files, pem};

/// The authorities outside of the cluster that a port trusts.
#[derive(Debug)]
pub struct ForeignAuthorities {
    /// A verifier for each authority, with the id of the authority's key.
    pub(crate) verifiers: Vec<(String, Arc<dyn ClientCertVerifier>)>,
    /// The certificate of each entry in `verifiers`, and whether it may issue other certificates.
    /// If not, it authenticates only a client that presents exactly this certificate.
    listed: Vec<(CertificateDer<'static>, bool)>,
    /// The principal of each common name.
    principals: BTreeMap<String, String>,
}

impl ForeignAuthorities {
    /// Reads the authorities in a PEM file. `principals` maps the common name in a client's
    /// certificate to its principal.
    ///
    /// # Errors
    ///
    /// The file is unusable.
    pub fn load(
        file: &Path,
        principals: BTreeMap<String, String>,
    ) -> Result<Self, CredentialError> {
        let unusable =
            |error: &dyn std::fmt::Display| CredentialError::in_file(file, error.to_string());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut verifiers = Vec::new();
        let listed = pem::certificates(&files::read_public(file)?).map_err(|it| unusable(&it))?;
        // One verifier for each authority, so that a check knows which one has signed a client.
        for der in listed.iter().cloned() {
            let (id, mut roots) =
                (certificate::key_id(&der).map_err(|it| unusable(&it))?, RootCertStore::empty());
            roots.add(der).map_err(|_| unusable(&"a certificate cannot serve as an authority"))?;
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
            verifiers.push((id, verifier.build().map_err(|it| unusable(&it))?));
        }
        // Only an authority that is not itself a client may issue certificates. Otherwise a
        // self-signed client could issue a certificate for any other principal.
        let may_issue = |der: &CertificateDer<'_>| {
            let is_marked = certificate::parse(der).is_ok_and(|it| it.is_ca());
            let is_client =
                certificate::exact_common_name(der).is_some_and(|it| principals.contains_key(&it));
            // Before X.509 version 3, a certificate had no extension to mark it as an authority.
            (is_marked || certificate::is_before_version_3(der)) && !is_client
        };
        let listed = listed.iter().map(|der| (der.clone(), may_issue(der))).collect();
        Ok(Self { verifiers, listed, principals })
    }

    /// Verifies a client's certificate chain against these authorities, which are outside of the
    /// cluster. `node` is this node's TLS identity, which lists the revoked keys.
    ///
    /// Returns `None` if none of the authorities has issued the chain, and an error if it is
    /// invalid or revoked. Otherwise returns the client and the certificate's remaining lifetime.
    /// The client is `None` if `principals` has no entry for the certificate's common name.
    pub fn check(
        &self,
        chain: &[CertificateDer<'_>],
        node: &Identity,
    ) -> Option<Result<(Option<Subject>, Duration), TrustError>> {
        let (first, others) = chain.split_first()?;
        let mut info = CertificateInfo::from_der(first).ok()?;
        // Take the client's name only from `principals`. Ignore the name that the certificate
        // claims within the cluster, because an external authority could claim any.
        info.subject = certificate::exact_common_name(first)
            .and_then(|name| Subject::client(node.cluster(), self.principals.get(&name)?).ok());
        // `is_allowed` takes the id of a key. No key in the client's chain may be revoked.
        let is_allowed = |id: &String| !is_revoked_for_clients(id, node.revoked());
        let is_unrevoked = !info.is_revoked(node.revoked())
            && others.iter().all(|der| certificate::key_id(der).is_ok_and(|id| is_allowed(&id)));
        // Try each authority. If none accepts the client, return the last reason for a refusal.
        let mut reason = None;
        for ((id, verifier), (listed, may_issue)) in self.verifiers.iter().zip(&self.listed) {
            // `openssl req -x509` marks a self-signed certificate as an authority, which the
            // verifier rejects for a client. Accept it if exactly this certificate is listed.
            let verified = match verifier.verify_client_cert(first, others, UnixTime::now()) {
                Err(error) if is_authority_as_client(&error) && listed == first => Ok(()),
                // The signature is valid, but the signer may only authenticate itself.
                Ok(_) if !may_issue && listed != first => {
                    reason = Some(Distrust::ForeignMayNotIssue { issuer: info.issuer.clone() });
                    continue;
                }
                verified => verified.map(drop),
            };
            reason = Some(match verified {
                Ok(()) if is_unrevoked && is_allowed(id) && is_allowed(&info.key_id) => {
                    let left = info.not_after.duration_since(SystemTime::now()).ok()?;
                    return Some(Ok((info.subject, left)));
                }
                Ok(()) => Distrust::ForeignRevoked { common_name: info.common_name.clone() },
                Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => continue,
                Err(error) => node.verifier.explain(first, &error),
            });
        }
        reason.map(TrustError).map(Err)
    }
}
