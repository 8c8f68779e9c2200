//! The genesis and validator keys of a new cluster of driver quorum.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;

use quorate::certificate::{FaultModel, Genesis, PublicKey, Scheme, SigningKey, Validator, hex};
use quorate::{ClusterId, Config, NodeId, builtin};

use crate::exit::Failure;
use crate::nodes::address::NodeAt;
use crate::quorum::change_file::{self, JOIN_FILE};
use crate::setup::card::Card;
use crate::terminal::output_file::{Access, write_new};

/// The driver whose members are validators.
pub(crate) const QUORUM: &str = "quorum";

/// The genesis, beside the authority and in the directory of each node.
pub(crate) const GENESIS_FILE: &str = "genesis.toml";

/// The signing key of a validator, stored only in its node's directory.
pub(crate) const KEY_FILE: &str = "validator.key";

/// Largest genesis file that is read, in bytes.
const GENESIS_BYTES_MAX: u64 = 1 << 20;

/// The options of `init-cluster` that go into the genesis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GenesisOptions {
    pub(crate) fault_model: FaultModel,
    pub(crate) scheme: Scheme,
    pub(crate) signed_frames: bool,
    /// `None` keeps the default of the genesis.
    pub(crate) rotate_every: Option<NonZeroU64>,
}

impl Default for GenesisOptions {
    fn default() -> Self {
        Self {
            fault_model: FaultModel::Byzantine,
            scheme: Scheme::Ed25519,
            signed_frames: false,
            rotate_every: None,
        }
    }
}

/// The genesis of a new cluster, and the keys of its validators.
#[derive(Clone, Debug)]
pub(crate) struct Founding {
    pub(crate) genesis: Genesis,
    keys: Arc<BTreeMap<NodeId, SigningKey>>,
    /// The founders that have made their own keys.
    pub(crate) cards: Vec<Card>,
}

impl Founding {
    /// Generates a key for each node. The founders become validators of equal power; the other
    /// nodes join later.
    ///
    /// # Errors
    ///
    /// There are too many nodes, or the system's random source fails.
    pub(crate) fn new(
        cluster: ClusterId,
        nodes: impl Iterator<Item = NodeId>,
        founders: &[NodeId],
        choice: GenesisOptions,
    ) -> Result<Self, Failure> {
        let mut keys = BTreeMap::new();
        for node in nodes {
            keys.insert(node, SigningKey::generate(choice.scheme).map_err(Failure::service)?);
        }
        let founding = keys.iter().filter(|(node, _)| founders.contains(node));
        let founding =
            Self::of_keys(cluster, founding.map(|(node, key)| (*node, key.public())), choice)?;
        Ok(Self { keys: Arc::new(keys), ..founding })
    }

    /// Makes the owners of the cards validators of equal power.
    pub(crate) fn of_cards(
        cluster: ClusterId,
        cards: Vec<Card>,
        mut choice: GenesisOptions,
    ) -> Result<Self, Failure> {
        choice.scheme = cards.first().map_or(choice.scheme, |card| card.validator_key.scheme());
        let keys = cards.iter().map(|card| (card.node.node, &card.validator_key));
        let founding = Self::of_keys(cluster, keys, choice)?;
        Ok(Self { cards, ..founding })
    }

    fn of_keys<'a>(
        cluster: ClusterId,
        keys: impl Iterator<Item = (NodeId, &'a PublicKey)>,
        choice: GenesisOptions,
    ) -> Result<Self, Failure> {
        let GenesisOptions { fault_model, scheme, signed_frames, rotate_every } = choice;
        let validators =
            keys.map(|(node, key)| Validator { node: node.number(), power: 1, key: key.clone() });
        let drift = Config::default().limits.log_time_drift_max;
        let drift_ms = u64::try_from(drift.as_millis()).unwrap_or(u64::MAX);
        let validators = validators.collect();
        let genesis = Genesis::new(cluster.bytes(), fault_model, scheme, drift_ms, validators)
            .map_err(Failure::usage)?;
        let genesis = if signed_frames { genesis.with_signed_frames() } else { genesis };
        let genesis = match rotate_every {
            Some(heights) => genesis.with_rotate_every(heights),
            None => genesis,
        };
        Ok(Self::without_keys(genesis))
    }

    /// Wraps only the genesis, which is all that a client needs.
    pub(crate) fn without_keys(genesis: Genesis) -> Self {
        Self { genesis, keys: Arc::default(), cards: Vec::new() }
    }

    /// Generates a key for a joining node, by default in the signature scheme of the genesis.
    ///
    /// # Errors
    ///
    /// The system's random source fails.
    pub(crate) fn joining(
        genesis: Genesis,
        node: NodeId,
        scheme: Option<Scheme>,
    ) -> Result<Self, Failure> {
        let key = SigningKey::generate(scheme.unwrap_or_else(|| genesis.validators().scheme()));
        let keys = [(node, key.map_err(Failure::service)?)].into();
        Ok(Self { keys: Arc::new(keys), ..Self::without_keys(genesis) })
    }

    /// Writes the genesis into a directory.
    pub(crate) fn write_genesis(&self, directory: &Path) -> Result<(), Failure> {
        let path = directory.join(GENESIS_FILE);
        fs::write(&path, self.genesis.to_toml()).map_err(|error| Failure::file(&path, &error))
    }

    /// Writes a node's genesis and key. A joining node also gets the change file that adds it.
    pub(crate) fn write_node(&self, directory: &Path, at: &NodeAt) -> Result<(), Failure> {
        self.write_genesis(directory)?;
        let path = directory.join(KEY_FILE);
        let key = self.keys.get(&at.node).expect("each node of a new cluster has a key");
        write_new(&path, key.to_text().as_bytes(), Access::Secret)
            .map_err(|error| Failure::file(&path, &error))?;
        if self.genesis.validators().get(at.node.number()).is_some() {
            return Ok(());
        }
        change_file::write(&directory.join(JOIN_FILE), &change_file::join(&self.genesis, at, key)?)
    }
}

/// Describes what the founders agree to.
pub(crate) fn describe(genesis: &Genesis) -> String {
    let (validators, frames) =
        (genesis.validators(), if genesis.signed_frames() { "signed" } else { "unsigned" });
    let founder = |Validator { node, power, key }: &Validator| {
        format!("\nfounder  n{node}, power {power}, key {}", hex(&key.fingerprint()))
    };
    format!(
        "genesis  {}\nrules    fault model {}, scheme {}, {frames} frames{}",
        hex(&genesis.hash()),
        genesis.fault_model(),
        validators.scheme(),
        String::from_iter(validators.validators().iter().map(founder))
    )
}

pub(crate) fn read_genesis(path: &Path) -> Result<Genesis, Failure> {
    let wrong = |problem: &dyn std::fmt::Display| {
        Failure::usage(format!("genesis {}: {problem}", path.display()))
    };
    let mut text = String::new();
    let file = File::open(path).map_err(|error| wrong(&error))?;
    file.take(GENESIS_BYTES_MAX).read_to_string(&mut text).map_err(|error| wrong(&error))?;
    toml::from_str(&text).map_err(|error| wrong(&error))
}

/// Permits the node in this directory to found its cluster alone.
pub(crate) fn permit(directory: &Path) -> Result<(), Failure> {
    let key = directory.join(KEY_FILE);
    builtin::permit_founding(&key).map_err(|error| Failure::file(&key, &error))
}
