//! Integration tests of the QUIC transport.

#[path = "../cluster/mod.rs"]
mod cluster;

mod certificates;
mod clients;
mod links;
mod membership;
mod outages;
