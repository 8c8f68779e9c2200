//! End-to-end benchmarks of each driver, transport and durability: closed-loop proposals to the
//! leader through `Arc<dyn Backend>`. All nodes run in this process.
//!
//! Each client is a task with its own session and one call in flight. Each call settles the
//! previous one. After criterion's output, a table shows for the same samples the process's CPU
//! time per frame and the load from other processes.
//!
//! The table also shows baselines from the same run. The key-value store is compared with a plain
//! map. A durable `local` node is compared with a file that is written and synced in chunks as
//! large as those of the node's log.

mod bare;
#[path = "../common/mod.rs"]
mod common;
mod replicator;
mod table;

use criterion::{BenchmarkGroup, BenchmarkId, Criterion, Throughput, measurement::WallTime};
use quorate_certificate::Scheme;
use quorate_replicator::Durability;
use tokio::runtime::Runtime;

use crate::common::clients::Call;
use crate::common::cluster::{Cluster, Kind, Spec, target_directory};
use crate::common::contest::Load;
use crate::common::counting_disk::Counted;
use crate::common::keys::{BYTES, KEYS};
use crate::common::machine::Machine;
use crate::common::meter::Meter;
use crate::common::network::Network;
use crate::common::raw_writer::RawWriter;
use crate::table::{Row, Table};

/// The systems, each of which is measured with both durabilities.
const SYSTEMS: [(&str, Kind, Network, Machine); 9] = [
    ("local", Kind::Local, Network::None, Machine::Counter),
    ("local", Kind::Local, Network::None, Machine::Kv),
    ("local", Kind::Local, Network::None, Machine::Typed),
    ("raft", Kind::Raft, Network::Memory, Machine::Counter),
    ("raft", Kind::Raft, Network::Quic, Machine::Counter),
    ("raft", Kind::Raft, Network::Tcp, Machine::Counter),
    ("quorum", Kind::Quorum(Scheme::Ed25519), Network::Memory, Machine::Counter),
    ("quorum", Kind::Quorum(Scheme::Ed25519), Network::Quic, Machine::Counter),
    ("quorum_signed", Kind::SignedFrames, Network::Quic, Machine::Counter),
];

/// The workloads: the number of concurrent calls, and the kind of call.
const CALLS: [(usize, Call); 5] =
    [(1, Call::One), (64, Call::One), (1024, Call::One), (1, Call::Many(64)), (16, Call::Many(64))];

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("threads can be started");
    let mut table = Table::default();
    for (driver, kind, network, machine) in SYSTEMS {
        for durability in [Durability::Memory, Durability::Disk] {
            let spec = Spec { network, machine, ..Spec::new(kind, durability) };
            cluster(&mut criterion, &runtime, &mut table, driver, spec);
        }
    }
    replicator::propose(&mut criterion, &runtime);
    bare_map(&mut criterion, &mut table);
    criterion.final_summary();
    table.print();
}

/// Opens a cluster, and brings its machine to the size at which it is measured.
async fn open(spec: Spec) -> Cluster {
    const MANY: usize = 1000;
    let cluster = Cluster::open(spec, &target_directory()).await;
    if spec.machine == Machine::Typed {
        cluster.activate().await;
    }
    if spec.machine != Machine::Counter {
        let mut clients = cluster.clients(0, 1, Call::Many(MANY)).await;
        clients.run(KEYS / MANY as u64).await;
        clients.close_sessions().await;
    }
    cluster
}

/// Runs all workloads on one cluster, which is opened only if one of its benchmarks is selected.
fn cluster(
    criterion: &mut Criterion,
    runtime: &Runtime,
    table: &mut Table,
    driver: &str,
    spec: Spec,
) {
    let Spec { kind, network, durability, machine, .. } = spec;
    let mut cluster = None;
    for (in_flight, call) in CALLS {
        let (name, frames) = match call {
            Call::Many(frames) => (format!("{driver}::propose_many"), format!(" frames={frames}")),
            _ => (format!("{driver}::{call}"), String::new()),
        };
        let parameters = format!(
            "transport={network} durability={durability} in_flight={in_flight}{frames} \
             bytes={BYTES} machine={machine}"
        );
        let frames = (in_flight * call.count()) as u64;
        let mut group = criterion.benchmark_group(&name);
        group.throughput(Throughput::Elements(frames));
        let mut row = Row::new(format!("{name}/{parameters}"));
        group.bench_function(BenchmarkId::from_parameter(&parameters), |bencher| {
            let cluster = cluster.get_or_insert_with(|| runtime.block_on(open(spec)));
            let disk = &cluster.disks[0];
            let mut clients = runtime.block_on(cluster.clients(0, in_flight, call));
            bencher.iter_custom(|rounds| {
                let synced = disk.counted();
                let meter = Meter::start();
                runtime.block_on(clients.run(rounds));
                let metered = meter.stop();
                row.add(rounds * frames, &metered, disk.counted().since(synced));
                metered.wall
            });
            runtime.block_on(clients.close_sessions());
        });
        group.finish();
        if (kind, durability) == (Kind::Local, Durability::Disk)
            && let Some(bytes) = row.bytes_per_sync()
        {
            let syncs = RawWriter::new(&target_directory(), bytes).syncs_per_second();
            row.compare("raw writer", syncs * row.frames_per_sync());
        }
        table.add(row);
    }
    if let Some(cluster) = cluster {
        runtime.block_on(cluster.close());
    }
}

/// Measures the same puts on a plain, unshared map.
fn bare_map(criterion: &mut Criterion, table: &mut Table) {
    let mut group: BenchmarkGroup<'_, WallTime> = criterion.benchmark_group("btreemap::insert");
    let parameters = format!("keys={KEYS} bytes={BYTES}");
    let mut row = Row::new(format!("btreemap::insert/{parameters}"));
    group.throughput(Throughput::Elements(1024));
    let mut map = None;
    group.bench_function(BenchmarkId::from_parameter(&parameters), |bencher| {
        let map = map.get_or_insert_with(bare::Map::filled);
        bencher.iter_custom(|rounds| {
            let meter = Meter::start();
            map.put(rounds * 1024);
            let metered = meter.stop();
            row.add(rounds * 1024, &metered, Counted::default());
            metered.wall
        });
    });
    group.finish();
    if let Some(rate) = row.rate() {
        table.compare("machine=kv", "bare map", rate);
    }
    table.add(row);
}
