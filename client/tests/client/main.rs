//! Integration tests of the client against nodes in this process.

#[path = "support/client_cluster.rs"]
mod client_cluster;
#[path = "../../../host/runtime/tests/support/cluster.rs"]
mod cluster;
#[path = "support/no_peers.rs"]
mod no_peers;
#[path = "../../../host/runtime/tests/support/quorum_cluster.rs"]
mod quorum_cluster;
#[path = "../../../host/runtime/tests/support/raft_cluster.rs"]
mod raft_cluster;
#[path = "support/served.rs"]
mod served;
#[path = "../../../host/runtime/tests/support/suite.rs"]
mod suite;
#[path = "../../../host/runtime/tests/support/volume.rs"]
mod volume;

mod authorizer;
mod confirmed;
mod conformance;
mod dropped;
mod gets;
mod moves;
mod not_serving;
mod proofs;
mod raft;
mod signed;
mod stalled_disk;
mod unknown;
mod watch;
