//! Exports the spans of frames to an OpenTelemetry collector.

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use crate::process::otel_variables::{has_service_name, is_export_enabled};
use crate::terminal::stderr::eprint_line;

/// Sends spans from a thread of its own, and drops those that do not fit its queue.
///
/// Dropping it sends the remaining spans.
#[derive(Debug)]
pub(crate) struct Exporter(SdkTracerProvider);

impl Exporter {
    /// Starts the exporter if the environment names a collector, and does not disable the export.
    pub(crate) fn from_env() -> Option<Self> {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        // Missing traces are no reason to keep a node down.
        let warn = |problem: &dyn std::fmt::Display| {
            eprint_line(&format!("warning: cannot export traces: {problem}\n"));
        };
        if !is_export_enabled(variable).inspect_err(|problem| warn(problem)).ok()? {
            return None;
        }
        let exporter = SpanExporter::builder().with_http().build().inspect_err(|error| warn(error));
        let mut resource = Resource::builder();
        if !has_service_name(variable) {
            resource = resource.with_service_name("quorate");
        }
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter.ok()?);
        Some(Self(provider.with_resource(resource.build()).build()))
    }

    /// Returns the layer that records the spans of frames, which hold no data of users.
    pub(crate) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        let frames = Targets::new().with_target("quorate::frame", Level::TRACE);
        tracing_opentelemetry::layer().with_tracer(self.0.tracer("quorate")).with_filter(frames)
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown() {
            eprint_line(&format!("warning: the last traces were not exported: {error}\n"));
        }
    }
}
