//! `GET /`: the status page.
//!
//! ```text
//!   every second, and at an election:  Observation --> History (Samples, Timeline)
//!   for a request:                     Observation + History --> Page
//! ```
//!
//! The page is one document without scripts. It shows what this node knows, and asks no other, so
//! that it also works without a quorum. `maud` escapes all text.

mod attention;
mod cluster;
mod history;
mod layout;
mod links;
mod namespaces;
mod performance;
mod plot;
mod samples;
mod services;
mod text;
mod timeline;
mod types;
mod verdict;

use std::sync::Arc;
use std::time::SystemTime;

use axum::Extension;
use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::response::{Html, IntoResponse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::plugin::Authorizer;

use crate::server::error::ApiError;
use crate::server::location::Location;
use crate::server::state::{Monitor, ServerState};
pub(crate) use history::History;
use layout::{Page, STYLE};
use links::Links;

/// Starts recording the history that the page shows.
pub(crate) fn record_history(state: &ServerState) -> Arc<History> {
    let history = Arc::new(History::new());
    let (recorder, state) = (Arc::clone(&history), state.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = recorder.record(state.served()) => {}
            () = state.closing() => {}
        }
    });
    history
}

pub(crate) async fn show(
    monitor: Monitor,
    history: Arc<History>,
    query: Option<String>,
    mounted: Option<Extension<Location>>,
) -> Result<impl IntoResponse, ApiError> {
    let server = monitor.permitted()?.clone();
    let is_paused = query.as_deref() == Some("paused");
    // Reading a namespace waits for the batch that is being applied to it.
    let html = tokio::task::spawn_blocking(move || {
        render(&server, monitor.authorizer(), &history, mounted.as_deref(), is_paused)
    });
    let html = html.await.expect("rendering does not panic");
    Ok(([(CONTENT_SECURITY_POLICY, policy())], Html(html)))
}

fn render(
    server: &ServerState,
    reader: Option<&Authorizer>,
    history: &History,
    mounted: Option<&Location>,
    is_paused: bool,
) -> String {
    let readable = server.served().shards().zip(reader);
    let largest =
        &readable.map_or_else(Vec::new, |(shards, reader)| namespaces::largest(shards, reader));
    let (types, base) =
        (&server.served().types(), &mounted.map(Location::link_base).unwrap_or_default());
    let (recorded, uptime, observed) = &history.observe(server.served());
    let (links, now) = (Links::new(server.config(), mounted, observed), SystemTime::now());
    let services = &server.node().measurements();
    let page = Page {
        observed,
        recorded,
        largest,
        types,
        services,
        links,
        base,
        uptime: *uptime,
        now,
        is_paused,
    };
    page.render().into_string()
}

/// Permits the page's own style sheet and its empty icon, and nothing else.
fn policy() -> String {
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, STYLE.as_bytes());
    format!(
        "default-src 'none'; style-src 'sha256-{}'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
        STANDARD.encode(hash)
    )
}
