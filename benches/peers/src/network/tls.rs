//! One certificate with which all members and clients of an etcd cluster authenticate each other.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub(crate) struct Tls {
    directory: PathBuf,
    pub(super) connector: TlsConnector,
}

impl Tls {
    /// Creates an authority and a certificate for the loopback address, as files in `directory`.
    pub(super) fn create(directory: &Path) -> Result<Self> {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.distinguished_name.push(DnType::CommonName, "authority");
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
        let key = KeyPair::generate()?;
        let own = CertificateParams::new(["127.0.0.1".into()])?.signed_by(&key, &authority)?;
        fs::write(directory.join("trusted-ca"), authority.pem())?;
        fs::write(directory.join("cert"), own.pem())?;
        fs::write(directory.join("key"), key.serialize_pem())?;

        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let mut config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![own.into()], key.into())?;
        config.alpn_protocols = vec![b"h2".into()];
        Ok(Self { directory: directory.into(), connector: Arc::new(config).into() })
    }

    /// Returns the arguments that make a member require TLS of its clients and peers.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        for side in ["", "peer-"] {
            arguments.push(format!("--{side}client-cert-auth"));
            for file in ["trusted-ca", "cert", "key"] {
                let path = self.directory.join(file);
                arguments.push(format!("--{side}{file}-file={}", path.display()));
            }
        }
        arguments
    }
}
