//! A Raft cluster in one process, over the memory transport.

#![allow(dead_code, reason = "each test uses what it needs")]

use std::time::Duration;

use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_replicator::Durability;

use crate::cluster::{Maker, Nodes};

/// Nodes 1 to n, each with a directory of its own.
pub(crate) type RaftCluster = Nodes<RaftDriver>;

/// Returns timeouts that keep elections short but still work on a busy machine.
pub(crate) fn raft_config() -> RaftConfig {
    let mut config = RaftConfig::default();
    config.election_timeout = Duration::from_millis(300);
    config.heartbeat_interval = Duration::from_millis(60);
    config
}

impl RaftCluster {
    pub(crate) fn new(count: u64, durability: Durability, machine: Maker) -> Self {
        Self::with_driver((RaftDriver, raft_config()), count, durability, machine)
    }

    /// Like `new`, for tests with admin requests. These fail at an election and after two election
    /// timeouts, so the timeout must outlast the pauses of an overloaded machine.
    pub(crate) fn steady(count: u64, durability: Durability, machine: Maker) -> Self {
        let mut cluster = Self::new(count, durability, machine);
        cluster.driver_config.election_timeout = Duration::from_secs(4);
        cluster
    }

    /// Like `new`, for a single node. A slow flush does not make it step down and begin a new term.
    pub(crate) fn patient(count: u64, durability: Durability, machine: Maker) -> Self {
        let mut config = raft_config();
        config.election_timeout = Duration::from_secs(60);
        Self::with_driver((RaftDriver, config), count, durability, machine)
    }
}
