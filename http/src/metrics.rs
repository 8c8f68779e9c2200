//! `GET /metrics`: the measurements of the node, for Prometheus.
//!
//! The node keeps its own counters, so each scrape only reads and encodes them.

mod connections;
mod families;
mod services;
mod types;
mod writer;

use std::time::SystemTime;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use crate::error::ApiError;
use crate::observation::Observation;
use crate::state::Monitor;
use families::Scrape;
use services::Services;
use types::Types;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) async fn scrape(
    monitor: Monitor,
    started: SystemTime,
) -> Result<impl IntoResponse, ApiError> {
    let server = monitor.permitted()?.clone();
    // Encoding thousands of groups would delay the other requests.
    let text = tokio::task::spawn_blocking(move || {
        let mut registry = Registry::default();
        let observed = Observation::of(server.served());
        registry.register_collector(Box::new(Scrape { observed, started }));
        registry.register_collector(Box::new(Types(server.served().types())));
        registry.register_collector(Box::new(server.slots().usage()));
        registry.register_collector(Box::new(Services(server.node().measurements())));
        let mut text = String::new();
        encode(&mut text, &registry).expect("every value can be encoded");
        text
    });
    Ok(([(CONTENT_TYPE, OPEN_METRICS)], text.await.expect("encoding does not panic")))
}
