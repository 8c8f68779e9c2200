//! The rows in which clients call server processes: quorate, and etcd if there is one.

pub(crate) mod etcd;
pub(crate) mod grpc;
mod load;
pub(crate) mod quorate;
mod results;
mod rows;
pub(crate) mod store;
pub(crate) mod tls;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::common::meter::Meter;
use crate::interrupt;
use crate::server::Server;
use load::Work;
use results::{Measured, Turn};
use rows::{Row, Setup, System};
use store::Store;

/// Clients share at most this many connections.
const CONNECTIONS_MAX: usize = 16;

pub(crate) fn measure(bench: &mut Bench) -> Result<()> {
    // The generator leaves half of the cores to the servers.
    let workers = std::thread::available_parallelism()?.get().div_ceil(2);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    for row in rows::all(bench.arguments.keys.get()) {
        bench.row(&row.id, |bench, directory| measure_row(bench, &runtime, &row, directory))?;
    }
    Ok(())
}

/// Measures a row on new clusters, so that it does not depend on those before it.
fn measure_row(bench: &mut Bench, runtime: &Runtime, row: &Row, directory: &Path) -> Result<()> {
    let (mut stores, mut systems) = (Vec::new(), Vec::new());
    for setup in &row.setups {
        for (name, program) in programs(bench, setup)? {
            let directory = directory.join(stores.len().to_string());
            std::fs::create_dir(&directory)?;
            let connections = setup.work.pace.clients().min(CONNECTIONS_MAX);
            stores.push(match setup.system {
                System::Quorate(cluster) => {
                    quorate::start(runtime, &program, &directory, cluster, connections)?
                }
                System::Etcd { has_tls } => {
                    etcd::start(runtime, &program, &directory, has_tls, connections)?
                }
            });
            systems.push(Measured::new(name, setup.work));
        }
    }
    let time = bench.arguments.time;
    for (store, measured) in stores.iter().zip(&systems) {
        runtime.block_on(load::fill(&store.connections, measured.work))?;
        // An unmeasured turn warms up caches, heaps and congestion windows.
        load::run(runtime, &store.connections, measured.work, time / 2);
    }
    for _ in 0..bench.arguments.turns.get() {
        for (store, measured) in stores.iter_mut().zip(&mut systems) {
            interrupt::check()?;
            measured.turns.push(turn(runtime, store, measured.work, time)?);
        }
    }
    results::report(&mut bench.report, row, &systems);
    for (store, Measured { name, .. }) in stores.iter().zip(&systems) {
        // A follower's figures would be worse.
        let leads = runtime.block_on(store.connections[0].leads())?;
        ensure!(leads, "the leader of {name} changed; measure the row again");
    }
    Ok(())
}

/// Returns the programs that run a setup, each with the name of its line.
fn programs(bench: &mut Bench, setup: &Setup) -> Result<Vec<(String, PathBuf)>> {
    let name = &setup.name;
    if let System::Etcd { .. } = setup.system {
        return Ok(bench.programs.etcd.iter().map(|it| (name.clone(), it.path.clone())).collect());
    }
    let mut programs = vec![(name.clone(), bench.programs.quorate()?)];
    let compared = bench.programs.compared.iter().map(|it| it.path.clone());
    programs.extend(compared.map(|path| (format!("{name} ({})", path.display()), path)));
    Ok(programs)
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
