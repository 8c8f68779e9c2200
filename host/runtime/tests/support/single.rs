//! A node without peers, with real threads.

use std::path::Path;
use std::sync::Arc;

use quorate_driver_api::EngineDriver;
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{Backend, Driver, Durability, Env, MonotonicClock, NodeId, StateMachine};
use quorate_storage::SimDisk;

/// Where a single node keeps its data.
pub(crate) enum Storage<'a> {
    Memory,
    Simulated(&'a SimDisk),
    Directory(&'a Path),
}

/// Opens a node that has no peers.
pub(crate) async fn open_single<D: EngineDriver>(
    driver: D,
    storage: Storage<'_>,
    mut config: HostConfig,
    machine: impl StateMachine,
) -> Arc<dyn Backend>
where
    Hosted<D>: Driver<Config: Default>,
{
    let mut env = Env::new(NodeId::new(1), "unused", Arc::new(MonotonicClock::new()), 1);
    match storage {
        Storage::Memory => env.durability = Durability::Memory,
        Storage::Simulated(disk) => config.disk = Some(Arc::new(disk.clone())),
        Storage::Directory(directory) => env.data_dir = directory.into(),
    }
    let table = <Hosted<D> as Driver>::Config::default();
    Hosted::new(driver, config).open(table, env, Box::new(machine)).await.unwrap()
}
