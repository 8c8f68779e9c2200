//! Tests of the `quorate` binary under load and faults.

mod chaos;
#[path = "../common/mod.rs"]
mod common;
mod disk_faults;
mod failover;
mod follower_import;
mod full_disk;
mod killed_import;
mod kills;
mod lifecycle;
mod manual_sizes;
mod quorum;
mod upgrade;
mod watch;
