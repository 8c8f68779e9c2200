//! Integration tests of nodes with real threads and files.

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/counter.rs"]
mod counter;
#[path = "../support/gated.rs"]
mod gated;
#[path = "../support/over_quic.rs"]
mod over_quic;
#[path = "../support/quorum_cluster.rs"]
mod quorum_cluster;
#[path = "../support/raft_cluster.rs"]
mod raft_cluster;
#[path = "../support/single.rs"]
mod single;
#[path = "../support/stallable.rs"]
mod stallable;
#[path = "../support/suite.rs"]
mod suite;
#[path = "../support/volume.rs"]
mod volume;

mod backups;
mod checkpoints;
mod conformance;
mod evidence;
mod example_driver;
mod faults;
mod groups;
mod inline_rounds;
mod lifecycle;
mod metrics;
mod proofs;
mod quorum_conformance;
mod quorum_quic;
mod raft_conformance;
mod raft_faults;
mod raft_members;
mod raft_quic;
mod signed;
mod small_volume;
mod snapshots;
mod snapshots_quorum;
mod snapshots_raft;
mod soak;
mod switch;
mod upgrade;
