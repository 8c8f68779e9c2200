//! The two public files that an organisation with its own keys exchanges with the authority.
//!
//! ```text
//!   validator init --card--> init-cluster, init-node --bundle--> validator install
//! ```
//!
//! The names of their fields are stored, and must not change.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use quorate::NodeId;
use quorate::certificate::PublicKey;
use quorate::tls::CertificateInfo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::exit::Failure;
use crate::nodes::address::NodeAt;
use crate::setup::files::replace;
use crate::terminal::escape::escaped;

/// Large enough for a genesis of the maximum size.
const FILE_BYTES_MAX: u64 = 2 << 20;

/// The public keys of an organisation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Card {
    pub(crate) node: NodeAt,
    pub(crate) validator_key: PublicKey,
    /// The request for the node's TLS certificate, in PEM.
    pub(crate) node_request: String,
    /// The same for each client, by its name within the organisation.
    pub(crate) client_requests: BTreeMap<String, String>,
}

/// The answer of the authority to a card.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Bundle {
    pub(crate) node: NodeAt,
    /// The texts of `cluster.toml` and `genesis.toml`.
    pub(crate) cluster: String,
    pub(crate) genesis: String,
    /// This field and the next two have TLS certificates, in PEM.
    pub(crate) authority: String,
    pub(crate) node_certificate: String,
    pub(crate) client_certificates: BTreeMap<String, String>,
}

impl Card {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let card: Self = read(path, "a card, which `quorate validator init` writes")?;
        card.validator_key.check_usable().map_err(|error| Failure::file(path, &error))?;
        Ok(card)
    }

    pub(crate) fn file_name(node: NodeId) -> String {
        format!("{node}.card")
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        write(&directory.join(Self::file_name(self.node.node)), self)
    }

    /// Returns the name in a client's TLS certificate. It ends with the node's id, so a card cannot
    /// claim the name of another organisation's client.
    pub(crate) fn principal(&self, client: &str) -> String {
        format!("{client}@{}", self.node.node)
    }
}

impl Bundle {
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        read(path, "a bundle, which `quorate init-cluster --cards` writes")
    }

    /// Returns the last bundle that the authority in `directory` has made for `node`, if any.
    pub(crate) fn last(directory: &Path, node: NodeId) -> Result<Option<Self>, Failure> {
        let file = directory.join(Self::file_name(node));
        file.try_exists()
            .map_err(|it| Failure::file(&file, &it))?
            .then(|| Self::read(&file))
            .transpose()
    }

    pub(crate) fn file_name(node: NodeId) -> String {
        format!("{node}.bundle")
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<(), Failure> {
        write(&directory.join(Self::file_name(self.node.node)), self)
    }
}

/// Reads a TLS certificate of a bundle.
pub(crate) fn certificate(text: &str) -> Result<CertificateInfo, Failure> {
    let block = pem::parse(text).map_err(Failure::usage)?;
    CertificateInfo::from_der(block.contents()).map_err(Failure::usage)
}

/// Returns the certificate of a client such as `app@n1` in the last bundle of its node.
pub(crate) fn certificate_of(
    directory: &Path,
    principal: &str,
) -> Result<Option<CertificateInfo>, Failure> {
    let parts = principal.rsplit_once('@').map(|(name, node)| (name, node.parse()));
    let Some((name, Ok(node))) = parts else { return Ok(None) };
    let bundle = Bundle::last(directory, node)?;
    bundle.and_then(|it| Some(certificate(it.client_certificates.get(name)?))).transpose()
}

/// The error quotes no line, because the file may be a private key.
fn read<T: DeserializeOwned>(path: &Path, expected: &str) -> Result<T, Failure> {
    let mut text = String::new();
    let read =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text));
    read.map_err(|error| Failure::file(path, &error))?;
    toml::from_str(&text).map_err(|error| {
        Failure::file(path, &format_args!("{}; expected {expected}", escaped(error.message())))
    })
}

fn write(path: &Path, content: &impl Serialize) -> Result<(), Failure> {
    replace(path, toml::to_string(content).map_err(Failure::service)?)
}
