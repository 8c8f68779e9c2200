//! The secret of a cluster, with which each node issues its own TLS certificate.
//!
//! The secret is a text with PEM blocks and labelled lines. The lines list the *founders*, which
//! are the nodes that create the cluster, and the clients that are its first administrators.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use humantime_serde::re::humantime;
use quorate_replicator::support::host_port;
use quorate_replicator::{ClusterId, NodeId};

use crate::authority::{Authority, Issued, Validity};
use crate::{CredentialError, Identity, Secret, Subject, certificate, files, pem};

// The text of a secret is stored, so these labels must not change.
const FOUNDERS: &str = "founders:";
const FOUND_UNTIL: &str = "found-until:";
/// The label of the line that names the administrators.
const ADMIN: &str = "admin:";
/// A suffix for the list of founders in a secret that names an administrator. It makes release
/// 0.1.5 refuse the secret. That release would otherwise ignore the administrator, and give all
/// rights to every client.
const NEEDS_RELEASE: &str = " (needs quorate 0.2)";
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The secret that all nodes of a cluster share. Anyone who has it can run a node, and see all
/// data.
///
/// It holds the key of the *node issuer*, an intermediate authority that can certify nodes but no
/// clients, and the certificates of the trusted authorities. It also lists the addresses of the
/// founders, until when they may found the cluster, and its first administrators.
///
/// ```
/// # use std::time::{Duration, SystemTime};
/// # use quorate_replicator::ClusterId;
/// # use quorate_transport_quic::{Authority, ClusterSecret, Validity};
/// let authority = Authority::create("example", Validity::days(3650))?;
/// let founders = ["a:7410", "b:7410", "c:7410"].map(String::from);
/// let secret = ClusterSecret::generate(ClusterId::new([7; 16]), &[&authority], &founders)?
///     .permit_founding(SystemTime::now() + Duration::from_secs(3600));
/// assert_eq!(ClusterSecret::parse(&secret.text())?.founders(), founders);
/// # Ok::<(), quorate_transport_quic::CredentialError>(())
/// ```
pub struct ClusterSecret {
    cluster: ClusterId,
    issuer: Authority,
    /// The certificates of the issuer in PEM, one from each authority.
    chain_pem: String,
    authority_pem: String,
    /// Additional certificates for the key of an authority that is already listed, such as
    /// cross-signed ones. Nodes present them after their chain.
    link_pem: String,
    founders: Vec<String>,
    found_until: Option<SystemTime>,
    admin: String,
}

impl ClusterSecret {
    /// Generates a secret that lets nodes join `cluster`, which they look for at `founders`.
    ///
    /// The nodes trust each of `authorities`, and a holder that trusts one of these accepts the
    /// nodes. There are two while one replaces the other.
    ///
    /// # Errors
    ///
    /// There is no authority, or an address is not `host:port` or is listed twice.
    pub fn generate(
        cluster: ClusterId,
        authorities: &[&Authority],
        founders: &[String],
    ) -> Result<Self, CredentialError> {
        let (key, chain_pem) = Authority::create_node_issuer(cluster, authorities)?;
        let trusted: String = authorities.iter().map(|it| it.certificate_pem()).collect();
        check_founders(founders)?;
        let link = match authorities {
            [new, old] => old.certify_successor(new)?,
            _ => String::new(),
        };
        let secret = Self::parse_keys(&format!("{}{chain_pem}{trusted}{link}", key.expose()))?;
        Ok(Self { founders: founders.to_vec(), ..secret })
    }

    /// Lets the founders found the cluster until this time.
    ///
    /// If all of them lose their data before it, they found the cluster a second time.
    #[must_use]
    pub fn permit_founding(self, until: SystemTime) -> Self {
        Self { found_until: Some(until), ..self }
    }

    /// Sets the default of `cluster.admin` for the nodes that have this secret.
    #[must_use]
    pub fn with_admin(self, admin: &str) -> Self {
        Self { admin: admin.into(), ..self }
    }

    /// Returns the default of `cluster.admin`, which is empty if the secret has none.
    pub fn admin(&self) -> &str {
        &self.admin
    }

    /// Reads only the [`admin`](Self::admin) from the text of a secret. Unlike `parse`, this also
    /// works if the secret has expired.
    pub fn admin_in(text: &Secret) -> String {
        value(&tidy(text), ADMIN).unwrap_or_default().into()
    }

    /// Reads the [text](Self::text) of a secret.
    ///
    /// # Errors
    ///
    /// The text is malformed, or its key and certificates do not match or have expired.
    pub fn parse(text: &Secret) -> Result<Self, CredentialError> {
        let (admin, text) = (Self::admin_in(text), &tidy(text));
        let mut secret = Self { admin, ..Self::parse_keys(text)? };
        let founders = value(text, FOUNDERS).unwrap_or_default();
        // Strip the suffix that exists only to make older releases refuse this secret.
        let founders = founders.trim_end_matches(NEEDS_RELEASE.trim()).split(',').map(str::trim);
        secret.founders = founders.filter(|it| !it.is_empty()).map(Into::into).collect();
        check_founders(&secret.founders)?;
        let until = value(text, FOUND_UNTIL).map(humantime::parse_rfc3339);
        secret.found_until =
            until.transpose().map_err(|error| invalid(format!("{FOUND_UNTIL} {error}")))?;
        Ok(secret)
    }

    /// Reads the PEM blocks of a secret: the trusted authorities, and the key and certificates of
    /// the issuer that signs node certificates. Leaves the founders and administrators empty.
    fn parse_keys(text: &str) -> Result<Self, CredentialError> {
        let (mut chain_pem, mut authority_pem, mut cluster) = (String::new(), String::new(), None);
        let blocks = text.split_inclusive(END).filter_map(|it| Some(&it[it.find(BEGIN)?..]));
        let (mut keys, mut link_pem) = (BTreeSet::new(), String::new());
        for block in blocks {
            let der = pem::certificates(block).map_err(invalid)?.swap_remove(0);
            // The id of the cluster if this is an issuer's certificate, and `None` for an
            // authority.
            let issues_for = certificate::issues_nodes_of(&der);
            cluster = cluster.or(issues_for);
            // A further certificate for a known authority key, such as a cross-signed one, is a
            // link that nodes present after their chain.
            if issues_for.is_none() && !keys.insert(certificate::key_id(&der).map_err(invalid)?) {
                link_pem += &format!("{block}\n");
            }
            let list = if issues_for.is_some() { &mut chain_pem } else { &mut authority_pem };
            *list += &format!("{block}\n");
        }
        let cluster = cluster.ok_or_else(|| invalid("it has no certificate of a node issuer"))?;
        let key =
            pem::key(text).map_err(|error| invalid(format!("its key cannot be read: {error}")))?;
        let issuer = Authority::from_parts(chain_pem.clone(), &key).map_err(invalid)?;
        let (founders, found_until, admin) = (Vec::new(), None, String::new());
        let secret = Self {
            cluster,
            issuer,
            chain_pem,
            authority_pem,
            link_pem,
            founders,
            found_until,
            admin,
        };
        // Issue a throwaway certificate, to check that the parts match and have not expired.
        secret.identity(NodeId::new(1), &[], Validity::days(1)).map_err(invalid)?;
        Ok(secret)
    }

    /// Reads the text of a secret from a file, which only its owner may be able to read.
    ///
    /// # Errors
    ///
    /// The file is unreadable or exposed.
    pub fn read(file: &Path) -> Result<Secret, CredentialError> {
        files::read_secret(file)
    }

    /// Returns the secret as the text for a file or an environment variable.
    pub fn text(&self) -> Secret {
        let mut text = format!(
            "The secret of the quorate cluster {}.\n\
             Anyone who has it can run a node, and a node sees all data.\n\n{FOUNDERS} {}{}\n",
            self.cluster,
            self.founders.join(","),
            if matches!(&*self.admin, "" | "*") { "" } else { NEEDS_RELEASE }
        );
        if let Some(until) = self.found_until {
            writeln!(text, "{FOUND_UNTIL} {}", humantime::format_rfc3339_seconds(until))
                .expect("the time is between 1970 and 9999");
        }
        if !self.admin.is_empty() {
            text += &format!("{ADMIN} {}\n", self.admin);
        }
        let key = self.issuer.key_pem();
        Secret(format!("{text}\n{}{}{}", key.expose(), self.chain_pem, self.authority_pem))
    }

    /// Returns the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the `host:port` of the founders. The first founds the cluster as `n1`.
    pub fn founders(&self) -> &[String] {
        &self.founders
    }

    /// Returns until when the founders may found the cluster, or `None` if they never may.
    pub fn found_until(&self) -> Option<SystemTime> {
        self.found_until
    }

    /// Generates a key for `node`, and certifies it. See [`Authority::issue_for_hosts`].
    ///
    /// # Errors
    ///
    /// A host name is not ASCII.
    pub fn issue(
        &self,
        node: NodeId,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<Issued, CredentialError> {
        let subject = Subject::node(self.cluster, node);
        let mut issued = self.issuer.issue_for_hosts(&subject, hosts, validity)?;
        issued.certificate_pem += &self.chain_pem;
        issued.certificate_pem += &self.link_pem;
        issued.authority_pem.clone_from(&self.authority_pem);
        Ok(issued)
    }

    /// Like [`issue`](Self::issue), for a node of this process.
    pub fn identity(
        &self,
        node: NodeId,
        hosts: &[&str],
        validity: Validity,
    ) -> Result<Identity, CredentialError> {
        let mut identity = self.issue(node, hosts, validity)?.identity()?;
        // The node's key is new at each start, but QUIC's resets need secrets that outlast it.
        let source = format!("{node} {}", self.issuer.key_pem().expose());
        identity.source = hmac::Key::new(hmac::HMAC_SHA256, source.as_bytes());
        Ok(identity)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecret").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// Returns the text of a secret with the indentation and line breaks of a bad paste repaired.
fn tidy(text: &Secret) -> String {
    // The trailing space distinguishes the label from a founder's address such as `admin:7410`.
    pem::tidy(text.expose(), &[FOUNDERS, FOUND_UNTIL, "admin: "])
}

/// Returns the rest of the first line that starts with `label`.
fn value<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(label)).map(str::trim)
}

/// Checks that the founders are distinct `HOST:PORT` addresses that fit in a comma-separated list.
fn check_founders(founders: &[String]) -> Result<(), CredentialError> {
    let is_plain = |it: &str| it.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    for (at, founder) in founders.iter().enumerate() {
        let is_address = host_port::split(founder).is_ok() && is_plain(founder);
        if !is_address || founders[..at].contains(founder) {
            let founder = certificate::printable(founder);
            return Err(invalid(format!("founder {founder:?} needs a HOST:PORT of its own")));
        }
    }
    Ok(())
}

fn invalid(problem: impl fmt::Display) -> CredentialError {
    CredentialError::Secret { problem: problem.to_string() }
}
