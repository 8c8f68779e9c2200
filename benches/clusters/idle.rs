//! The CPU and memory cost of idle groups on three nodes.

use std::time::Duration;

use quorate_replicator::Durability;
use tokio::runtime::Runtime;

use crate::common::cluster::{Cluster, Kind, NODES, Spec, target_directory};
use crate::common::meter::{Meter, resident_bytes};

/// The group counts to measure. The difference gives the cost per additional group.
pub(crate) const GROUPS: [u32; 2] = [1, 1000];

/// The time allowed for election activity to die down.
const SETTLING: Duration = Duration::from_secs(10);

/// The length of the measured idle period.
const IDLE: Duration = Duration::from_secs(30);

pub(crate) fn measure(runtime: &Runtime, id: &str, groups: u32) {
    let before = resident_bytes(std::process::id());
    let spec = Spec { groups, ..Spec::new(Kind::Raft, Durability::Memory) };
    let cluster = runtime.block_on(Cluster::open(spec, &target_directory()));
    runtime.block_on(async { tokio::time::sleep(SETTLING).await });
    let meter = Meter::start();
    runtime.block_on(async { tokio::time::sleep(IDLE).await });
    let metered = meter.stop();
    let nodes = NODES as f64;
    let cores = metered.process.as_secs_f64() / metered.wall.as_secs_f64() / nodes;
    let bytes = resident_bytes(std::process::id()).saturating_sub(before) as f64 / nodes;
    println!(
        "{id}: {:.2} % of a core and {:.0} KiB a node ({:.1} KiB a group)",
        cores * 100.0,
        bytes / 1024.0,
        bytes / 1024.0 / f64::from(groups),
    );
    runtime.block_on(cluster.close());
}
