//! The genesis and validator keys of a new cluster of driver quorum.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::{FaultModel, Genesis, PublicKey, Scheme, SigningKey, Validator};
use quorate_replicator::{ClusterId, NodeId};

use crate::setup::error::SetupError;

/// The choices that go into a genesis.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct GenesisOptions {
    /// The faults to tolerate.
    pub fault_model: FaultModel,
    /// The signature scheme of the validators.
    pub scheme: Scheme,
    /// Whether clients must sign their calls even under [`FaultModel::Crash`].
    pub signed_frames: bool,
    /// The heights after which a proposer rotates. `None` keeps the default of the genesis.
    pub rotate_every: Option<NonZeroU64>,
    log_time_drift_max: Duration,
}

impl GenesisOptions {
    /// Returns the defaults. The log time may run ahead of correct clocks by the given duration.
    pub const fn new(log_time_drift_max: Duration) -> Self {
        Self {
            fault_model: FaultModel::Byzantine,
            scheme: Scheme::Ed25519,
            signed_frames: false,
            rotate_every: None,
            log_time_drift_max,
        }
    }

    /// Returns the genesis in which the owners of `keys` are validators of equal power.
    ///
    /// # Errors
    ///
    /// There are too many keys, or they do not fit the scheme.
    pub fn genesis<'a>(
        self,
        cluster: ClusterId,
        keys: impl Iterator<Item = (NodeId, &'a PublicKey)>,
    ) -> Result<Genesis, SetupError> {
        let Self { fault_model, scheme, signed_frames, rotate_every, log_time_drift_max } = self;
        let validators =
            keys.map(|(node, key)| Validator { node: node.number(), power: 1, key: key.clone() });
        let drift_ms = u64::try_from(log_time_drift_max.as_millis()).unwrap_or(u64::MAX);
        let validators = validators.collect();
        let genesis = Genesis::new(cluster.bytes(), fault_model, scheme, drift_ms, validators)
            .map_err(SetupError::argument)?;
        let is_signed = signed_frames || fault_model == FaultModel::Byzantine;
        let genesis = if is_signed { genesis.with_signed_frames() } else { genesis };
        Ok(match rotate_every {
            Some(heights) => genesis.with_rotate_every(heights),
            None => genesis,
        })
    }
}

/// The genesis of a cluster, and the keys of its new validators.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Founding {
    /// The genesis.
    pub genesis: Genesis,
    /// Empty if the validators have their own keys.
    pub keys: Arc<BTreeMap<NodeId, SigningKey>>,
}

impl Founding {
    /// Wraps a genesis, without keys.
    pub fn new(genesis: Genesis) -> Self {
        Self { genesis, keys: Arc::default() }
    }
}
