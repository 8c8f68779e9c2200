//! How a test cluster opens each of its nodes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Clock, Error, NodeId, Registry, Transport};
use quorate_shard::ShardsBuilder;
use quorate_storage::SimDisk;

use super::clock::TokioClock;
use crate::drivers::host_config;
use crate::{Config, Drivers, NodeBuilder, builtin};

/// The smallest segments that a log allows. A simulated disk holds each of them twice in memory.
const SEGMENT_BYTES: u64 = 8 << 20;

type AddShards = Box<dyn Fn(NodeId, ShardsBuilder) -> ShardsBuilder + Send + Sync>;
type ChangeSettings = Box<dyn Fn(&mut Config) + Send + Sync>;
type MakeTransport = Box<dyn Fn(Arc<dyn Transport>) -> Arc<dyn Transport> + Send + Sync>;
type MakeClock = Box<dyn Fn(NodeId) -> Arc<dyn Clock> + Send + Sync>;

pub(super) struct Recipe {
    driver: String,
    pub(super) size: u64,
    pub(super) seed: u64,
    pub(super) shards: Vec<AddShards>,
    pub(super) settings: Vec<ChangeSettings>,
    pub(super) clock: MakeClock,
    pub(super) drivers: Drivers,
    pub(super) transport: MakeTransport,
}

impl Recipe {
    pub(super) fn new(driver: &str, size: u64) -> Self {
        let clock: MakeClock = Box::new(|_| Arc::new(TokioClock::new()));
        Self {
            driver: driver.into(),
            size,
            seed: 0,
            shards: Vec::new(),
            settings: Vec::new(),
            clock,
            drivers: builtin::drivers(),
            transport: Box::new(|memory| memory),
        }
    }

    pub(super) fn founders(&self) -> impl Iterator<Item = NodeId> {
        (1..=self.size).map(NodeId::new)
    }

    /// Returns the builder of a node, which lacks only the transport.
    pub(super) fn builder(&self, id: NodeId, disk: SimDisk) -> Result<NodeBuilder, Error> {
        // The path appears only in messages.
        let mut config = Config::in_dir(format!("simulated/{id}"));
        (config.node.id, config.node.founders) = (id.number(), (1..=self.size).collect());
        (config.node.open_within, config.driver.kind) = (Duration::ZERO, self.driver.clone());
        (config.log.segment_bytes, config.log.spares) = (SEGMENT_BYTES, 1);
        self.settings.iter().for_each(|change| change(&mut config));
        self.drivers.registry(&config).check(&config.driver.kind)?;

        let mut host = host_config(&config);
        host.disk = Some(Arc::new(disk));
        host.is_disk_simulated = true;
        let shards = self.shards.iter().fold(builtin::shards(), |shards, add| add(id, shards));
        let registry = Registry::new();
        #[cfg(feature = "quorum")]
        let registry = registry.with(quorate_host::Hosted::new(self.validator(id), host.clone()));
        let registry = self.drivers.register(&config, &host, registry);
        let builder = NodeBuilder::new(config).registry(registry);
        Ok(builder.shards(shards).clock((self.clock)(id)))
    }

    /// Returns the driver of a validator. The keys are fixed, because the genesis must repeat.
    #[cfg(feature = "quorum")]
    fn validator(&self, id: NodeId) -> quorate_driver_quorum::QuorumDriver {
        use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
        use quorate_driver_quorum::{QuorumDriver, Setup};

        const ED25519: u8 = 1;
        const DRIFT_MS_MAX: u64 = 500;
        let key = |id: NodeId| {
            let bytes = [vec![ED25519], id.number().to_le_bytes().repeat(4)].concat();
            SigningKey::from_bytes(&bytes).expect("any 32 bytes are a secret key")
        };
        let validator =
            |id| Validator { key: key(id).public().clone(), node: id.number(), power: 1 };
        let validators = self.founders().map(validator).collect();
        let model = if self.size >= 4 { FaultModel::Byzantine } else { FaultModel::Crash };
        let genesis = Genesis::new([1; 16], model, Scheme::Ed25519, DRIFT_MS_MAX, validators);
        let genesis = genesis.expect("the validators are few and distinct");
        QuorumDriver::with_setups([(id, Setup::new(genesis, Arc::new(key(id))))])
    }
}

impl fmt::Debug for Recipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { driver, size, seed, .. } = self;
        write!(f, "{size} nodes with driver {driver} and seed {seed}")
    }
}
