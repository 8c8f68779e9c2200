//! End-to-end benchmarks of three Raft nodes and of four validators in one process, compared with
//! one local node on the same workload.
//!
//!     cargo bench --bench clusters -- [row name filter [system to measure alone]]
//!
//! Systems take turns on each workload, so that background load affects them equally. The table
//! shows medians, and ratios computed within each turn. See `benches/peers` for a comparison with
//! other Raft implementations.

#[path = "../common/clients.rs"]
mod clients;
#[path = "../common/cluster.rs"]
mod cluster;
#[path = "../common/contest.rs"]
mod contest;
#[path = "../common/counting_disk.rs"]
mod counting_disk;
mod idle;
mod machine;
#[path = "../common/meter.rs"]
mod meter;
mod suite;

fn main() {
    suite::run(|_, _| None);
}
