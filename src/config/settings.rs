//! The tables of drivers and transports as typed values.

use serde::Serialize;
use toml::Value;

use super::error::ConfigError;
use super::origin::{Explained, Origin, format_value};

/// The table `[driver.KIND]`. See [`Config::set_driver`](crate::Config::set_driver).
pub trait DriverSettings: Serialize {
    /// The name of the driver.
    const KIND: &'static str;
}

/// The table `[transport.KIND]`. See [`Config::set_transport`](crate::Config::set_transport).
pub trait TransportSettings: Serialize {
    /// The name of the transport.
    const KIND: &'static str;
}

#[cfg(feature = "local")]
impl DriverSettings for quorate_driver_local::LocalConfig {
    const KIND: &'static str = "local";
}

#[cfg(feature = "raft")]
impl DriverSettings for quorate_driver_raft::RaftConfig {
    const KIND: &'static str = "raft";
}

#[cfg(feature = "quorum")]
impl DriverSettings for quorate_driver_quorum::QuorumConfig {
    const KIND: &'static str = "quorum";
}

#[cfg(feature = "quic")]
/// Selects `quic`. For TCP, set `transport.kind` to `tcp` afterwards.
impl TransportSettings for crate::NetworkConfig {
    const KIND: &'static str = "quic";
}

/// Creates an error about a table that the program has set.
pub(super) fn problem(section: &str, name: &str, problem: String) -> ConfigError {
    let key = format!("{section}.{name}");
    ConfigError::Setting { origin: Origin::Code, key, value: "{…}".into(), problem }
}

/// Appends the keys of `table` and its nested tables to `lines`.
pub(super) fn explain(name: &str, table: &toml::Table, lines: &mut Vec<Explained>) {
    for (key, value) in table {
        let key = format!("{name}.{key}");
        match value {
            Value::Table(table) => explain(&key, table, lines),
            _ => lines.push(Explained { key, value: format_value(value), origin: Origin::Code }),
        }
    }
}
