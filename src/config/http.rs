//! The settings of the HTTP server, which the crate `quorate-http` runs.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum of `http.connections_max`, which is Linux's default ceiling for open files.
const CONNECTIONS_MAX: u32 = 1 << 20;

/// Maximum of `http.threads`.
const THREADS_MAX: u16 = 256;

/// Maximum of `http.client_timeout`, so that deadlines cannot overflow.
const CLIENT_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The range of `http.idempotency_key_ttl`. A frame has 32 bits for its milliseconds.
const KEY_TTLS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 60 * 60);

/// `[http]`: the HTTP server of `quorate serve`. An embedded [`Node`](crate::Node) starts none.
///
/// Relative paths in a configuration file are resolved against the file's directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpConfig {
    /// The TCP address to listen on, such as `0.0.0.0:7480`. Empty disables the server, and port 0
    /// selects a free port.
    pub listen: String,
    /// Whether the server uses TLS.
    pub tls: HttpTls,
    /// The PEM certificate chain that the server presents. Empty means the node's certificate.
    pub certificate_file: PathBuf,
    /// The private key of `certificate_file`. Refused if other users can read the file.
    pub key_file: PathBuf,
    /// A file with one `NAME TOKEN` per line. Refused if other users can read it. If empty, only
    /// client certificates authenticate.
    pub tokens_file: PathBuf,
    /// Host names that requests may use, in addition to IP addresses, `localhost`, and the node's
    /// own name in `[transport.quic.peers]`.
    pub allowed_hosts: Vec<String>,
    /// Maximum number of authenticated connections, which the principals share evenly once all are
    /// in use. As many others may be open.
    pub connections_max: u32,
    /// How long the server waits for a client: for its handshake, for the head or the body of its
    /// next request, or for it to read more of a response.
    #[serde(with = "humantime_serde")]
    pub client_timeout: Duration,
    /// How long a namespace keeps the `Idempotency-Key` of a write that this node has received.
    #[serde(with = "humantime_serde")]
    pub idempotency_key_ttl: Duration,
    /// The number of threads for HTTP. They are separate from those that serve the node's peers.
    pub threads: u16,
}

/// Whether the HTTP server uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum HttpTls {
    /// The server speaks TLS 1.3, and accepts client certificates.
    On,
    /// The server speaks plain HTTP. It may have tokens only on a loopback address.
    Off,
    /// The server speaks plain HTTP to a proxy that terminates TLS. It may have tokens on any
    /// address.
    Proxy,
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            listen: String::new(),
            tls: HttpTls::On,
            certificate_file: PathBuf::new(),
            key_file: PathBuf::new(),
            tokens_file: PathBuf::new(),
            allowed_hosts: Vec::new(),
            connections_max: 2048,
            // Proxies keep idle connections for 60 s. If the server closed one first, a write that
            // the proxy has just sent on it would have an unknown outcome.
            client_timeout: Duration::from_secs(75),
            idempotency_key_ttl: Duration::from_secs(60 * 60),
            threads: 1,
        }
    }
}

impl HttpConfig {
    /// Returns the address to listen on, if it is set and well-formed.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen.parse().ok()
    }

    /// Resolves relative paths against the directory of the configuration file.
    pub(super) fn resolve(&mut self, directory: &Path) {
        for file in [&mut self.certificate_file, &mut self.key_file, &mut self.tokens_file] {
            if is_set(file) {
                *file = directory.join(&*file);
            }
        }
    }

    pub(super) fn has_tokens(&self) -> bool {
        is_set(&self.tokens_file)
    }

    /// Returns the problem of `tls`, if the tokens would reach a port at `address` unprotected.
    pub(super) fn exposes_tokens(
        &self,
        tls: HttpTls,
        address: Option<SocketAddr>,
    ) -> Option<String> {
        let is_exposed = address.is_some_and(|at| !at.ip().to_canonical().is_loopback());
        let problem = "would let tokens cross the network in clear text; use \"on\", listen on \
                       127.0.0.1, or use \"proxy\" if a proxy terminates TLS";
        (tls == HttpTls::Off && is_exposed && self.has_tokens()).then(|| problem.into())
    }

    /// Returns the first invalid key and its problem.
    pub(super) fn problem(&self) -> Option<(&'static str, String)> {
        let is_name = |name: &String| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            !name.is_empty() && name.bytes().all(is_plain)
        };
        Some(if !self.listen.is_empty() && self.address().is_none() {
            ("http.listen", "must be an IP address and a port, as in \"0.0.0.0:7480\"".into())
        } else if let Some(problem) = self.exposes_tokens(self.tls, self.address()) {
            ("http.tls", problem)
        } else if is_set(&self.certificate_file) && !is_set(&self.key_file) {
            ("http.certificate_file", "needs http.key_file".into())
        } else if is_set(&self.key_file) && !is_set(&self.certificate_file) {
            ("http.key_file", "needs http.certificate_file".into())
        } else if is_set(&self.certificate_file) && self.tls != HttpTls::On {
            ("http.certificate_file", "needs http.tls = \"on\"".into())
        } else if !self.allowed_hosts.iter().all(is_name) {
            ("http.allowed_hosts", "must be host names without scheme, port or wildcard".into())
        } else if !(1..=CONNECTIONS_MAX).contains(&self.connections_max) {
            ("http.connections_max", format!("must be from 1 to {CONNECTIONS_MAX}"))
        } else if self.client_timeout.is_zero() || self.client_timeout > CLIENT_TIMEOUT_MAX {
            ("http.client_timeout", "must be greater than zero, and at most a day".into())
        } else if !KEY_TTLS.contains(&self.idempotency_key_ttl) {
            ("http.idempotency_key_ttl", "must be from a second to 30 days".into())
        } else if !(1..=THREADS_MAX).contains(&self.threads) {
            ("http.threads", format!("must be from 1 to {THREADS_MAX}"))
        } else {
            return None;
        })
    }
}

pub(super) fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}
