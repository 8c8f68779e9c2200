//! Clusters, clients and meters that the benchmarks share.

#![allow(dead_code, reason = "each benchmark uses only a part")]

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod contest;
pub(crate) mod counting_disk;
pub(crate) mod keys;
pub(crate) mod machine;
pub(crate) mod median;
pub(crate) mod meter;
pub(crate) mod network;
pub(crate) mod raw_writer;
pub(crate) mod typed;
