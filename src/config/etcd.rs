//! The settings of the etcd API, which the crate `quorate-etcd-gateway` serves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_replicator::{NameError, NodeId, ShardKey};
use serde::{Deserialize, Serialize};

use super::http::{HttpConfig, HttpTls};

/// Stands for the caller's name in `etcd.namespace`.
const PRINCIPAL: &str = "{principal}";

/// `[etcd]`: the etcd API of `quorate serve`. An embedded [`Node`](crate::Node) starts none.
///
/// The port takes its certificate, tokens, host names and limits from [`HttpConfig`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// The TCP address to listen on, such as `0.0.0.0:2379`. Empty disables the API, and port 0
    /// selects a free port.
    pub listen: String,
    /// Whether the port uses TLS.
    pub tls: HttpTls,
    /// The namespace that holds the keys. With `{principal}` in it, each caller has its own.
    pub namespace: String,
    /// The principal of requests that have neither a certificate nor a token. If empty, such
    /// requests are refused.
    pub anonymous_principal: String,
    /// The URLs that the list of members reports, each as `n1=https://HOST:PORT`.
    pub client_urls: Vec<String>,
    /// How often a watch that has asked for it learns the revision while it gets no events.
    #[serde(with = "crate::duration")]
    pub progress_interval: Duration,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            listen: String::new(),
            tls: HttpTls::On,
            namespace: "etcd/default".into(),
            anonymous_principal: String::new(),
            client_urls: Vec::new(),
            progress_interval: Duration::from_secs(5),
        }
    }
}

impl EtcdConfig {
    /// Returns the namespace that holds the keys of `principal`.
    ///
    /// # Errors
    ///
    /// The setting does not yield a valid name.
    pub fn namespace_of(&self, principal: &str) -> Result<ShardKey, NameError> {
        ShardKey::parse(&self.namespace.replace(PRINCIPAL, principal))
    }

    /// Returns the URL of each node in [`client_urls`](Self::client_urls). Returns `None` if an
    /// entry is malformed, or a node has two.
    pub fn urls(&self) -> Option<BTreeMap<NodeId, String>> {
        let parse = |entry: &String| {
            let (node, url) = entry.split_once('=')?;
            let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
            let is_plain = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic());
            Some((node.parse().ok()?, url.to_owned())).filter(|_| is_plain)
        };
        let urls: BTreeMap<_, _> = self.client_urls.iter().map(parse).collect::<Option<_>>()?;
        (urls.len() == self.client_urls.len()).then_some(urls)
    }

    /// Returns the first invalid key and its problem.
    pub(super) fn problem(&self, http: &HttpConfig) -> Option<(&'static str, String)> {
        let address = self.listen.parse::<SocketAddr>().ok();
        let has_no_callers = self.anonymous_principal.is_empty() && !http.has_tokens();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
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
        } else if self.anonymous_principal.len() > 64
            || !self.anonymous_principal.bytes().all(is_plain)
        {
            ("etcd.anonymous_principal", "must have at most 64 letters, digits and . _ - @".into())
        } else if self.urls().is_none() {
            let problem =
                "must have at most one URL for each node, as in [\"n1=https://db1:2379\"]";
            ("etcd.client_urls", problem.into())
        } else if !intervals.contains(&self.progress_interval) {
            ("etcd.progress_interval", "must be from 100ms to an hour".into())
        } else {
            return None;
        })
    }
}
