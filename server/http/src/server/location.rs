//! Where an application's server has mounted the routes, as a request shows it.

use axum::extract::{OriginalUri, Request};
use axum::http::uri::Authority;

use crate::server::origin;

/// The original path and port of a request to a [`Mount`](crate::server::Mount).
///
/// It is stored as a request extension, because the URI that the routes see lacks the mount's
/// prefix.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    /// The path that the client has asked for, with the prefix.
    pub(crate) path: String,
    /// The port that the client has named, if any.
    pub(crate) port: Option<u16>,
}

impl Location {
    pub(crate) fn of(request: &Request) -> Self {
        let original = request.extensions().get::<OriginalUri>();
        let path = original.map_or_else(|| request.uri(), |original| &original.0).path().into();
        let host = origin::host(request).and_then(|host| host.parse::<Authority>().ok());
        Self { path, port: host.and_then(|host| host.port_u16()) }
    }

    /// Returns the start of a relative link from the status page to another route.
    ///
    /// A browser drops the last segment of `/quorate` when it resolves a link.
    pub(crate) fn link_base(&self) -> String {
        match self.path.rsplit('/').next() {
            None | Some("") => String::new(),
            Some(last) => format!("./{last}/"),
        }
    }
}
