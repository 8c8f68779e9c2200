//! Clusters, clients and meters that the benchmarks share.

#![allow(dead_code, reason = "each benchmark uses only a part")]

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod contest;
#[path = "../../host/runtime/tests/support/counter.rs"]
mod counter;
pub(crate) mod counting_disk;
pub(crate) mod keys;
pub(crate) mod machine;
pub(crate) mod median;
pub(crate) mod meter;
pub(crate) mod network;
#[path = "../../host/runtime/tests/support/cluster.rs"]
mod nodes;
pub(crate) mod raw_writer;
pub(crate) mod typed;
