//! The registry of transports.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::{NodeId, Transport};
use serde::de::DeserializeOwned;

use crate::config::{Config, ConfigError, Table};
use crate::error::NodeError;

/// A named, configurable factory for a [`Transport`].
#[async_trait]
pub trait TransportKind: Send + Sync + 'static {
    /// The name that selects this transport, as in `kind = "quic"`.
    const NAME: &'static str;

    /// The settings in `[transport.NAME]`. The type should reject unknown keys and have a default
    /// for every key.
    type Config: DeserializeOwned + Default + Send + 'static;

    /// Resolves relative paths in `config` against `directory`, which holds the configuration file.
    ///
    /// Not called if there is no file. Paths are then relative to the working directory.
    fn resolve(config: &mut Self::Config, directory: &Path) {
        let _ = (config, directory);
    }

    /// Opens the transport of `node` and starts connecting to its peers.
    ///
    /// # Errors
    ///
    /// An error prevents the node from starting. The message should say how to fix the problem.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: a dropped future may leave an address in use until the process ends.
    async fn open(
        &self,
        config: Self::Config,
        node: NodeId,
        members: Vec<NodeId>,
    ) -> Result<Arc<dyn Transport>, String>;
}

/// A registry of transports by name.
///
/// There is no global registration: add each transport explicitly. The name `none` is always
/// available and selects no transport.
#[derive(Clone, Default)]
pub struct Transports {
    kinds: BTreeMap<&'static str, Opener>,
    /// Known but unavailable transports, each with a hint on how to enable it.
    absent: BTreeMap<&'static str, String>,
}

/// The name that selects no transport.
const NONE: &str = "none";

type Opening = Pin<Box<dyn Future<Output = Result<Arc<dyn Transport>, String>> + Send>>;
/// Parses a transport's table of settings, and returns the future that opens the transport. It
/// hides the transport's type, so that one map can hold all kinds.
type Opener = Arc<
    dyn for<'de> Fn(Table<'de>, OpenParams<'_>) -> Result<Opening, erased_serde::Error>
        + Send
        + Sync,
>;

/// Why a name selects no transport.
#[derive(Debug, thiserror::Error)]
enum UnknownTransport {
    /// The program knows the transport, but was built without it. `way_out` says how to enable it,
    /// and comes from [`Transports::without`].
    #[error("unknown transport {name:?}; {way_out}")]
    Omitted { name: String, way_out: String },
    /// The program does not know the name.
    #[error("unknown transport {name:?}; available transports: {}", .available.join(", "))]
    Unregistered { name: String, available: Vec<&'static str> },
}

/// The parameters for opening a transport.
struct OpenParams<'a> {
    /// The directory of the configuration file, if any.
    directory: Option<&'a Path>,
    node: NodeId,
    members: Vec<NodeId>,
}

impl Transports {
    /// Creates a registry that contains only `none`.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a transport under its name.
    ///
    /// # Panics
    ///
    /// Panics if the name is already registered.
    #[must_use]
    pub fn with<T: TransportKind>(mut self, kind: T) -> Self {
        let kind = Arc::new(kind);
        let opener: Opener = Arc::new(move |table, params| {
            let OpenParams { directory, node, members } = params;
            let mut config = match table {
                None => T::Config::default(),
                Some(mut table) => erased_serde::deserialize(&mut *table)?,
            };
            if let Some(directory) = directory {
                T::resolve(&mut config, directory);
            }
            let kind = Arc::clone(&kind);
            Ok(Box::pin(async move { kind.open(config, node, members).await }))
        });
        let taken = T::NAME == NONE || self.kinds.insert(T::NAME, opener).is_some();
        assert!(!taken, "two transports are named {:?}", T::NAME);
        self
    }

    /// Records a transport that this program omits. `way_out` explains how to enable it.
    #[must_use]
    pub fn without(mut self, name: &'static str, way_out: impl Into<String>) -> Self {
        self.absent.insert(name, way_out.into());
        self
    }

    /// Returns the available names: `none`, then the others in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        std::iter::once(NONE).chain(self.kinds.keys().copied())
    }

    /// Checks that every transport named in the configuration is known.
    pub(crate) fn check_names(&self, config: &Config) -> Result<(), ConfigError> {
        if let Err(problem) = self.check(&config.transport.kind) {
            return Err(config.problem_with("transport.kind", format!("names an {problem}")));
        }
        for (name, location) in config.plugged_names("transport") {
            // The table of a transport that was left out of this build may stay in the file.
            if !self.absent.contains_key(name.as_str())
                && let Err(problem) = self.check(&name)
            {
                return Err(config.problem_at(location, problem.to_string()));
            }
        }
        Ok(())
    }

    /// Checks that `name` is available. The error lists the alternatives or says how to enable it.
    fn check(&self, name: &str) -> Result<(), UnknownTransport> {
        if self.names().any(|known| known == name) {
            return Ok(());
        }
        Err(match self.absent.get(name) {
            Some(way_out) => {
                UnknownTransport::Omitted { name: name.into(), way_out: way_out.clone() }
            }
            None => UnknownTransport::Unregistered {
                name: name.into(),
                available: self.names().collect(),
            },
        })
    }

    /// Opens the transport that `config` selects, if any.
    pub(crate) async fn open_configured(
        &self,
        config: &Config,
    ) -> Result<Option<Arc<dyn Transport>>, NodeError> {
        let Some(opening) = self.prepare(config)? else { return Ok(None) };
        let failed =
            |problem| NodeError::Transport { kind: config.transport.kind.clone(), problem };
        opening.await.map(Some).map_err(failed)
    }

    /// Parses the configured table, and returns a future that opens the transport, if there is one.
    pub(crate) fn prepare(&self, config: &Config) -> Result<Option<Opening>, ConfigError> {
        let Some(opener) = self.kinds.get(&*config.transport.kind) else { return Ok(None) };
        let (table, location) = config.erased_table("transport", config.transport_table());
        let (node, members) = (NodeId::new(config.node.id), config.node.members());
        let opening = opener(table, OpenParams { directory: config.directory(), node, members });
        opening.map(Some).map_err(|error| match location {
            Some(location) => config.problem_at(location.span(), error.to_string().trim()),
            None => config.problem_with("transport.kind", error.to_string()),
        })
    }
}

impl fmt::Debug for Transports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transports").field("kinds", &self.names().collect::<Vec<_>>()).finish()
    }
}
