//! The built-in driver `quorum`, which chooses between a given key and a generated one.
//!
//! A generated key is lost with its data, so it cannot sign a second history, and needs no
//! permission to found a cluster. See `docs/decisions/0038`.

mod error;
mod generated;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use quorate_driver_api::{Engine, EngineDriver, Founding, Inherited, Opening, Output};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_replicator::{Capabilities, Durability, Env, NodeId};
use quorate_storage::Recovered;

use self::error::KeyError;
use crate::{Config, Origin};

/// Wraps [`QuorumDriver`] for one start of a node, or for one operation on a stopped node.
pub(crate) struct ValidatorDriver {
    config: Config,
    is_starting: bool,
    has_transport: bool,
    /// The key of a node in memory, which its groups share.
    in_memory: OnceLock<Setup>,
}

/// Where the key and the genesis come from.
enum KeySource {
    /// The files of `[driver.quorum]`, whether or not they exist.
    Given,
    /// This directory inside the data directory.
    Generated(PathBuf),
    /// The node is alone, and nothing suggests that it was given a key.
    None,
}

impl ValidatorDriver {
    /// `start` is `None` for an operation on a stopped node.
    pub(crate) fn new(config: &Config, start: Option<&Env>) -> Self {
        let mut config = config.clone();
        let mut has_transport = config.transport.kind != "none";
        if let Some(env) = start {
            config.node.data_dir.clone_from(&env.data_dir);
            (config.node.id, config.node.durability) = (env.node.number(), env.durability);
            has_transport = env.transport.is_some();
        }
        Self { config, is_starting: start.is_some(), has_transport, in_memory: OnceLock::new() }
    }

    /// Reads a validator's signing key and its genesis, the file that names the first validators.
    /// Also returns the path of the file for its next key. Generates nothing.
    ///
    /// `table` is `[driver.quorum]`. See [`builtin::validator`](crate::builtin::validator).
    #[cfg(feature = "audit")]
    pub(crate) fn read(&self, table: &QuorumConfig) -> Result<(Setup, PathBuf), crate::OpenError> {
        use quorate_storage::{DataDir, RealDisk};

        let data_dir = &self.config.node.data_dir;
        let disk = RealDisk::new(data_dir);
        // Treat an unreadable directory as empty: opening the node reports that error.
        let has_data = self.config.node.durability == Durability::Disk
            && matches!(DataDir::peek(&disk), Ok(Some(it)) if it.driver == Self::NAME);
        // Generated files are in a subdirectory that is named after the data directory's id.
        let store = DataDir::peek_store(&disk).ok().filter(|_| has_data);
        let path = store.map(|store| generated::path(data_dir, store));
        let invalid = |error: KeyError| crate::OpenError::Config { problem: error.into() };
        let (setup, directory) = match (self.source(table, path.as_deref()), path) {
            (KeySource::Given, _) => {
                (Setup::read(self.home(), table).map_err(KeyError::Given), self.home().to_owned())
            }
            (KeySource::Generated(path), _) => (generated::read(&path), path),
            // The directory has a validator's data, but neither a given nor a generated key.
            (KeySource::None, Some(path)) => {
                return Err(invalid(KeyError::Missing { path }));
            }
            (KeySource::None, None) => {
                let problem = "it has no genesis, because it holds no data of driver quorum; \
                               check the path, or start the node"
                    .into();
                let directory = data_dir.display().to_string();
                return Err(crate::OpenError::Directory { directory, problem });
            }
        };
        Ok((setup.map_err(invalid)?, directory.join(&table.next_key_file)))
    }

    /// Returns the base for the relative paths of given files.
    fn home(&self) -> &Path {
        self.config.directory().unwrap_or_else(|| Path::new(""))
    }

    /// `generated` is where the generated files of the data would be.
    fn source(&self, table: &QuorumConfig, generated: Option<&Path>) -> KeySource {
        let default = QuorumConfig::default();
        let files = [
            ("driver.quorum.genesis_file", &table.genesis_file, &default.genesis_file),
            ("driver.quorum.key_file", &table.key_file, &default.key_file),
            ("driver.quorum.next_key_file", &table.next_key_file, &default.next_key_file),
        ];
        // `Config::set_driver` sets every key. A setting made in code therefore counts as given
        // only if it differs from the default.
        let is_written = |key| matches!(self.config.origin(key), Origin::File { .. });
        if files.iter().any(|(key, file, default)| file != default || is_written(key)) {
            return KeySource::Given;
        }
        if let Some(path) = generated.filter(|path| may_exist(path)) {
            return KeySource::Generated(path.to_owned());
        }
        let records = ["founding", "founded"].map(|it| table.key_file.with_extension(it));
        let mut files = files.iter().map(|(_, file, _)| *file).chain(&records);
        let is_alone = !self.has_transport && self.config.node.members() == [self.node()];
        if is_alone && !files.any(|file| may_exist(&self.home().join(file))) {
            KeySource::None
        } else {
            KeySource::Given
        }
    }

    const fn node(&self) -> NodeId {
        NodeId::new(self.config.node.id)
    }

    /// Returns the driver for the data whose generated files belong at `path`.
    ///
    /// `may_generate` requires that the data has no votes, and that the host holds its lock.
    fn driver(
        &self,
        source: &KeySource,
        path: &Path,
        may_generate: bool,
    ) -> Result<QuorumDriver, KeyError> {
        let setup = match source {
            KeySource::Given => return Ok(QuorumDriver::in_directory(self.home())),
            KeySource::Generated(path) => generated::read(path)?,
            KeySource::None if self.config.node.durability == Durability::Memory => {
                let setup = generated::random(&self.config)?;
                self.in_memory.get_or_init(|| setup).clone()
            }
            KeySource::None if may_generate => generated::create(&self.config, path)?,
            KeySource::None => return Err(KeyError::Missing { path: path.to_owned() }),
        };
        Ok(QuorumDriver::with_setups([(self.node(), setup)]))
    }
}

impl EngineDriver for ValidatorDriver {
    const NAME: &'static str = QuorumDriver::NAME;
    const CAPABILITIES: Capabilities = QuorumDriver::CAPABILITIES;
    type Config = QuorumConfig;

    fn check(&self, table: &QuorumConfig) -> Result<(), String> {
        QuorumDriver::default().check(table)
    }

    fn open(
        &self,
        table: &QuorumConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        // The host opens the first group first, and stores nothing until all groups are open.
        let is_first_start = self.is_starting && opening.group.number() == 0 && is_empty(&opening);
        let path = generated::path(&self.config.node.data_dir, opening.incarnation);
        let source = self.source(table, Some(&path));
        let opened = self.driver(&source, &path, is_first_start)?.open(table, opening, out);
        let engine = opened.map_err(|problem| match source {
            KeySource::Given if path.exists() => KeyError::Overridden { path, problem }.into(),
            _ => problem,
        })?;
        let status = engine.status();
        if let Some(reason) = status.reason.filter(|_| is_first_start) {
            if !self.has_transport {
                return Err(format!("the node has no transport, and cannot begin alone: {reason}"));
            }
            if status.members == [self.node()] {
                tracing::warn!("the node waits for its peers: {reason}");
            }
        }
        Ok(engine)
    }

    fn take_for_decided(&self, node: NodeId, log: &mut Recovered) -> Result<(), String> {
        QuorumDriver::default().take_for_decided(node, log)
    }

    fn inherit(&self, table: &QuorumConfig, inherited: &Inherited) -> Result<Founding, String> {
        let path = generated::path(&self.config.node.data_dir, inherited.incarnation);
        self.driver(&self.source(table, Some(&path)), &path, true)?.inherit(table, inherited)
    }
}

fn is_empty(Opening { checkpoint, log, .. }: &Opening) -> bool {
    checkpoint.is_none() && log.state.is_none() && log.entries.is_empty() && log.first <= 1
}

/// Also counts a broken link, and a path that cannot be examined.
fn may_exist(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
}
