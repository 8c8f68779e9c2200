//! The driver of the example `custom_driver` on three nodes.

#[path = "../../../../examples/custom_driver/primary.rs"]
mod primary;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_conformance::until;
use quorate_driver_api::{Engine, EngineDriver, Opening, Output};
use quorate_replicator::{Capabilities, Durability, GroupId, Health, NodeId, Session};

use self::primary::{Primary, Settings};
use crate::cluster::Nodes;
use crate::counter::{Counter, shard};
use crate::suite::{Factory, core_cases};

const LONG: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_pass_the_core_replicator_cases() {
    let factory = Factory::new(3, |nodes, machine| {
        Nodes::with_driver((Primary, Settings {}), nodes as u64, Durability::Disk, machine).open()
    });
    core_cases(factory).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repaired_follower_gets_the_state_of_the_primary() {
    let machine = Box::new(|| Box::<Counter>::default() as _);
    let nodes = Nodes::with_driver((Primary, Settings {}), 3, Durability::Disk, machine);
    let (nodes, follower) = (nodes.open().await, NodeId::new(3));
    // The second repair finds the checkpoint of the first.
    for _ in 0..2 {
        let session = Session::new(nodes.node(follower)).unwrap();
        session.propose(&shard(), "count", LONG).await.unwrap();
        let applied = nodes.node(follower).status().groups[0].applied;
        nodes.stop(follower).await;
        quorate_host::repair(&nodes.path(follower), Some(GroupId::new(0))).unwrap();
        let node = nodes.start(follower).await.unwrap();
        until("the follower is ready", LONG, || node.status(), |it| it.health == Health::Ready)
            .await;
        assert!(node.status().groups[0].checkpoint >= applied);
    }
    nodes.close().await;
}

/// Records the seed of each start, from which the ids of reads are derived.
#[derive(Clone, Debug, Default)]
struct SeedRecorder(Arc<Mutex<Vec<u64>>>);

impl EngineDriver for SeedRecorder {
    const NAME: &'static str = Primary::NAME;
    const CAPABILITIES: Capabilities = Primary::CAPABILITIES;
    type Config = Settings;

    fn open(
        &self,
        settings: &Settings,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        self.0.lock().unwrap().push(opening.seed);
        Primary.open(settings, opening, out)
    }
}

#[tokio::test]
async fn each_start_has_another_seed_although_the_program_repeats_its_own() {
    let driver = (SeedRecorder::default(), Settings {});
    let machine = Box::new(|| Box::<Counter>::default() as _);
    let nodes = Nodes::with_driver(driver, 1, Durability::Memory, machine);
    for _ in 0..2 {
        nodes.start(NodeId::new(1)).await.unwrap();
        nodes.stop(NodeId::new(1)).await;
    }
    let seeds = nodes.driver.0.lock().unwrap();
    assert_ne!(seeds[0], seeds[1]);
}
