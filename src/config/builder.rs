//! Loads a configuration from a file, the environment and individual settings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::Value;
use toml::de::{DeTable, DeValue};

use super::cluster::SecretText;
use super::sections::PLUGGED;
use super::source::SourceText;
use super::{Config, ConfigError, Origin, Sections, leaves, table, variables};

/// Maximum size of a configuration file, to avoid reading a large data file passed by mistake.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The key that sets the base directory for relative paths. The default is the file's directory.
pub(super) const BASE_DIR: &str = "base_dir";

/// Builds a configuration from a file, the environment and individual settings.
///
/// The file is applied first. Values from [`set`](Self::set) and the
/// [environment](Self::environment) override it in call order, so the last one wins.
#[derive(Clone, Debug, Default)]
pub struct ConfigBuilder {
    source: Option<SourceText>,
    /// The file that `QUORATE_CONFIG` names. It is read only if `source` is `None`.
    default_file: Option<PathBuf>,
    settings: Vec<Setting>,
    secret: Option<SecretText>,
}

#[derive(Clone, Debug)]
struct Setting {
    key: String,
    value: String,
    origin: Origin,
}

impl Config {
    /// Reads a configuration from TOML text.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn from_toml(text: &str) -> Result<Self, ConfigError> {
        Self::builder().text("configuration", text).build()
    }

    /// Reads the file that `QUORATE_CONFIG` names, if any, and the other `QUORATE_*` variables.
    ///
    /// ```
    /// let config = quorate::Config::from_env()?;
    /// println!("driver {}, from {}", config.driver.kind, config.origin("driver.kind"));
    /// # Ok::<(), quorate::ConfigError>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn from_env() -> Result<Self, ConfigError> {
        Self::builder().environment(std::env::vars_os())?.build()
    }

    /// Returns a builder that combines a file, the environment and individual settings.
    pub fn builder() -> ConfigBuilder {
        ConfigBuilder::default()
    }
}

impl ConfigBuilder {
    /// Reads a TOML file. Relative paths in the file are resolved against its directory.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or exceeds 1 MiB. [`build`](Self::build) validates the
    /// contents.
    pub fn file(self, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        let unreadable = |problem: String| ConfigError::File { file: path.into(), problem };
        let size = std::fs::metadata(path).map_err(|error| unreadable(error.to_string()))?.len();
        if size > FILE_BYTES_MAX {
            return Err(unreadable(format!(
                "it has {size} bytes, but at most {FILE_BYTES_MAX} are allowed; check the path"
            )));
        }
        let text = std::fs::read_to_string(path).map_err(|error| unreadable(error.to_string()))?;
        let mut builder = self.text(path.display().to_string(), text);
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
        if let Some(source) = &mut builder.source {
            source.directory = directory.map(Into::into);
        }
        Ok(builder)
    }

    /// Uses a TOML string instead of a file.
    ///
    /// Errors refer to the text as `name`. Relative paths are resolved against the working
    /// directory.
    #[must_use]
    pub fn text(mut self, name: impl Into<String>, text: impl Into<Arc<str>>) -> Self {
        self.source = Some(SourceText { name: name.into(), text: text.into(), directory: None });
        self
    }

    /// Reads the `QUORATE_*` settings from `variables`, typically [`std::env::vars_os`].
    ///
    /// For example, `QUORATE_NODE_DATA_DIR` sets `data_dir` in `[node]`. `QUORATE_SECRET` holds the
    /// text of the [cluster's secret](crate::config::ClusterConfig). `QUORATE_CONFIG` names the
    /// file, unless the builder gets a [`file`](Self::file) or a [`text`](Self::text).
    ///
    /// # Errors
    ///
    /// A variable looks like a misspelt setting, or its value is not UTF-8. Other unknown variables
    /// with this prefix are ignored with a warning.
    pub fn environment(
        mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigError> {
        let keys: Vec<_> = leaves(&Config::default()).into_keys().collect();
        for (variable, value) in variables {
            let Some(variable) = variable.to_str() else { continue };
            if variable == variables::SECRET_VARIABLE {
                self.secret = Some(SecretText(value.to_string_lossy().into()));
            } else if variable == variables::FILE_VARIABLE && !value.is_empty() {
                self.default_file = Some(PathBuf::from(&value));
            }
            let Some(key) = variables::key_of(variable, &keys)? else { continue };
            let origin = Origin::Environment { variable: variable.into() };
            let Some(value) = value.to_str() else {
                return Err(ConfigError::Setting {
                    origin,
                    key: key.into(),
                    value: value.to_string_lossy().into_owned(),
                    problem: "is not UTF-8".into(),
                });
            };
            self.settings.push(Setting { key: key.into(), value: value.into(), origin });
        }
        Ok(self)
    }

    /// Sets one key, such as `node.data_dir`, from a string.
    ///
    /// Prefer the fields of [`Config`] for values known at compile time.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>, origin: Origin) -> Self {
        self.settings.push(Setting { key: key.into(), value: value.into(), origin });
        self
    }

    /// Parses and validates the configuration.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn build(mut self) -> Result<Config, ConfigError> {
        // The default file applies only if no file or text was given explicitly.
        if let Some(file) = self.default_file.take().filter(|_| self.source.is_none()) {
            self = self.file(file)?;
        }
        let mut config = match self.source {
            None => Config::default(),
            Some(source) => read(source)?,
        };
        for setting in self.settings {
            config = setting.apply(config)?;
        }
        config.cluster.secret = self.secret;
        // A cluster secret changes the default driver and transport, and may determine the id.
        config.follow_secret();
        config.check()?;
        Ok(config)
    }
}

/// Parses the common sections of a configuration text, which are all but the tables of drivers and
/// transports. Resolves relative paths, and records where each key was set.
pub(super) fn read(mut source: SourceText) -> Result<Config, ConfigError> {
    let text = Arc::clone(&source.text);
    let mut root = DeTable::parse(&text)
        .map_err(|error| source.problem(error.span().unwrap_or(0..0), error.message().into()))?;
    // `base_dir` is no setting of the node: it only moves the base of relative paths.
    if let Some(base) = root.get_mut().remove(BASE_DIR) {
        let Some(path) = base.get_ref().as_str() else {
            return Err(source.problem(base.span(), format!("{BASE_DIR} must be a path")));
        };
        source.directory = Some(source.directory.unwrap_or_default().join(path));
    }
    let mut origins = BTreeMap::new();
    source.note_origins("", root.get_ref(), &mut origins)?;
    for section in PLUGGED {
        if let Some(section) = root.get_mut().get_mut(section)
            && let DeValue::Table(section) = section.get_mut()
        {
            // Drivers and transports parse their own tables when they are opened.
            *section = std::mem::take(section)
                .into_iter()
                .filter(|(_, value)| !matches!(value.get_ref(), DeValue::Table(_)))
                .collect();
        }
    }
    let mut config = Sections::deserialize(toml::de::Deserializer::from(root))
        .map_err(|error| source.problem(error.span().unwrap_or(0..0), error.message().into()))?;
    let directory = source.directory.clone();
    (config.origins, config.source) = (origins, Some(source));
    if let Some(directory) = &directory
            && config.origins.contains_key("node.data_dir")
            // Joining would hide an empty path from `check`, which rejects it.
            && !config.node.data_dir.as_os_str().is_empty()
    {
        config.check_data_dir(directory)?;
        config.node.data_dir = directory.join(&config.node.data_dir);
        if config.node.data_dir.to_str().is_none() {
            return Err(ConfigError::File {
                file: directory.clone(),
                problem: "the directory path is not UTF-8; move the file elsewhere".into(),
            });
        }
    }
    if let Some(directory) = &directory {
        config.resolve(directory);
    }
    Ok(config)
}

impl Setting {
    /// Returns `config` with this one key changed, and records the origin of the new value.
    ///
    /// Keys are known only by name, so the change goes through a TOML table and back.
    fn apply(self, config: Config) -> Result<Config, ConfigError> {
        let Self { key, value, origin } = self;
        let refuse = |problem: String| ConfigError::Setting {
            origin: origin.clone(),
            key: key.clone(),
            value: value.clone(),
            problem,
        };
        let mut all = table(&config).map_err(|error| {
            refuse(format!("cannot be applied because TOML cannot represent a value: {error}"))
        })?;
        let slot = key
            .split_once('.')
            .and_then(|(section, key)| all.get_mut(section)?.as_table_mut()?.get_mut(key))
            .ok_or_else(|| refuse("is not a configuration key".into()))?;
        // Parse by the key's type, so that a string stays a string even if it looks like a number.
        *slot = match slot {
            Value::Integer(_) => {
                Value::Integer(value.parse().map_err(|_| refuse("must be an integer".into()))?)
            }
            Value::Boolean(_) => {
                Value::Boolean(value.parse().map_err(|_| refuse("must be true or false".into()))?)
            }
            Value::Array(_) => {
                let problem = r#"must be a list, as in a,b or ["a", "b"]"#;
                // `node.founders` is the only list of numbers.
                list(&value, key == "node.founders").ok_or_else(|| refuse(problem.into()))?
            }
            _ => Value::String(value.clone()),
        };
        let mut changed =
            Sections::deserialize(all).map_err(|error| refuse(error.message().to_string()))?;
        // Carry over the source text and the origins, which the table does not hold.
        changed.source = config.source;
        changed.origins = config.origins;
        changed.origins.insert(key, origin);
        Ok(changed)
    }
}

/// Parses a list, written either as a TOML array or as comma-separated entries. Such entries are
/// integers if `has_numbers` is set, and strings otherwise. Returns `None` if the text is
/// malformed.
fn list(text: &str, has_numbers: bool) -> Option<Value> {
    let table = format!("list = {text}").parse::<toml::Table>().ok();
    if let Some(list @ Value::Array(_)) = table.and_then(|mut it| it.remove("list")) {
        return Some(list);
    }
    // A comma-separated list starts with a bracket only for an IPv6 address. Any other bracket, or
    // a quote, indicates a malformed TOML array.
    let bracketed = text.trim().strip_prefix('[').map(|rest| rest.split(']').next());
    if text.contains('"') || bracketed.flatten().is_some_and(|it| it.parse::<Ipv6Addr>().is_err()) {
        return None;
    }
    let entry = |text: &str| match has_numbers {
        true => text.parse().ok().map(Value::Integer),
        false => Some(text.into()),
    };
    let entries = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    entries.map(entry).collect::<Option<_>>().map(Value::Array)
}
