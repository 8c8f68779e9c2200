//! Integration tests of the QUIC transport.

#[path = "../cluster/mod.rs"]
mod cluster;
#[path = "../shared/mod.rs"]
mod shared;

mod links;
mod outages;

type Tested = quorate_transport_quic::Quic;
