//! The rows in which clients call three server processes: quorate, and etcd if there is one.

mod etcd;
mod grpc;
mod load;
mod quorate;
mod results;
mod store;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::common::keys::BYTES;
use crate::common::meter::Meter;
use crate::interrupt;
use crate::server::Server;
use load::{Operation, Pace, Work};
use results::{Measured, Turn};
use store::Store;

/// The numbers of clients in a closed loop.
const CLIENTS: [usize; 5] = [1, 16, 64, 256, 1024];

/// The requests per second in an open loop.
const RATES: [u32; 3] = [1000, 5000, 20_000];

/// Clients share at most this many connections.
const CONNECTIONS_MAX: usize = 16;

pub(crate) fn measure(bench: &mut Bench) -> Result<()> {
    // The generator leaves half of the cores to the servers.
    let workers = std::thread::available_parallelism()?.get().div_ceil(2);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    let keys = bench.arguments.keys.get();
    let closed = CLIENTS.map(|clients| Pace::Closed { clients });
    let open = RATES.map(|rate| Pace::Open { rate });
    for paces in [&closed[..], &open[..]] {
        for operation in [Operation::Put, Operation::Get] {
            for &pace in paces {
                let id = format!("network {operation} {pace} durability=disk bytes={BYTES}");
                let work = Work { operation, pace, keys };
                bench.row(&id, |bench, directory| row(bench, &runtime, &id, work, directory))?;
            }
        }
    }
    Ok(())
}

/// Measures `work` on new clusters, so that no row depends on those before it.
fn row(bench: &mut Bench, runtime: &Runtime, id: &str, work: Work, directory: &Path) -> Result<()> {
    let connections = work.pace.clients().min(CONNECTIONS_MAX);
    let program = bench.programs.quorate()?;
    let mut stores = vec![quorate::start(runtime, &program, directory, connections)?];
    for (number, other) in bench.programs.compared.iter().enumerate() {
        let directory = directory.join(format!("compared-{number}"));
        std::fs::create_dir(&directory)?;
        let store = quorate::start(runtime, &other.path, &directory, connections)?;
        stores.push(Store { name: other.path.display().to_string(), ..store });
    }
    if let Some(program) = &bench.programs.etcd {
        stores.push(etcd::start(runtime, &program.path, directory, connections)?);
    }
    let time = bench.arguments.time;
    for store in &stores {
        runtime.block_on(load::fill(&store.connections, work.keys))?;
        // An unmeasured turn warms up caches, heaps and congestion windows.
        load::run(runtime, &store.connections, work, time / 2);
    }
    let mut systems: Vec<_> = stores.iter().map(|store| Measured::new(&store.name)).collect();
    for _ in 0..bench.arguments.turns.get() {
        for (store, measured) in stores.iter_mut().zip(&mut systems) {
            interrupt::check()?;
            measured.turns.push(turn(runtime, store, work, time)?);
        }
    }
    results::report(&mut bench.report, id, work, &systems);
    stores.iter().try_for_each(|store| runtime.block_on(store.check_leader()))
}

fn turn(runtime: &Runtime, store: &mut Store, work: Work, time: Duration) -> Result<Turn> {
    let cpu = |store: &Store| store.servers.iter().map(Server::cpu).sum::<Result<Duration>>();
    let (before, meter) = (cpu(store)?, Meter::start());
    let answers = load::run(runtime, &store.connections, work, time);
    let (metered, server_cpu) = (meter.stop(), cpu(store)? - before);
    store.servers.iter_mut().try_for_each(Server::check_running)?;
    let resident_bytes = store.servers.iter().map(Server::resident_bytes).sum();
    Ok(Turn::new(answers, metered, server_cpu, resident_bytes))
}
