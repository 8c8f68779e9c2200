//! The standard `OTEL_` variables that the OpenTelemetry SDK leaves to its caller.

/// An `OTEL_` variable selects an exporter or a protocol that this program does not support.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unsupported {
    /// The comma-separated list of exporters lacks `otlp`.
    #[error("OTEL_TRACES_EXPORTER is {exporters:?}; use `otlp` or `none`")]
    Exporters { exporters: String },
    /// The variable `name` selects an OTLP protocol other than `http/protobuf`.
    #[error("{name} is {protocol:?}; use `http/protobuf`")]
    Protocol { name: String, protocol: String },
}

/// Returns whether to export traces.
///
/// `variable` looks up an environment variable by name, and returns an empty string if it is unset.
///
/// # Errors
///
/// The variables ask for an exporter or a protocol that this program lacks.
pub(crate) fn is_export_enabled(variable: impl Fn(&str) -> String) -> Result<bool, Unsupported> {
    let value = |name: &str| variable(name).trim().to_lowercase();
    // Returns the value of an OTLP setting, and the name of the variable that sets it. The variable
    // for traces overrides the general one, which also covers metrics and logs.
    let otlp = |setting: &str| {
        let names = ["_TRACES", ""].map(|signal| format!("OTEL_EXPORTER_OTLP{signal}_{setting}"));
        names.into_iter().map(|name| (value(&name), name)).find(|(value, _)| !value.is_empty())
    };
    let exporters = value("OTEL_TRACES_EXPORTER");
    // Without a named collector, nothing is sent anywhere.
    if value("OTEL_SDK_DISABLED") == "true" || exporters == "none" || otlp("ENDPOINT").is_none() {
        return Ok(false);
    }
    if !exporters.is_empty() && !exporters.split(',').any(|name| name.trim() == "otlp") {
        return Err(Unsupported::Exporters { exporters });
    }
    match otlp("PROTOCOL") {
        Some((protocol, name)) if protocol != "http/protobuf" => {
            Err(Unsupported::Protocol { name, protocol })
        }
        _ => Ok(true),
    }
}

/// Returns whether the variables name the service, so that our default must not replace the name.
pub(crate) fn has_service_name(variable: impl Fn(&str) -> String) -> bool {
    let attributes = variable("OTEL_RESOURCE_ATTRIBUTES");
    let mut pairs = attributes.split(',').filter_map(|pair| pair.split_once('='));
    !variable("OTEL_SERVICE_NAME").is_empty() || pairs.any(|(key, _)| key.trim() == "service.name")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(assignments: &str) -> impl Fn(&str) -> String {
        move |name| {
            let mut pairs = assignments.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map_or("", |(_, value)| value).into()
        }
    }

    #[test]
    fn variables_disable_the_export_or_are_refused() {
        assert_eq!(is_export_enabled(environment("")), Ok(false));
        let grpc = "OTEL_EXPORTER_OTLP_PROTOCOL=grpc";
        for (more, expected) in [
            ("OTEL_SDK_DISABLED=1", Some(true)),
            ("OTEL_SDK_DISABLED=True", Some(false)),
            ("OTEL_TRACES_EXPORTER=none", Some(false)),
            ("OTEL_TRACES_EXPORTER=console,otlp", Some(true)),
            ("OTEL_TRACES_EXPORTER=zipkin", None),
            (grpc, None),
            (&format!("{grpc} OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/protobuf"), Some(true)),
        ] {
            let all = format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4318 {more}");
            assert_eq!(is_export_enabled(environment(&all)).ok(), expected, "{more}");
        }
    }

    #[test]
    fn resource_attribute_names_the_service() {
        assert!(has_service_name(environment("OTEL_RESOURCE_ATTRIBUTES=a=b,service.name=db")));
        assert!(!has_service_name(environment("OTEL_RESOURCE_ATTRIBUTES=service.namespace=db")));
    }
}
