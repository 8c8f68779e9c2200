//! The configuration of a node, and the origin of each of its values.
//!
//! A configuration comes from a TOML file, `QUORATE_*` environment variables and code, in
//! increasing order of precedence; see [`ConfigBuilder`]. The variable `QUORATE_SECTION_KEY` sets
//! `key` in `[section]`. Driver and transport tables, such as `[driver.raft]`, come from the file
//! or from [`Config::set_driver`] and [`Config::set_transport`].

mod backup;
mod builder;
mod check;
mod cluster;
mod cold;
mod error;
mod etcd;
mod hint;
mod http;
mod located;
mod nesting;
mod origin;
mod sections;
mod settings;
mod source;
mod variables;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

#[cfg(feature = "quic")]
pub use quorate_client::{ClientTransport, read_signing_key};
pub use quorate_replicator::Durability;
use serde::{Deserialize, Serialize};
use toml::Value;

pub use backup::BackupConfig;
pub use builder::ConfigBuilder;
pub use cluster::{ClusterConfig, ClusterRole};
pub use cold::ColdConfig;
pub use error::ConfigError;
pub use etcd::EtcdConfig;
pub use http::{HttpConfig, HttpTls};
use located::{ErrorLocation, Located};
use origin::format_value;
pub use origin::{Explained, Origin};
use sections::PLUGGED;
pub use sections::{
    CheckpointConfig, DriverConfig, LimitsConfig, LogConfig, NodeConfig, RetainConfig, ShardConfig,
    SnapshotConfig, TransportConfig,
};
pub use settings::{DriverSettings, TransportSettings};
use source::SourceText;

/// The type-erased table `[section.NAME]` of a driver or transport.
pub(crate) type Table<'de> = Option<Box<dyn erased_serde::Deserializer<'de> + Send + 'de>>;

/// The configuration of a node.
///
/// Every key has a default. The defaults describe a durable single node that stores its data in
/// `./quorate-data`.
///
/// ```
/// let config = quorate::Config::from_toml("[driver]\nkind = \"local\"")?;
/// assert_eq!(config.driver.kind, "local");
///
/// let error = quorate::Config::from_toml("[node]\nidd = 7").unwrap_err();
/// let expected = "configuration:2:1: unknown field `idd`, expected one of `id`";
/// assert!(error.to_string().starts_with(expected));
/// # Ok::<(), quorate::ConfigError>(())
/// ```
///
/// # Inside your own configuration
///
/// A `Config` can be a field of your struct, in TOML, JSON or any other self-describing format. It
/// has the same keys as a configuration file. Relative paths are resolved against the key
/// `base_dir` if it is set, and against the working directory otherwise.
///
/// ```
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Settings {
///     port: u16,
///     quorate: quorate::Config,
/// }
///
/// let settings: Settings = toml::from_str("port = 8080\nquorate.node.id = 2")?;
/// assert_eq!(serde_json::to_string(&settings)?, r#"{"port":8080,"quorate":{"node":{"id":2}}}"#);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Serialising writes the keys that were set or changed, with absolute paths. It fails if the
/// configuration holds the text of a secret.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Config {
    /// The node's identity and data directory.
    pub node: NodeConfig,
    /// The consensus driver.
    pub driver: DriverConfig,
    /// The transport between nodes.
    pub transport: TransportConfig,
    /// The secret with which a cluster forms itself.
    pub cluster: ClusterConfig,
    /// How namespaces are spread over consensus groups.
    pub shard: ShardConfig,
    /// Limits on pending work.
    pub limits: LimitsConfig,
    /// When to persist the state so that the log can be trimmed.
    pub checkpoint: CheckpointConfig,
    /// Limits on snapshot transfers between nodes.
    pub snapshot: SnapshotConfig,
    /// The log's segment files and cache.
    pub log: LogConfig,
    /// How much log and history is kept for subscribers and watches that lag behind.
    pub retain: RetainConfig,
    /// Keeping idle namespaces on disk.
    pub cold: ColdConfig,
    /// The HTTP server.
    pub http: HttpConfig,
    /// The etcd API.
    pub etcd: EtcdConfig,
    /// Scheduled backups.
    pub backup: BackupConfig,
    /// The text that the configuration was read from, which also holds the tables of drivers and
    /// transports.
    source: Option<SourceText>,
    /// The tables of drivers and transports that the program has set, by `section.name`. They hide
    /// those of `source`.
    tables: BTreeMap<String, toml::Table>,
    /// The origin of each key that was set explicitly.
    origins: BTreeMap<String, Origin>,
}

/// Mirrors the fields of `Config` for serde's `remote` derive, so that `Config` itself can have
/// hand-written impls. It covers the common sections, but not the tables of drivers and transports.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Config", default = "Config::default", deny_unknown_fields)]
struct Sections {
    node: NodeConfig,
    driver: DriverConfig,
    transport: TransportConfig,
    cluster: ClusterConfig,
    shard: ShardConfig,
    limits: LimitsConfig,
    checkpoint: CheckpointConfig,
    snapshot: SnapshotConfig,
    log: LogConfig,
    retain: RetainConfig,
    cold: ColdConfig,
    http: HttpConfig,
    etcd: EtcdConfig,
    backup: BackupConfig,
    #[serde(skip)]
    source: Option<SourceText>,
    #[serde(skip)]
    tables: BTreeMap<String, toml::Table>,
    #[serde(skip)]
    origins: BTreeMap<String, Origin>,
}

impl Config {
    /// Returns the default configuration, with `directory` as the data directory.
    pub fn in_dir(directory: impl Into<PathBuf>) -> Self {
        let mut config = Self::default();
        config.node.data_dir = directory.into();
        config.origins.insert("node.data_dir".into(), Origin::Code);
        config
    }

    /// Returns a configuration that writes nothing to disk, so a restart loses all data.
    pub fn in_memory() -> Self {
        let mut config = Self::default();
        config.node.durability = Durability::Memory;
        config.origins.insert("node.durability".into(), Origin::Code);
        config
    }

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

    pub(crate) fn set_table(
        &mut self,
        section: &str,
        name: &str,
        settings: &impl Serialize,
    ) -> Result<(), ConfigError> {
        let table = toml::Table::try_from(settings).map_err(|error| {
            settings::problem(
                section,
                name,
                format!("has a value that TOML cannot represent: {error}"),
            )
        })?;
        let key = format!("{section}.{name}");
        self.origins.retain(|known, _| !known.starts_with(&format!("{key}.")));
        let mut lines = Vec::new();
        settings::explain(&key, &table, &mut lines);
        self.origins.extend(lines.into_iter().map(|line| (line.key, line.origin)));
        self.origins.insert(format!("{section}.kind"), Origin::Code);
        self.tables.insert(key, table);
        Ok(())
    }

    /// Adjusts the settings of a node that has the cluster's shared secret.
    ///
    /// Its driver defaults to `raft` and its transport to `quic`. Such a node gets its id when it
    /// joins, so the id in an existing data directory overrides `node.id`.
    pub(crate) fn follow_secret(&mut self) {
        if !self.cluster.has_secret() {
            return;
        }
        if self.driver.kind == "local" && self.origin("driver.kind") == Origin::Default {
            self.driver.kind = "raft".into();
        }
        if self.transport.kind == "none" && self.origin("transport.kind") == Origin::Default {
            self.transport.kind = "quic".into();
        }
        // Ignore an unreadable directory here: opening the node reports that error.
        #[cfg(feature = "hosted")]
        if let Ok(Some(stored)) = quorate_host::data_dir_info(&self.node.data_dir) {
            self.node.id = stored.node.number();
        }
    }

    /// Puts `directory` in front of each relative path in the settings, and leaves empty paths
    /// empty.
    ///
    /// Skips `node.data_dir`. The callers resolve that only if it was set explicitly, because its
    /// default stays relative to the working directory.
    fn resolve(&mut self, directory: &Path) {
        self.http.resolve(directory);
        self.etcd.resolve(directory);
        self.backup.resolve(directory);
        if !self.cluster.secret_file.as_os_str().is_empty() {
            self.cluster.secret_file = directory.join(&self.cluster.secret_file);
        }
    }

    /// Returns the table `[section.name]`, if the program has set it.
    fn typed_table(&self, section: &str, name: &str) -> Option<toml::Table> {
        self.tables.get(&format!("{section}.{name}")).cloned()
    }

    /// Returns every key with its effective value and origin.
    ///
    /// The common keys come first, sorted by name. They are omitted if the application set a value
    /// that TOML cannot represent, such as a non-UTF-8 path. Keys of driver and transport tables
    /// follow, but only those that are set, because their defaults are not known here.
    pub fn explain(&self) -> Vec<Explained> {
        let keys = leaves(self).into_iter().map(|(key, value)| Explained {
            value: format_value(&value),
            origin: self.origin(&key),
            key,
        });
        let mut lines: Vec<_> = keys.collect();
        if let Some(source) = &self.source {
            for section in PLUGGED {
                for (name, _, table) in source.plugged(section) {
                    if self.typed_table(section, &name).is_none() {
                        source.explain(&format!("{section}.{name}"), table, &mut lines);
                    }
                }
            }
        }
        self.tables.iter().for_each(|(name, table)| settings::explain(name, table, &mut lines));
        lines
    }

    /// Returns where the value of `key` was set.
    pub fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Returns the configuration file's directory; `None` means the working directory.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.source.as_ref()?.directory.as_deref()
    }

    /// Returns the table `[section.name]`, if it comes from the file.
    pub(crate) fn plugged_table(&self, section: &str, name: &str) -> Option<Located<'_>> {
        if self.typed_table(section, name).is_some() {
            return None;
        }
        let tables = self.source.as_ref()?.plugged(section);
        let (_, head, table) = tables.into_iter().find(|(known, _, _)| known == name)?;
        Some(Located::new(table, head))
    }

    /// Returns the name of the table that the selected transport reads. The two network transports
    /// have the same settings, so `transport.kind` alone switches between them.
    pub(crate) fn transport_table(&self) -> &str {
        let has = |name| self.erased_table("transport", name).0.is_some();
        match self.transport.kind.as_str() {
            "quic" if !has("quic") && has("tcp") => "tcp",
            "tcp" if !has("tcp") && has("quic") => "quic",
            kind => kind,
        }
    }

    /// Returns the table `[section.name]`, if present, and a handle that locates errors in it.
    pub(crate) fn erased_table(
        &self,
        section: &str,
        name: &str,
    ) -> (Table<'_>, Option<ErrorLocation>) {
        if let Some(table) = self.typed_table(section, name) {
            return (Some(Box::new(<dyn erased_serde::Deserializer<'_>>::erase(table))), None);
        }
        let Some(table) = self.plugged_table(section, name) else { return (None, None) };
        let location = table.location();
        (Some(Box::new(<dyn erased_serde::Deserializer<'_>>::erase(table))), Some(location))
    }

    /// Parses the table `[section.name]`, or returns the defaults if it is absent.
    #[cfg(any(feature = "hosted", feature = "quic"))]
    pub(crate) fn parse_table<T: serde::de::DeserializeOwned + Default>(
        &self,
        section: &str,
        name: &str,
    ) -> Result<T, ConfigError> {
        let (Some(mut table), location) = self.erased_table(section, name) else {
            return Ok(T::default());
        };
        erased_serde::deserialize(&mut *table).map_err(|error| {
            // Further lines name the key of the error.
            let problem = error.to_string().trim().replace('\n', " ");
            match location {
                Some(location) => self.problem_at(location.span(), problem),
                None => settings::problem(section, name, format!("is invalid: {problem}")),
            }
        })
    }

    /// Returns the name and span of each table `[section.NAME]`.
    pub(crate) fn plugged_names(&self, section: &str) -> Vec<(String, Range<usize>)> {
        let tables = self.source.iter().flat_map(|source| source.plugged(section));
        tables.map(|(name, head, _)| (name, head)).collect()
    }

    /// Creates an error about the value of `key`.
    pub(crate) fn problem_with(&self, key: &str, problem: impl Into<String>) -> ConfigError {
        let value = match key {
            "backup.url" if self.backup.url_may_be_secret() => "…".into(),
            _ => leaves(self).remove(key).map(|value| format_value(&value)).unwrap_or_default(),
        };
        ConfigError::Setting {
            origin: self.origin(key),
            key: key.into(),
            value,
            problem: problem.into(),
        }
    }

    /// Creates an error that points at `span` in the source text.
    pub(crate) fn problem_at(&self, span: Range<usize>, problem: impl Into<String>) -> ConfigError {
        let source = self.source.as_ref().expect("a span implies a source text");
        source.problem(span, problem.into())
    }
}

/// Converts the sections to a table. Fails if TOML cannot represent a value set in code.
fn table(config: &Config) -> Result<toml::Table, toml::ser::Error> {
    #[derive(Serialize)]
    #[serde(transparent)]
    struct Common<'a>(#[serde(with = "Sections")] &'a Config);
    toml::Table::try_from(Common(config))
}

/// Returns all keys and values, or an empty map if TOML cannot represent one of the values.
fn leaves(config: &Config) -> BTreeMap<String, Value> {
    let mut leaves = BTreeMap::new();
    for (section, value) in table(config).unwrap_or_default() {
        let Value::Table(section_keys) = value else { continue };
        for (key, value) in section_keys {
            leaves.insert(format!("{section}.{key}"), value);
        }
    }
    leaves
}
