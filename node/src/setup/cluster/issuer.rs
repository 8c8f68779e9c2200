//! The certificate authority of a cluster, and the directories that it issues.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate::NodeId;
use quorate::certificate::Genesis;
use quorate::setup::files::{
    AUTHORITY_FILE, AUTHORITY_KEY_FILE, NODE_FILE, SECRET_FILE, hide_keys_from_git,
};
use quorate::setup::{Cluster, Credentials};
use quorate::tls::{
    Authority, CertificateInfo, ClusterSecret, Identity, Issued, Secret, Subject, Validity,
};

use super::{RETIRED_FILE, SHARED_DIRECTORY, has_bundles, revoked};
use crate::exit::Failure;
use crate::program;
use crate::setup::card::{Bundle, Card};
use crate::setup::files::{read_if_present, replace, replace_secret};
use crate::setup::founding;
use crate::terminal::output_file::{self, Access, OutputDirectory, OutputFile};
use crate::terminal::stderr::eprint_line;

/// The number of TLS certificates that a PEM file may have.
const RETIRED_MAX: usize = 8;

/// Issues TLS certificates, and creates the directories of nodes and clients.
#[derive(Debug)]
pub(crate) struct Issuer<'a> {
    authority: Authority,
    /// The authority that was replaced, until it is revoked.
    previous: Option<Authority>,
    cluster: &'a Cluster,
    /// When the authority expires.
    until: Option<SystemTime>,
    revocations: BTreeSet<String>,
    /// Whether validators have their own keys.
    is_consortium: bool,
}

impl<'a> Issuer<'a> {
    /// Loads the certificate authority from the cluster directory.
    ///
    /// # Errors
    ///
    /// The authority's files are missing or invalid.
    pub(crate) fn load(cluster: &'a Cluster, directory: &Path) -> Result<Self, Failure> {
        let [certificate, key] = authority_files(directory);
        let authority = Authority::load(&certificate, &key).map_err(Failure::usage)?;
        let info = CertificateInfo::read(&certificate).map_err(Failure::usage)?;
        let until = info.iter().map(|info| info.not_after).max();
        let [certificate, key] = previous_files(directory);
        let previous = key.exists().then(|| Authority::load(&certificate, &key));
        Ok(Self {
            authority,
            previous: previous.transpose().map_err(Failure::usage)?,
            cluster,
            until,
            revocations: revoked::read(directory)?.revocations().map(String::from).collect(),
            is_consortium: has_bundles(cluster, directory),
        })
    }

    /// Replaces the authority in the cluster directory. The old one stays, as the previous one.
    ///
    /// # Errors
    ///
    /// The last rotation is unfinished, or a file cannot be written.
    pub(crate) fn rotate(self, directory: &Path) -> Result<Self, Failure> {
        if self.previous.is_some() {
            return Err(Failure::usage(format!(
                "the last rotation is unfinished; end it with `quorate certs revoke --retired \
                 --authority {}`",
                directory.display()
            )));
        }
        let next = self
            .authority
            .successor(Validity::days(Cluster::AUTHORITY_DAYS))
            .map_err(Failure::service)?;
        retire(directory, self.authority.certificate_pem())?;
        let ([certificate, key], [old_certificate, old_key]) =
            (authority_files(directory), previous_files(directory));
        replace(&old_certificate, self.authority.certificate_pem())?;
        replace_secret(&old_key, self.authority.key_pem().expose())?;
        replace_secret(&key, next.key_pem().expose())?;
        replace(&certificate, next.certificate_pem())?;
        Self::load(self.cluster, directory)
    }

    /// Removes the previous authority and the list of what was retired, once that is revoked.
    pub(crate) fn forget_retired(directory: &Path) -> Result<(), Failure> {
        let [certificate, key] = previous_files(directory);
        let files = [key, certificate, directory.join(RETIRED_FILE)];
        let mut present = files.iter().filter(|file| file.exists());
        present.try_for_each(|file| fs::remove_file(file).map_err(|it| Failure::file(file, &it)))
    }

    /// Writes a new secret into the cluster directory, and retires the old one. The new secret
    /// names the same administrators.
    pub(crate) fn new_secret(
        &self,
        directory: &Path,
        found_until: Option<SystemTime>,
    ) -> Result<(), Failure> {
        let (file, mut secret) = (directory.join(SECRET_FILE), self.generate_secret()?);
        let (shared, mut admin) = (directory.join(SHARED_DIRECTORY), self.cluster.admin.clone());
        if !shared.exists() {
            create_atomically(&shared, |it| {
                replace(&it.join(NODE_FILE), self.cluster.shared_toml(program::name()))
            })?;
        } else if file.exists() {
            let old = ClusterSecret::read(&file).map_err(Failure::usage)?;
            admin = ClusterSecret::admin_in(&old);
            if ClusterSecret::parse(&old).is_ok_and(|it| it.found_until() > Some(SystemTime::now()))
            {
                eprint_line(
                    "the new secret permits no founding; if the founders have not started yet, \
                     run `quorate init-cluster` again\n",
                );
            }
            // The certificate of the node issuer comes first. It may have expired.
            certificates(old.expose()).take(1).try_for_each(|issuer| retire(directory, issuer))?;
        }
        if let Some(until) = found_until {
            secret = secret.permit_founding(until);
        }
        replace_secret(&file, secret.with_admin(&admin).text().expose())
    }

    fn generate_secret(&self) -> Result<ClusterSecret, Failure> {
        let authorities: Vec<_> = [&self.authority].into_iter().chain(&self.previous).collect();
        let secret =
            ClusterSecret::generate(self.cluster.id, &authorities, &self.cluster.addresses());
        secret.map_err(Failure::usage)
    }

    /// Returns the authorities that a holder should trust. Nodes also serve the clients of the
    /// previous one, and the nodes of a consortium change over one by one.
    pub(crate) fn trusted_by(&self, kind: &str) -> String {
        let previous = self.previous.iter().filter(|_| kind == "node" || self.is_consortium);
        [&self.authority].into_iter().chain(previous).map(Authority::certificate_pem).collect()
    }

    /// Renews the node or client in `directory`, and replaces the authorities that it trusts.
    /// Returns `false` if the directory has neither, or its certificate is revoked.
    pub(crate) fn take_over(&self, directory: &Path, days: u32) -> Result<bool, Failure> {
        let has = |kind: &&str| directory.join(format!("{kind}.pem")).exists();
        let Some(kind) = ["node", "client"].into_iter().find(has) else { return Ok(false) };
        let old = CertificateInfo::read(&directory.join(format!("{kind}.pem")));
        let old = old.map_err(Failure::usage)?.swap_remove(0);
        if old.is_revoked(&self.revocations) {
            eprint_line(&format!(
                "{} is revoked, and gets no new certificate\n",
                directory.display()
            ));
            return Ok(false);
        }
        let Some(subject) = old.subject.filter(|it| it.cluster() == self.cluster.id) else {
            return Ok(false);
        };
        replace(&directory.join(AUTHORITY_FILE), self.trusted_by(kind))?;
        self.renew(directory, &subject, days).map(|()| true)
    }

    /// Returns whether the previous authority has certified the client in `directory`.
    pub(crate) fn has_previous_client(&self, directory: &Path) -> bool {
        self.previous.as_ref().is_some_and(|it| has_client_of(it, directory))
    }

    /// Replaces the authorities that the client in `directory` trusts, if it is of this cluster.
    pub(crate) fn update_trust(&self, directory: &Path) -> Result<(), Failure> {
        match self.has_previous_client(directory) || has_client_of(&self.authority, directory) {
            true => replace(&directory.join(AUTHORITY_FILE), self.trusted_by("client")),
            false => Ok(()),
        }
    }

    /// Makes the directory of a node.
    pub(crate) fn node(&self, directory: &Path, node: NodeId, days: u32) -> Result<(), Failure> {
        let issued = self.issue(&Subject::node(self.cluster.id, node), days)?;
        let credentials = Credentials { issued, trusted: self.trusted_by("node") };
        create_atomically(directory, |directory| {
            self.cluster.write_node(directory, node, &credentials, program::name())?;
            founding::write_join(self.cluster, node, directory)
        })
    }

    /// Certifies the TLS keys on a card.
    pub(crate) fn bundle(
        &self,
        card: &Card,
        genesis: &Genesis,
        days: u32,
    ) -> Result<Bundle, Failure> {
        let wrong = |error: &dyn Display| {
            Failure::usage(format!("the card of {}: {error}", card.node.node))
        };
        let certify = |subject, request| {
            let (hosts, validity) =
                (self.cluster.hosts_of(&subject), self.validity(&subject, days));
            self.authority
                .certify(request, &subject, &hosts, validity)
                .map_err(|error| wrong(&error))
        };
        let mut client_certificates = BTreeMap::new();
        for (name, request) in &card.client_requests {
            let subject = Subject::client(self.cluster.id, &card.principal(name));
            client_certificates
                .insert(name.clone(), certify(subject.map_err(|error| wrong(&error))?, request)?);
        }
        Ok(Bundle {
            node: card.node.clone(),
            cluster: self.cluster.to_toml(),
            genesis: genesis.to_toml(),
            authority: self.trusted_by("node"),
            node_certificate: certify(
                Subject::node(self.cluster.id, card.node.node),
                &card.node_request,
            )?,
            client_certificates,
        })
    }

    /// Makes the directory of a client.
    pub(crate) fn client(&self, directory: &Path, name: &str, days: u32) -> Result<(), Failure> {
        let subject = Subject::client(self.cluster.id, name).map_err(Failure::usage)?;
        let credentials =
            Credentials { issued: self.issue(&subject, days)?, trusted: self.trusted_by("client") };
        create_atomically(directory, |directory| {
            Ok(self.cluster.write_client(directory, name, &credentials)?)
        })
    }

    /// Replaces the TLS certificate and key in a directory. The old files get the suffix `.old`.
    pub(crate) fn renew(
        &self,
        directory: &Path,
        subject: &Subject,
        days: u32,
    ) -> Result<(), Failure> {
        let issued = self.issue(subject, days)?;
        let kind = match subject {
            Subject::Node { .. } => "node",
            Subject::Client { .. } => "client",
        };
        let at = |ending: &str| directory.join(format!("{kind}.{ending}"));
        let stage = |ending: &str, text: &str, access| {
            let path = at(ending);
            output_file::back_up(&path, &at(&format!("{ending}.old")), access)
                .and_then(|()| OutputFile::create(&path, access))
                .and_then(|output| output.file().write_all(text.as_bytes()).map(|()| output))
                .map_err(|error| Failure::file(&path, &error))
        };
        hide_keys_from_git(directory)?;
        // Both are written before either is replaced, so that a full disk leaves a matching pair.
        let key = stage("key", issued.key_pem().expose(), Access::Secret)?;
        let certificate = stage("pem", issued.certificate_pem(), Access::Public)?;
        self.add_trust(&directory.join(AUTHORITY_FILE))?;
        key.commit().map_err(|error| Failure::file(&at("key"), &error))?;
        certificate.commit().map_err(|error| Failure::file(&at("pem"), &error))
    }

    /// Adds the authority to those that `file` trusts. The others stay: while an authority is being
    /// replaced, peers still have TLS certificates of the old one.
    fn add_trust(&self, file: &Path) -> Result<(), Failure> {
        let trusted = read_if_present(file)?;
        let own = self.authority.certificate_pem();
        if certificates(&trusted).next().is_none() {
            return replace(file, own);
        }
        let is_missing = |own: &&str| {
            let base64 = |pem: &str| pem.split_whitespace().collect::<String>();
            certificates(&trusted).all(|pem| base64(pem) != base64(own))
        };
        let missing: Vec<_> = certificates(own).filter(is_missing).collect();
        if missing.is_empty() {
            return Ok(());
        }
        replace(file, format!("{}\n{}\n", trusted.trim_end(), missing.join("\n")))?;
        eprint_line(&format!(
            "{} now trusts the new authority, too; remove the old one from it once all nodes and \
             clients are renewed\n",
            file.display()
        ));
        Ok(())
    }

    fn validity(&self, subject: &Subject, days: u32) -> Validity {
        let mut validity = Validity::days(days);
        // Peers refuse a TLS certificate once its authority has expired.
        validity.not_after = self.until.map_or(validity.not_after, |at| validity.not_after.min(at));
        if let Some(until) = subject.revoked_until(&self.revocations) {
            validity.not_before =
                validity.not_before.max(until + Duration::from_secs(1)).min(validity.not_after);
        }
        validity
    }

    fn issue(&self, subject: &Subject, days: u32) -> Result<Issued, Failure> {
        let (hosts, validity) = (self.cluster.hosts_of(subject), self.validity(subject, days));
        let issued = match (subject, &self.previous) {
            // Through a node issuer that both authorities sign, the holders of either accept it.
            (Subject::Node { node, .. }, Some(_)) => {
                self.generate_secret()?.issue(*node, &hosts, validity)
            }
            _ => self.authority.issue_for_hosts(subject, &hosts, validity),
        };
        issued.map_err(Failure::service)
    }
}

/// Returns whether `directory` has a usable client that `authority` has certified.
fn has_client_of(authority: &Authority, directory: &Path) -> bool {
    let read = |file| fs::read_to_string(directory.join(file)).ok();
    read("client.pem").zip(read("client.key")).is_some_and(|(certificate, key)| {
        Identity::from_pem(authority.certificate_pem(), &certificate, &Secret::new(key)).is_ok()
    })
}

/// Returns the TLS certificates of a PEM text, each with its first and last line.
fn certificates(pem: &str) -> impl Iterator<Item = &str> {
    let blocks = pem.split_inclusive("-----END CERTIFICATE-----");
    blocks.filter_map(|block| Some(&block[block.find("-----BEGIN CERTIFICATE-----")?..]))
}

/// Returns the paths of the authority's TLS certificate and key.
fn authority_files(directory: &Path) -> [PathBuf; 2] {
    [AUTHORITY_FILE, AUTHORITY_KEY_FILE].map(|file| directory.join(file))
}

/// Like [`authority_files`], for the previous authority.
fn previous_files(directory: &Path) -> [PathBuf; 2] {
    authority_files(directory).map(|file| file.with_added_extension("retired"))
}

/// Adds a TLS certificate to those that `certs revoke --retired` revokes.
fn retire(directory: &Path, certificate: &str) -> Result<(), Failure> {
    let file = directory.join(RETIRED_FILE);
    let retired = read_if_present(&file)?;
    if certificates(&retired).count() >= RETIRED_MAX {
        return Err(Failure::usage(format!(
            "{} is full; run `quorate certs revoke --retired` first",
            file.display()
        )));
    }
    replace(&file, format!("{retired}{}\n", certificate.trim_end()))
}

/// Creates a directory that gets its final name once `fill` succeeds. An existing directory that is
/// not empty stays unchanged.
pub(crate) fn create_atomically(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error| Failure::usage(format!("cannot create {}: {error}", directory.display()));
    let output = OutputDirectory::create(directory).map_err(failed)?;
    hide_keys_from_git(output.path())?;
    fill(output.path())?;
    output.commit().map_err(failed)
}
