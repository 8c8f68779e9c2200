//! The metric families of the server's connections.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::writer::{Writer, label, single};
use crate::server::slots::Usage;

impl Collector for Usage {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let to = &mut Writer(encoder);
        let by_kind = |authenticated: u64, anonymous: u64| {
            [
                (label("kind", "authenticated"), authenticated),
                (label("kind", "anonymous"), anonymous),
            ]
        };
        to.gauges(
            "quorate_http_connections",
            "Open HTTP connections.",
            by_kind(self.authenticated as u64, self.anonymous as u64),
        )?;
        to.gauges(
            "quorate_http_connections_limit",
            "The most HTTP connections of each kind.",
            single(self.max as u64),
        )?;
        to.counters(
            "quorate_http_refusals",
            "Requests that were refused because all connections were in use.",
            single(self.refusals),
        )?;
        to.counters(
            "quorate_http_evictions",
            "HTTP connections that were closed to admit another one.",
            by_kind(self.authenticated_evictions, self.anonymous_evictions),
        )
    }
}
