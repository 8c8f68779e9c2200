//! The runtimes, signals and traces of the process.

#[cfg(any(test, feature = "opentelemetry"))]
pub(crate) mod otel_variables;
#[cfg(feature = "opentelemetry")]
pub(crate) mod otlp;
pub(crate) mod runtime;
pub(crate) mod signals;
