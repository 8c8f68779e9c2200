//! Shared code of the simulations of whole nodes, which run the real host in tokio's paused time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_driver_quorum::simulation::Signatures;
use quorate_driver_quorum::{QuorumDriver, Setup};
use quorate_replicator::{Clock, NodeId};
use tokio::time::Instant;

use crate::node::CLUSTER;

/// How far the timestamp of a batch may run ahead of a validator's clock.
const DRIFT_MS: u64 = 500;

/// The time of the runtime, since the start of a process.
#[derive(Debug)]
pub(crate) struct ProcessClock {
    pub(crate) began: Instant,
    pub(crate) calendar: SystemTime,
}

impl Clock for ProcessClock {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn calendar(&self) -> SystemTime {
        self.calendar + self.now()
    }

    fn follows_runtime(&self) -> bool {
        true
    }
}

pub(crate) fn key(id: NodeId) -> SigningKey {
    const ED25519: u8 = 1;
    let bytes = [vec![ED25519], id.number().to_le_bytes().repeat(4)].concat();
    SigningKey::from_bytes(&bytes).expect("any 32 bytes are a secret key")
}

/// Returns the genesis of these validators.
pub(crate) fn genesis(founders: &[NodeId], model: FaultModel) -> Genesis {
    let validator =
        |id: &NodeId| Validator { key: key(*id).public().clone(), node: id.number(), power: 1 };
    let validators = founders.iter().map(validator).collect();
    Genesis::new(CLUSTER, model, Scheme::Ed25519, DRIFT_MS, validators).expect("it is valid")
}

/// Returns the driver of the founders, and of the nodes that may join them.
pub(crate) fn validators(
    founders: &[NodeId],
    spares: &[NodeId],
    model: FaultModel,
) -> QuorumDriver {
    let (genesis, signatures) = (genesis(founders, model), Signatures::default());
    let setup = |id| signatures.of(Setup::new(genesis.clone(), Arc::new(key(id))));
    QuorumDriver::with_setups(founders.iter().chain(spares).map(|id| (*id, setup(*id))))
}

/// Runs a future on a runtime of its own, with one thread and paused time.
pub(crate) fn in_paused_time<T>(run: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs nothing from the system").block_on(run)
}
