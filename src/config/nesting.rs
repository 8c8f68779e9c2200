//! A [`Config`] as a field of the application's own configuration.
//!
//! Implements serde's traits for `Config`. Drivers and transports are *plugged in*: each has its
//! own table, such as `[driver.raft]`, which only that driver or transport can interpret.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use toml::{Table, Value};
use toml_writer::ToTomlKey as _;

use super::builder::{self, BASE_DIR};
use super::sections::PLUGGED;
use super::source::SourceText;
use super::{Config, ConfigError, Origin, leaves, table};

/// Why a configuration cannot be serialised.
#[derive(Debug, thiserror::Error)]
enum Unwritable {
    #[error("the configuration holds the cluster's secret; use cluster.secret_file instead")]
    Secret,
    #[error("backup.url may hold a password; pass keys in the environment instead")]
    Password,
    #[error("the configuration has a value that TOML cannot represent: {0}")]
    Value(#[from] toml::ser::Error),
    #[error("the working directory, to which paths are relative, is unknown: {0}")]
    Directory(#[from] std::io::Error),
}

impl Serialize for Config {
    /// Writes the keys that were set or changed. Fails if that could expose a secret.
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        written(self).map_err(ser::Error::custom)?.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Config {
    /// Reads the keys of a configuration file from any self-describing format.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        read(&Table::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// Builds a `Config` from a nested table. The ranges of the values are checked only when the node
/// opens, because the program may still add a secret.
fn read(table: &Table) -> Result<Config, ConfigError> {
    // Convert the table to TOML text, to reuse the parser of files and its error messages.
    let (name, text) = ("nested configuration".into(), dotted(table).join("\n").into());
    let mut config = builder::read(SourceText { name, text, directory: None })?;
    config.follow_secret();
    Ok(config)
}

/// Returns one line `SECTION.KEY = VALUE` for each key, so that an error quotes the whole key.
fn dotted(table: &Table) -> Vec<String> {
    let lines = table.iter().flat_map(|(key, value)| {
        let key = key.as_str().to_toml_key();
        match value.as_table().filter(|inner| !inner.is_empty()) {
            Some(inner) => dotted(inner).iter().map(|line| format!("{key}.{line}")).collect(),
            None => vec![format!("{key} = {value}")],
        }
    });
    lines.collect()
}

/// Returns the table to serialise: the keys that were set or changed, with absolute paths.
fn written(config: &Config) -> Result<Table, Unwritable> {
    if config.cluster.secret.is_some() {
        return Err(Unwritable::Secret);
    } else if config.backup.url_may_be_secret() {
        return Err(Unwritable::Password);
    }
    // Flatten both to maps from `section.key` to the value. A key that the program has assigned
    // directly has no recorded origin, so `is_set` also compares with the default.
    let (own, defaults) = (leaves(config), leaves(&Config::default()));
    let is_set = |key: &str| config.origin(key) != Origin::Default || own[key] != defaults[key];
    let (mut resolved, working) = (config.clone(), std::env::current_dir()?);
    // Fail now if TOML cannot represent a value, such as a path that is not UTF-8. `own` is empty
    // in that case, so `is_set` could panic.
    table(config)?;
    resolved.resolve(&working);
    if is_set("node.data_dir") && !config.node.data_dir.as_os_str().is_empty() {
        resolved.node.data_dir = working.join(&config.node.data_dir);
    }
    // Keep only the keys that are set.
    let mut root = table(&resolved)?;
    for (section, keys) in &mut root {
        if let Value::Table(keys) = keys {
            keys.retain(|key, _| is_set(&format!("{section}.{key}")));
        }
    }
    // Add the tables of drivers and transports, and then drop the sections that are still empty.
    let mut has_tables = false;
    for section in PLUGGED {
        let tables = plugged(config, section);
        has_tables |= !tables.is_empty();
        root[section].as_table_mut().expect("each section is a table").extend(tables);
    }
    root.retain(|_, keys| keys.as_table().is_none_or(|keys| !keys.is_empty()));
    // Paths in driver and transport tables cannot be made absolute here, because only the driver or
    // transport knows which keys are paths. Write their base directory instead.
    if let Some(base) = config.directory().or_else(|| has_tables.then_some(Path::new(""))) {
        let base: PathBuf = working.join(base).components().collect();
        root.insert(BASE_DIR.into(), Value::try_from(base)?);
    }
    Ok(root)
}

/// Returns the tables under `section`, which is `driver` or `transport`, by name. A table that the
/// program has set replaces the file's table of the same name.
fn plugged(config: &Config, section: &str) -> Table {
    let of_file = |source: &SourceText| source.text.parse::<Table>().ok()?.remove(section);
    let mut tables = match config.source.as_ref().and_then(of_file) {
        Some(Value::Table(keys)) => keys,
        _ => Table::new(),
    };
    // Drop the section's plain keys, such as `kind`.
    tables.retain(|_, value| value.is_table());
    for (key, table) in &config.tables {
        if let Some((_, name)) = key.split_once('.').filter(|(own, _)| *own == section) {
            tables.insert(name.into(), without_defaults(key, table.clone()).into());
        }
    }
    tables
}

/// Removes the keys with default values from the table `driver.quorum`.
///
/// `set_driver` writes every key, including the default name of the key file. Read back, that name
/// would look like an explicit choice, and the validator would no longer generate its own key.
/// `key` is the name of `table`; any other table is returned unchanged.
#[cfg_attr(not(feature = "quorum"), expect(unused, reason = "no other driver tells them apart"))]
fn without_defaults(key: &str, mut table: Table) -> Table {
    #[cfg(feature = "quorum")]
    if key == "driver.quorum" {
        let defaults = Table::try_from(crate::QuorumConfig::default()).unwrap_or_default();
        table.retain(|key, value| defaults.get(key) != Some(value));
    }
    table
}
