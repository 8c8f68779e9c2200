//! Compares quorate's Raft with other implementations, taking turns on the same workload.
//!
//!     cargo run --release --manifest-path benches/peers/Cargo.toml -- [part of a row's name]
//!
//! The rows and most source files are shared with `benches/clusters`.

#[path = "../../common/clients.rs"]
mod clients;
#[path = "../../common/cluster.rs"]
mod cluster;
#[path = "../../common/contest.rs"]
mod contest;
#[path = "../../common/counting_disk.rs"]
mod counting_disk;
#[path = "../../clusters/idle.rs"]
mod idle;
#[path = "../../clusters/machine.rs"]
mod machine;
#[path = "../../common/meter.rs"]
mod meter;
mod openraft_cluster;
mod openraft_store;
#[path = "../../clusters/suite.rs"]
mod suite;

fn main() {
    suite::run(openraft_cluster::entrant);
}
