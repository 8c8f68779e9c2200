//! The measurements of the node for Prometheus, at `GET /metrics` or in the application's registry.
//!
//! The node keeps its own counters, so each scrape only reads and encodes them.

mod connections;
mod families;
mod services;
mod types;
mod writer;

use std::fmt::{self, Debug};
use std::sync::Arc;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate::Node;

use crate::server::error::ApiError;
use crate::server::observation::Observation;
use crate::server::served::Served;
use crate::server::state::Monitor;
use families::Scrape;
use writer::Writer;

/// The content type of the response to `GET /metrics`.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns all metrics of `node`, for a registry of [`prometheus_client`].
///
/// Each scrape reads the node's counters, and needs no quorum. The collector does not check access
/// rights, so protect the route that serves it.
///
/// ```
/// use quorate_http::prometheus_client::{encoding::text::encode, registry::Registry};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = std::sync::Arc::new(quorate::Node::open(quorate::Config::in_memory()).await?);
/// let (mut registry, mut text) = (Registry::default(), String::new());
/// registry.register_collector(quorate_http::collector(node));
/// encode(&mut text, &registry)?;
/// assert!(text.contains("quorate_ready 1"));
/// # Ok(()) }
/// ```
pub fn collector<S: Debug + Send + Sync + 'static>(node: Arc<Node<S>>) -> Box<dyn Collector> {
    Box::new(Served::new(node))
}

/// Returns all metrics of `node` as OpenMetrics text, for an application with another registry.
///
/// The text ends with `# EOF`, so put it after your own metrics, or serve it on a separate route.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), quorate::Error> {
/// let node = std::sync::Arc::new(quorate::Node::open(quorate::Config::in_memory()).await?);
/// assert!(quorate_http::metrics_text(&node).contains("quorate_ready 1"));
/// # Ok(()) }
/// ```
pub fn metrics_text<S: Debug + Send + Sync + 'static>(node: &Arc<Node<S>>) -> String {
    text([collector(Arc::clone(node))])
}

impl Collector for Served {
    /// Writes the current metrics of the node itself, of the application's replicated types, and of
    /// the services that have registered measurements with the node.
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let to = &mut Writer(encoder);
        Scrape { observed: Observation::of(self) }.write(to)?;
        types::Types(self.types()).write(to)?;
        services::Services(self.node.measurements()).write(to)
    }
}

/// Encodes the current metrics of `collectors` as OpenMetrics text.
fn text(collectors: impl IntoIterator<Item = Box<dyn Collector>>) -> String {
    let (mut registry, mut text) = (Registry::default(), String::new());
    collectors.into_iter().for_each(|collector| registry.register_collector(collector));
    encode(&mut text, &registry).expect("every value can be encoded");
    text
}

/// Answers `GET /metrics` with the metrics of the node and of this server's connections. Fails
/// unless the caller has the right to monitor.
pub(crate) async fn scrape(monitor: Monitor) -> Result<impl IntoResponse, ApiError> {
    let server = monitor.permitted()?;
    let all: [Box<dyn Collector>; 2] =
        [Box::new(server.served().clone()), Box::new(server.slots().usage())];
    // Encoding thousands of groups would delay the other requests.
    let text = tokio::task::spawn_blocking(|| text(all));
    Ok(([(CONTENT_TYPE, OPEN_METRICS)], text.await.expect("encoding does not panic")))
}
