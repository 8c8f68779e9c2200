//! Integration tests of the transports over QUIC and TCP.

#[macro_use]
mod protocol;

mod attacks;
mod cluster;
mod conformance;
mod duplicates;
mod foreign_ends;
mod links;
mod outages;
mod shared;

use protocol::Tested;
