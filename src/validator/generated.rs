//! The key and the genesis that a single node generates in its data directory.
//!
//! Their directory is named after the store id. A restore or a driver switch chooses a new id, so
//! the MANIFEST activates the new data and its key in one step.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_driver_api::Founder;
use quorate_driver_quorum::{QuorumConfig, Setup};
use quorate_host::data_dir_info;
use quorate_replicator::SessionId;
use quorate_storage::files::write_new;

use super::error::KeyError;
use crate::Config;
use crate::config::LimitsConfig;

/// Returns the directory of the files. The name is stored, and the host's driver switch knows it.
pub(super) fn path(data_dir: &Path, store: [u8; 16]) -> PathBuf {
    data_dir.join(format!("validator-{:032x}", u128::from_be_bytes(store)))
}

pub(super) fn read(path: &Path) -> Result<Setup, KeyError> {
    let setup = Setup::read(path, &QuorumConfig::default());
    let mut setup = setup.map_err(|source| KeyError::Unusable { source })?;
    setup.founder = Founder::first();
    Ok(setup)
}

/// Generates a key, and a genesis with this node as the only validator.
pub(super) fn random(config: &Config) -> Result<Setup, KeyError> {
    let stored = || Some(data_dir_info(&config.node.data_dir).ok()??.cluster);
    let cluster = match config.node.cluster_id().or_else(stored) {
        Some(cluster) => cluster.bytes(),
        None => SessionId::random().map_err(KeyError::Random)?.bytes(),
    };
    let key = SigningKey::generate(Scheme::Ed25519);
    let key = key.map_err(|error| KeyError::Random(io::Error::other(error)))?;
    let validators = vec![Validator { node: config.node.id, power: 1, key: key.public().clone() }];
    let drift = LimitsConfig::default().log_time_drift_max;
    let drift_ms = u64::try_from(drift.as_millis()).unwrap_or(u64::MAX);
    let genesis = Genesis::new(cluster, FaultModel::Byzantine, key.scheme(), drift_ms, validators);
    Ok(Setup::new(genesis.expect("one validator is a valid set"), Arc::new(key)))
}

/// Generates both files at `path`, durably. A crash leaves both or neither.
pub(super) fn create(config: &Config, path: &Path) -> Result<Setup, KeyError> {
    let setup = random(config)?;
    write(&setup, path)
        .and_then(|()| File::open(&config.node.data_dir)?.sync_all())
        .map_err(|error| KeyError::Write { path: path.to_owned(), error })?;
    tracing::warn!("generated a new key and genesis for a single validator in {}", path.display());
    Ok(setup)
}

fn write(setup: &Setup, path: &Path) -> io::Result<()> {
    let (unfinished, names) = (path.with_extension("tmp"), QuorumConfig::default());
    if unfinished.try_exists()? {
        fs::remove_dir_all(&unfinished)?;
    }
    DirBuilder::new().mode(0o700).create(&unfinished)?;
    for (name, text, mode) in [
        (names.key_file, setup.key.to_text(), 0o600),
        (names.genesis_file, setup.genesis.to_toml(), 0o644),
    ] {
        write_new(&unfinished.join(name), text.as_bytes(), mode)?;
    }
    File::open(&unfinished)?.sync_all()?;
    fs::rename(unfinished, path)
}
