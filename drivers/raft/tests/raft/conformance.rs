//! Runs the engine conformance suite against Raft.

use std::time::Duration;

use quorate_conformance::EngineFactory;
use quorate_conformance::engine::{
    CASES, an_offered_batch_is_decided, engine, lost_state_is_replaced_by_a_snapshot,
};
use quorate_driver_raft::{RaftConfig, RaftDriver};

/// The group size, and how much the nodes cache and retain for lagging followers.
#[derive(Debug)]
struct Factory(usize, Retention);

#[derive(Debug, PartialEq, Eq)]
enum Retention {
    Default,
    /// Lagging followers need log reads or snapshots.
    Nothing,
}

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
        config.election_timeout = Duration::from_millis(200);
        config.heartbeat_interval = Duration::from_millis(40);
        if self.1 == Retention::Nothing {
            config.cache_bytes = 0;
            config.catch_up_bytes = 0;
            config.snapshot_catch_up_bytes = 0;
        }
        config
    }

    fn changes_members(&self) -> bool {
        true
    }

    fn seeds(&self) -> u64 {
        quorate_conformance::budget(1, 5, 100)
    }
}

/// Runs the suite. The quick budget runs only two cases, except for the usual cluster size.
fn check(factory: Factory) {
    if quorate_conformance::budget(factory.0 != 3, false, false) {
        an_offered_batch_is_decided(&factory);
        lost_state_is_replaced_by_a_snapshot(&factory);
    } else {
        assert_eq!(engine(factory), CASES);
    }
}

macro_rules! groups {
    ($($name:ident: $nodes:expr, $retention:ident;)*) => {
        $(#[test]
        fn $name() {
            check(Factory($nodes, Retention::$retention));
        })*
    };
}

groups! {
    one_node_passes: 1, Default;
    two_nodes_pass: 2, Default;
    three_nodes_pass: 3, Default;
    four_nodes_pass: 4, Default;
    five_nodes_pass: 5, Default;
    six_nodes_pass: 6, Default;
    seven_nodes_pass: 7, Default;
    three_nodes_pass_without_retention: 3, Nothing;
    four_nodes_pass_without_retention: 4, Nothing;
}
