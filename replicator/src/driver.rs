//! Drivers, and how one is chosen by name.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use serde::de::DeserializeOwned;

use crate::{
    Backend, Clock, Durability, ErrorKind, Frame, NodeId, OpenError, StateMachine, Transport,
    into_error,
};

/// A named factory for a [`Backend`], with its own configuration type.
#[async_trait]
pub trait Driver: Send + Sync + 'static {
    /// The name that selects this driver, as in `kind = "local"`.
    const NAME: &'static str;

    /// The settings in `[driver.NAME]`. Every key should have a default, and unknown keys should be
    /// rejected (`#[serde(deny_unknown_fields)]`).
    type Config: DeserializeOwned + Default + Send;

    /// Opens a node: recovers its stored state, and returns once it can accept requests.
    ///
    /// # Errors
    ///
    /// Fails if the node cannot start. Nothing is left running, and the error says what to do.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: a dropped future may leave the data directory locked until the process
    /// ends.
    async fn open(
        &self,
        config: Self::Config,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError>;
}

/// The environment of a driver, including every source of nondeterminism.
#[derive(Clone)]
#[non_exhaustive]
pub struct Env {
    /// This node.
    pub node: NodeId,
    /// All voting members at the first start, this node among them.
    pub members: Vec<NodeId>,
    /// The transport to the other members; `None` on a single node.
    pub transport: Option<Arc<dyn Transport>>,
    /// The directory for persistent state; unused with [`Durability::Memory`].
    pub data_dir: PathBuf,
    /// The durability of accepted frames.
    pub durability: Durability,
    /// Monotonic time.
    pub clock: Arc<dyn Clock>,
    /// The seed for all random choices of the driver. With a real transport, the host mixes
    /// randomness in, so that a restarted node does not reuse ids.
    pub seed: u64,
    /// A driver calls this, while it opens, with each frame that its log has beyond its state,
    /// whether or not the frame is decided. A node finds access rules in this way.
    #[allow(clippy::type_complexity, reason = "an alias would be a further public name")]
    pub on_unapplied: Option<Arc<dyn Fn(&Frame) + Send + Sync>>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, members, transport, data_dir, durability, clock, seed, .. } = self;
        f.debug_struct("Env")
            .field("node", node)
            .field("members", members)
            .field("transport", transport)
            .field("data_dir", data_dir)
            .field("durability", durability)
            .field("clock", clock)
            .field("seed", seed)
            .finish_non_exhaustive()
    }
}

impl Env {
    /// Creates the environment of a single node with disk durability.
    pub fn new(
        node: NodeId,
        data_dir: impl Into<PathBuf>,
        clock: Arc<dyn Clock>,
        seed: u64,
    ) -> Self {
        Self {
            node,
            members: vec![node],
            transport: None,
            data_dir: data_dir.into(),
            durability: Durability::Disk,
            clock,
            seed,
            on_unapplied: None,
        }
    }
}

/// The drivers available to an application, by name. There is no global registration.
///
/// ```
/// # use quorate_replicator::Registry;
/// let registry = Registry::new();
/// let error = registry.check("raft").unwrap_err();
/// assert_eq!(error.to_string(), r#"unknown driver "raft"; no drivers are registered"#);
/// ```
#[derive(Default)]
pub struct Registry {
    drivers: BTreeMap<&'static str, Box<dyn ErasedDriver>>,
    /// Known drivers that this program lacks, each with advice on how to get it.
    absent: BTreeMap<&'static str, String>,
}

impl Registry {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a driver under its name.
    ///
    /// # Panics
    ///
    /// Panics if a driver with the same name is already registered.
    #[must_use]
    pub fn with<D: Driver>(mut self, driver: D) -> Self {
        let before = self.drivers.insert(D::NAME, Box::new(driver));
        assert!(before.is_none(), "two drivers are named {:?}", D::NAME);
        self
    }

    /// Records a driver that this program lacks. Selecting it fails with `advice` on how to get it.
    #[must_use]
    pub fn without(mut self, name: &'static str, advice: impl Into<String>) -> Self {
        self.absent.insert(name, advice.into());
        self
    }

    /// Returns the names of the registered drivers, sorted.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.drivers.keys().copied()
    }

    /// Checks that a driver called `name` is registered.
    ///
    /// # Errors
    ///
    /// The driver is not registered. The error lists the available drivers, or says how to get this
    /// one.
    pub fn check(&self, name: &str) -> Result<(), Unregistered> {
        self.find(name).map(drop)
    }

    /// Opens a node with the driver called `name`.
    ///
    /// `config` is its `[driver.NAME]` table in any serde format; `None` selects the defaults.
    /// `env` is what the node provides to the driver, and `machine` applies the decided writes.
    ///
    /// # Errors
    ///
    /// The name is unknown, the configuration is wrong, or the driver could not open.
    ///
    /// # Cancel safety
    ///
    /// As [`Driver::open`].
    pub async fn open<'de>(
        &self,
        name: &str,
        config: Option<Box<dyn erased_serde::Deserializer<'de> + Send + 'de>>,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, RegistryError> {
        let opening = {
            let driver = self.find(name)?;
            // Consume the deserializer here, so that the future below does not hold it.
            driver.prepare(config).map_err(|error| RegistryError::Config {
                driver: name.into(),
                problem: error.to_string(),
            })?
        };
        Ok(opening.open(env, machine).await?)
    }

    fn find(&self, name: &str) -> Result<&dyn ErasedDriver, Unregistered> {
        self.drivers.get(name).map(AsRef::as_ref).ok_or_else(|| Unregistered {
            name: name.into(),
            known: self.names().collect(),
            way_out: self.absent.get(name).cloned(),
        })
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("drivers", &self.names().collect::<Vec<_>>()).finish()
    }
}

/// A driver with its configuration type erased.
trait ErasedDriver: Send + Sync {
    fn prepare<'a, 'de>(
        &'a self,
        config: Option<Box<dyn erased_serde::Deserializer<'de> + Send + 'de>>,
    ) -> Result<Box<dyn Opening + 'a>, erased_serde::Error>;
}

/// A driver with its parsed configuration.
#[async_trait]
trait Opening: Send {
    async fn open(
        self: Box<Self>,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError>;
}

struct Prepared<'a, D: Driver> {
    driver: &'a D,
    config: D::Config,
}

impl<D: Driver> ErasedDriver for D {
    fn prepare<'a, 'de>(
        &'a self,
        config: Option<Box<dyn erased_serde::Deserializer<'de> + Send + 'de>>,
    ) -> Result<Box<dyn Opening + 'a>, erased_serde::Error> {
        let config = match config {
            None => D::Config::default(),
            Some(mut config) => erased_serde::deserialize(&mut *config)?,
        };
        Ok(Box::new(Prepared { driver: self, config }))
    }
}

#[async_trait]
impl<D: Driver> Opening for Prepared<'_, D> {
    async fn open(
        self: Box<Self>,
        env: Env,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError> {
        self.driver.open(self.config, env, machine).await
    }
}

/// No driver of this name can be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown driver {name:?}; {}", advice_text(.known, .way_out))]
pub struct Unregistered {
    /// The requested name.
    pub name: String,
    /// The names of the registered drivers.
    pub known: Vec<&'static str>,
    /// Advice on how to get the driver, if it exists.
    pub way_out: Option<String>,
}

into_error!(Unregistered, Invalid);

fn advice_text(known: &[&str], way_out: &Option<String>) -> String {
    match (way_out, known) {
        (Some(way_out), _) => way_out.clone(),
        (None, []) => "no drivers are registered".into(),
        (None, known) => format!("available drivers: {}", known.join(", ")),
    }
}

/// Why a driver could not be opened by name.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// No driver of this name.
    #[error(transparent)]
    Unregistered(#[from] Unregistered),
    /// The driver's configuration is invalid.
    #[error("[driver.{driver}]: {problem}")]
    Config {
        /// The driver.
        driver: String,
        /// The problem and its location.
        problem: String,
    },
    /// The driver could not open.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl RegistryError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unregistered(_) | Self::Config { .. } => ErrorKind::Invalid,
            Self::Open(error) => error.kind(),
        }
    }
}

into_error!(RegistryError);
