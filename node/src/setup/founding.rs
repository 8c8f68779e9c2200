//! The genesis of a cluster of driver quorum, and the validators that join it or bring their keys.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use quorate::certificate::{Genesis, Scheme, SigningKey, Validator};
use quorate::setup::files::{GENESIS_FILE, KEY_FILE};
use quorate::setup::{Cluster, Founding, GenesisOptions};
use quorate::{ClusterId, Config, NodeId, builtin};

use crate::exit::Failure;
use crate::nodes::address::NodeAt;
use crate::quorum::change_file::{self, JOIN_FILE};
use crate::setup::card::Card;

/// The driver whose members are validators.
pub(crate) const QUORUM: &str = "quorum";

/// Largest genesis file that is read, in bytes.
const GENESIS_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn default_options() -> GenesisOptions {
    GenesisOptions::new(Config::default().limits.log_time_drift_max)
}

/// Makes the owners of the cards validators of equal power.
pub(crate) fn of_cards(
    cluster: ClusterId,
    cards: &[Card],
    mut choice: GenesisOptions,
) -> Result<Founding, Failure> {
    choice.scheme = cards.first().map_or(choice.scheme, |card| card.validator_key.scheme());
    let keys = cards.iter().map(|card| (card.node.node, &card.validator_key));
    Ok(Founding::new(choice.genesis(cluster, keys)?))
}

/// Reads the genesis, without the validators' keys. Returns `None` if the driver needs none.
///
/// # Errors
///
/// The genesis in the cluster directory is missing or invalid.
pub(crate) fn read(cluster: &Cluster, directory: &Path) -> Result<Option<Founding>, Failure> {
    let genesis = (cluster.driver == QUORUM).then(|| read_genesis(&directory.join(GENESIS_FILE)));
    Ok(genesis.transpose()?.map(Founding::new))
}

/// Generates a key for a joining node, by default in the signature scheme of the genesis.
///
/// # Errors
///
/// The system's random source fails.
pub(crate) fn generate_key(
    founding: &mut Founding,
    node: NodeId,
    scheme: Option<Scheme>,
) -> Result<(), Failure> {
    let scheme = scheme.unwrap_or_else(|| founding.genesis.validators().scheme());
    let key = SigningKey::generate(scheme).map_err(Failure::service)?;
    founding.keys = Arc::new([(node, key)].into());
    Ok(())
}

/// Writes the change file that adds a node into its directory, if it is a validator that joins.
pub(crate) fn write_join(cluster: &Cluster, node: NodeId, directory: &Path) -> Result<(), Failure> {
    let Some(Founding { genesis, keys, .. }) = &cluster.founding else { return Ok(()) };
    let is_founder = genesis.validators().get(node.number()).is_some();
    let Some(key) = keys.get(&node).filter(|_| !is_founder) else { return Ok(()) };
    let at = NodeAt { node, address: cluster.nodes[&node].clone() };
    change_file::write(&directory.join(JOIN_FILE), &change_file::join(genesis, &at, key)?)
}

/// Describes what the founders agree to.
pub(crate) fn describe(genesis: &Genesis) -> String {
    let (validators, frames) =
        (genesis.validators(), if genesis.signed_frames() { "signed" } else { "unsigned" });
    let founder = |Validator { node, power, key }: &Validator| {
        format!("\nfounder  n{node}, power {power}, key {}", HEXLOWER.encode(&key.fingerprint()))
    };
    format!(
        "genesis  {}\nrules    fault model {}, scheme {}, {frames} frames{}",
        HEXLOWER.encode(&genesis.hash()),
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
