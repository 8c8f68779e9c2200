//! Integration tests of the transports over QUIC and TCP.

#[macro_use]
mod protocol;

mod attacks;
mod cluster;
mod conformance;
mod duplicates;
mod links;
mod outages;
mod shared;
mod strangers;

use protocol::Tested;
