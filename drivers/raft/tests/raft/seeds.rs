//! Simulates small groups under faults and membership changes.
//!
//! `QUORATE_TEST_BUDGET=long` runs 1,000 seeds per case. `QUORATE_SIM_SEEDS` sets another number.

use std::time::Duration;

use quorate_conformance::EngineFactory;
use quorate_conformance::engine::{
    a_lost_disk_never_votes_again, all_rules_hold_under_mixed_faults,
    group_survives_one_way_partitions, lagging_node_catches_up_after_log_trim,
    members_change_under_faults,
};
use quorate_driver_raft::{RaftConfig, RaftDriver};

/// The group size, and the bytes of log retained for lagging followers.
#[derive(Debug)]
struct Factory(usize, u64);

impl EngineFactory for Factory {
    type Driver = RaftDriver;

    fn nodes(&self) -> usize {
        self.0
    }

    fn driver(&self) -> RaftDriver {
        RaftDriver
    }

    fn config(&self) -> RaftConfig {
        let mut config = RaftConfig::default();
        config.election_timeout = Duration::from_millis(150);
        config.heartbeat_interval = Duration::from_millis(30);
        config.catch_up_bytes = self.1;
        config.snapshot_catch_up_bytes = self.1;
        config.cache_bytes = 0;
        config
    }

    fn changes_members(&self) -> bool {
        true
    }

    fn seeds(&self) -> u64 {
        let seeds = std::env::var("QUORATE_SIM_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
        seeds.unwrap_or_else(|| quorate_conformance::budget(1, 10, 1_000))
    }
}

#[test]
fn three_nodes_recover_with_snapshots() {
    members_change_under_faults(&Factory(3, 0));
    lagging_node_catches_up_after_log_trim(&Factory(3, 0));
}

#[test]
fn five_nodes_recover_from_retained_log() {
    members_change_under_faults(&Factory(5, 1 << 20));
    group_survives_one_way_partitions(&Factory(5, 1 << 20));
}

#[test]
fn four_nodes_survive_a_lost_disk() {
    a_lost_disk_never_votes_again(&Factory(4, 0));
    all_rules_hold_under_mixed_faults(&Factory(4, 0));
}
