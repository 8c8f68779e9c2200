//! Keeps web pages from using a node through the browser of its operator.
//!
//! A page can send requests to any address, and the browser adds its client certificate or stored
//! password. Such a request names the page in `Origin` or `Sec-Fetch-Site`. A page can also make
//! its own host name resolve to the node (DNS rebinding); the request then has that name in `Host`.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;
use quorate::{Config, NodeError, builtin};

/// Why a request is refused as possibly sent by another site's web page.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OriginError {
    /// The request names a host under which the server does not answer.
    #[error("unknown host {name:?}; add it to http.allowed_hosts")]
    UnknownHost {
        /// The host, without its port.
        name: String,
    },
    /// The browser reports that another page has sent the request.
    #[error("requests of other web pages are refused")]
    ForeignPage,
}

/// The host names under which the server answers, in addition to all IP addresses.
#[derive(Debug)]
pub(crate) struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    /// Returns `localhost`, the name at which peers reach the node, and `http.allowed_hosts`.
    pub(crate) fn of(config: &Config) -> Result<Self, NodeError> {
        let own = builtin::own_addresses(config)?;
        let own = own.iter().map(|address| without_port(address));
        let listed = config.http.allowed_hosts.iter().map(String::as_str);
        let names = listed.chain(own).chain(["localhost"]);
        Ok(Self(names.map(|name| name.trim_end_matches('.').into()).collect()))
    }

    /// Refuses a request that a foreign web page may have caused.
    pub(crate) fn check(&self, request: &Request) -> Result<(), OriginError> {
        let (method, text) = (request.method(), |name| header(request, name));
        // Browsers always name the host. Some health checkers do not.
        let host = host(request);
        if let Some(name) = host.map(without_port).filter(|name| !self.allows(name)) {
            return Err(OriginError::UnknownHost { name: name.into() });
        }
        let is_foreign_origin = text(ORIGIN.as_str()).is_some_and(|origin| {
            let pair = origin.split_once("://").zip(host);
            !pair.is_some_and(|((_, origin), host)| origin.eq_ignore_ascii_case(host))
        });
        // A link to the status page is harmless: the page that has the link cannot read the answer.
        let follows_link = method == Method::GET && text("sec-fetch-dest") == Some("document");
        let is_foreign_site = matches!(text("sec-fetch-site"), Some("cross-site" | "same-site"));
        if is_foreign_origin || (is_foreign_site && !follows_link) {
            return Err(OriginError::ForeignPage);
        }
        Ok(())
    }

    fn allows(&self, name: &str) -> bool {
        // An address cannot be rebound.
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.0.iter().any(|known| known.eq_ignore_ascii_case(name.trim_end_matches('.')))
    }
}

/// Returns the host and port that a request names. HTTP/2 has them in the URI.
pub(crate) fn host(request: &Request) -> Option<&str> {
    header(request, HOST.as_str()).or_else(|| request.uri().authority().map(Authority::as_str))
}

fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or("?"))
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}
