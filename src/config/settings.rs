//! The tables of drivers and transports as typed values.

use serde::Serialize;
use toml::Value;

use super::{Config, ConfigError, Explained, Origin, format_value};

/// The settings of a driver: its table `[driver.KIND]`. See [`Config::set_driver`].
pub trait DriverSettings: Serialize {
    /// The name of the driver.
    const KIND: &'static str;
}

/// The settings of a transport: its table `[transport.KIND]`. See [`Config::set_transport`].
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
impl TransportSettings for quorate_transport_quic::QuicConfig {
    const KIND: &'static str = "quic";
}

impl Config {
    /// Selects the driver of `settings`, and replaces its whole table with them.
    ///
    /// A relative path is relative to the configuration file, if there is one.
    ///
    /// # Errors
    ///
    /// TOML cannot represent a value, such as a path that is not UTF-8. Opening checks the ranges.
    pub fn set_driver<S: DriverSettings>(&mut self, settings: &S) -> Result<(), ConfigError> {
        self.set_table("driver", S::KIND, settings)?;
        self.driver.kind = S::KIND.into();
        Ok(())
    }

    /// Like [`set_driver`](Self::set_driver), for the transport.
    ///
    /// # Errors
    ///
    /// See [`set_driver`](Self::set_driver).
    pub fn set_transport<S: TransportSettings>(&mut self, settings: &S) -> Result<(), ConfigError> {
        self.set_table("transport", S::KIND, settings)?;
        self.transport.kind = S::KIND.into();
        Ok(())
    }

    fn set_table(
        &mut self,
        section: &str,
        name: &str,
        settings: &impl Serialize,
    ) -> Result<(), ConfigError> {
        let table = toml::Table::try_from(settings).map_err(|error| {
            problem(section, name, format!("has a value that TOML cannot represent: {error}"))
        })?;
        let key = format!("{section}.{name}");
        self.origins.retain(|known, _| !known.starts_with(&format!("{key}.")));
        let mut lines = Vec::new();
        explain(&key, &table, &mut lines);
        self.origins.extend(lines.into_iter().map(|line| (line.key, line.origin)));
        self.origins.insert(format!("{section}.kind"), Origin::Code);
        self.tables.insert(key, table);
        Ok(())
    }

    /// Returns the table `[section.name]`, if the program has set it.
    pub(super) fn typed_table(&self, section: &str, name: &str) -> Option<toml::Table> {
        self.tables.get(&format!("{section}.{name}")).cloned()
    }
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
