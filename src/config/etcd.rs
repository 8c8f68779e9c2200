//! The settings of the etcd API, which the crate `quorate-etcd-gateway` serves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_replicator::{NameError, NodeId, ShardKey};
use quorate_services::etcd::limits::LIST_MAX;
use quorate_shard::access::ROOT;
use serde::{Deserialize, Serialize};

use super::http::{HttpConfig, HttpTls, is_set};

/// Stands for the caller's name in `etcd.namespace`.
const PRINCIPAL: &str = "{principal}";

/// `[etcd]`: the etcd API of `quorate serve`. An embedded [`Node`](crate::Node) starts none.
///
/// The port takes its tokens, host names and limits from [`HttpConfig`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// The TCP address to listen on, such as `0.0.0.0:2379`. Empty disables the API, and port 0
    /// selects a free port.
    pub listen: String,
    /// Whether the port uses TLS.
    pub tls: HttpTls,
    /// Whether the port accepts TLS 1.2, besides 1.3.
    pub tls_1_2: bool,
    /// The certificate chain that the port presents. If empty, it presents that of `[http]`.
    pub certificate_file: PathBuf,
    /// The private key for `certificate_file`.
    pub key_file: PathBuf,
    /// Additional certificate authorities for clients, which only this port trusts.
    pub client_authority_file: PathBuf,
    /// Maps certificates from `client_authority_file` to principals, each as
    /// `COMMON NAME=PRINCIPAL`. A client with an unlisted name is treated as having no certificate.
    pub client_names: Vec<String>,
    /// The namespace that holds the keys. With `{principal}` in it, each caller has its own.
    pub namespace: String,
    /// The principal of requests that have neither a certificate nor a token. If empty, such
    /// requests are refused.
    pub anonymous_principal: String,
    /// The URL that this node announces for the list of members. If empty, it follows from
    /// [`listen`](Self::listen) and the node's address.
    pub advertise_url: String,
    /// URLs that replace the announced ones, each as `n1=https://HOST:PORT`.
    pub client_urls: Vec<String>,
    /// How often a watch that has asked for it learns the revision while it gets no events.
    #[serde(with = "humantime_serde")]
    pub progress_interval: Duration,
    /// The age at which revisions are compacted. Zero leaves that to clients, and to the quota.
    #[serde(with = "humantime_serde")]
    pub compact_after: Duration,
    /// Maximum length of each list of a transaction, like etcd's `--max-txn-ops`.
    pub txn_ops_max: u32,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            listen: String::new(),
            tls: HttpTls::On,
            tls_1_2: false,
            certificate_file: PathBuf::new(),
            key_file: PathBuf::new(),
            client_authority_file: PathBuf::new(),
            client_names: Vec::new(),
            namespace: "etcd/default".into(),
            anonymous_principal: String::new(),
            advertise_url: String::new(),
            client_urls: Vec::new(),
            progress_interval: Duration::from_secs(5),
            compact_after: Duration::ZERO,
            txn_ops_max: 128,
        }
    }
}

impl EtcdConfig {
    /// Returns the namespace that holds the keys of `principal`.
    ///
    /// # Errors
    ///
    /// The setting does not produce a valid name.
    pub fn namespace_of(&self, principal: &str) -> Result<ShardKey, NameError> {
        ShardKey::parse(&self.namespace.replace(PRINCIPAL, principal))
    }

    /// Returns the URL of each node in [`client_urls`](Self::client_urls). Returns `None` if an
    /// entry is malformed, or a node has two.
    pub fn urls(&self) -> Option<BTreeMap<NodeId, String>> {
        let parse = |entry: &String| {
            let (node, url) = entry.split_once('=')?;
            is_url(url).then_some((node.parse().ok()?, url.to_owned()))
        };
        let urls: BTreeMap<_, _> = self.client_urls.iter().map(parse).collect::<Option<_>>()?;
        (urls.len() == self.client_urls.len()).then_some(urls)
    }

    /// Returns the principal of each name in [`client_names`](Self::client_names). Returns `None`
    /// if an entry is invalid, or a name occurs twice.
    pub fn principals(&self) -> Option<BTreeMap<String, String>> {
        let parse = |entry: &String| {
            let (name, principal) = entry.rsplit_once('=')?;
            // Refuse `?`, which stands for the unprintable parts of a certificate's name, and so
            // could match several names.
            let is_valid = (1..=256).contains(&name.len())
                && !name.contains('?')
                && principal != ROOT
                && !principal.is_empty()
                && is_principal(principal);
            is_valid.then(|| (name.into(), principal.into()))
        };
        let all: BTreeMap<_, _> = self.client_names.iter().map(parse).collect::<Option<_>>()?;
        (all.len() == self.client_names.len()).then_some(all)
    }

    /// Resolves relative paths against the directory of the configuration file.
    pub(super) fn resolve(&mut self, directory: &Path) {
        let files =
            [&mut self.certificate_file, &mut self.key_file, &mut self.client_authority_file];
        files.into_iter().filter(|it| is_set(it)).for_each(|it| *it = directory.join(&*it));
    }

    /// Returns the first invalid key and its problem.
    pub(super) fn problem(&self, http: &HttpConfig) -> Option<(&'static str, String)> {
        let address = self.listen.parse::<SocketAddr>().ok();
        let has_no_callers = self.anonymous_principal.is_empty() && !http.has_tokens();
        let intervals = Duration::from_millis(100)..=Duration::from_secs(60 * 60);
        Some(if !self.listen.is_empty() && address.is_none() {
            ("etcd.listen", "must be an IP address and a port, as in \"0.0.0.0:2379\"".into())
        } else if let Some(problem) = http.exposes_tokens(self.tls, address) {
            ("etcd.tls", problem)
        } else if address.is_some() && self.tls != HttpTls::On && has_no_callers {
            let problem = "leaves clients no way to authenticate; use \"on\", or set \
                           http.tokens_file or etcd.anonymous_principal";
            ("etcd.tls", problem.into())
        } else if let Err(error) = self.namespace_of("name") {
            ("etcd.namespace", format!("is no namespace: {error}"))
        } else if self.namespace.replace(PRINCIPAL, "").contains(['{', '}']) {
            ("etcd.namespace", format!("may have braces only as {PRINCIPAL}"))
        } else if !is_principal(&self.anonymous_principal) {
            ("etcd.anonymous_principal", "must have at most 64 letters, digits and . _ - @".into())
        } else if self.urls().is_none() {
            let problem =
                "must have at most one URL for each node, as in [\"n1=https://db1:2379\"]";
            ("etcd.client_urls", problem.into())
        } else if !self.advertise_url.is_empty() && !is_url(&self.advertise_url) {
            ("etcd.advertise_url", "must be a URL, as in \"https://db1:2379\"".into())
        } else if is_set(&self.certificate_file) != is_set(&self.key_file) {
            ("etcd.key_file", "must be set together with etcd.certificate_file".into())
        } else if self.tls != HttpTls::On
            && (is_set(&self.key_file) || is_set(&self.client_authority_file))
        {
            ("etcd.tls", "must be \"on\", because the section names certificates".into())
        } else if self.principals().is_none() {
            let problem = format!(
                "must map each name to one principal other than {ROOT}, as in \
                 [\"kube-apiserver-etcd-client=kube\"]"
            );
            ("etcd.client_names", problem)
        } else if !self.client_names.is_empty() && !is_set(&self.client_authority_file) {
            ("etcd.client_names", "needs etcd.client_authority_file".into())
        } else if !(1..=LIST_MAX).contains(&(self.txn_ops_max as usize)) {
            ("etcd.txn_ops_max", format!("must be from 1 to {LIST_MAX}"))
        } else if !self.compact_after.is_zero() && self.compact_after.as_secs() == 0 {
            ("etcd.compact_after", "must be 0s, or at least a second".into())
        } else if !intervals.contains(&self.progress_interval) {
            ("etcd.progress_interval", "must be from 100ms to an hour".into())
        } else {
            return None;
        })
    }
}

fn is_principal(name: &str) -> bool {
    name.len() <= 64 && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-@".contains(&it))
}

fn is_url(url: &str) -> bool {
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    host.is_some_and(|host| !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic()))
}
