//! Tests of the `quorate` binary under load and faults.

mod chaos;
#[path = "../common/mod.rs"]
mod common;
mod failover;
mod follower_import;
mod full_disk;
mod kills;
mod quorum;
mod upgrade;
mod watch;
