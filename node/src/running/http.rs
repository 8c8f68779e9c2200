//! The HTTP server of `quorate serve`, or its absence in a build without the feature `http`.

#[cfg(not(feature = "http"))]
use absent::ServerError;
#[cfg(not(feature = "http"))]
pub(crate) use absent::{Listener, Server};
use quorate::Config;
#[cfg(feature = "http")]
use quorate_http::ServerError;
#[cfg(feature = "http")]
pub(crate) use quorate_http::{Listener, Server};

use crate::exit::Failure;

/// Binds the configured address, if any. `dev_port` replaces it for a node of `quorate dev`.
pub(crate) fn bind(config: &Config, dev_port: Option<u16>) -> Result<Option<Listener>, Failure> {
    let listener = match dev_port {
        Some(port) => Listener::bind_for_development(config, port),
        None if config.http.listen.is_empty() => return Ok(None),
        None => Listener::bind(config),
    };
    listener.map(Some).map_err(Failure::usage)
}

/// Answers the probes on the configured address, while the node looks for its cluster.
pub(crate) fn serve_probes(config: &Config) -> Result<Server, Failure> {
    #[cfg(feature = "http")]
    let served = quorate_http::Port::serve_probes(config);
    #[cfg(not(feature = "http"))]
    let served = Listener::bind(config).map(|listener| match listener {});
    served.map_err(Failure::usage)
}

/// Checks the files that a configured server needs.
pub(crate) fn check(config: &Config) -> Result<(), ServerError> {
    let has_none = config.http.listen.is_empty() && config.etcd.listen.is_empty();
    if has_none { Ok(()) } else { Listener::check(config) }
}

/// Stand-ins that cannot be created, so that `serve` needs no conditional code.
#[cfg(not(feature = "http"))]
mod absent {
    use std::sync::Arc;

    use quorate::{Config, Node};

    #[derive(Debug, thiserror::Error)]
    #[error("this program has no HTTP server; remove http.listen, or build with `--features http`")]
    pub(crate) struct ServerError;

    pub(crate) enum Listener {}

    pub(crate) enum Server {}

    impl Listener {
        pub(crate) fn bind(_: &Config) -> Result<Self, ServerError> {
            Err(ServerError)
        }

        pub(crate) fn bind_for_development(_: &Config, _: u16) -> Result<Self, ServerError> {
            Err(ServerError)
        }

        pub(crate) fn check(_: &Config) -> Result<(), ServerError> {
            Err(ServerError)
        }

        pub(crate) fn serve<S>(self, _: Arc<Node<S>>) -> Result<Server, ServerError> {
            match self {}
        }
    }

    impl Server {
        pub(crate) fn url(&self) -> &str {
            match *self {}
        }

        pub(crate) fn reload(&self) -> Result<(), ServerError> {
            match *self {}
        }

        pub(crate) async fn close(self) {
            match self {}
        }
    }
}
