//! A validator serves proofs of decided batches from memory, from the log and after a restart.

use std::time::Duration;

use quorate_certificate::{Decided, FaultModel, ValidatorHistory};
use quorate_conformance::replicator::Cluster;
use quorate_replicator::{
    Backend, Consistency, Durability, Frame, GroupId, NodeId, ReadError, SessionId,
};

use crate::counter::{Counter, frame, shard};
use crate::quorum_cluster::{QuorumCluster, found, quorum_config};

const WITHIN: Duration = Duration::from_secs(60);
const GROUP: GroupId = GroupId::new(0);

/// Each frame gets its own batch, which makes more batches than the core caches.
const FRAMES: u64 = 300;

/// Verifies the proof of every height up to `last`. Returns the first read error.
async fn prove(
    node: &dyn Backend,
    validators: &ValidatorHistory,
    last: u64,
) -> Result<(), ReadError> {
    for index in 1..=last {
        let batch = node.admin().decided(GROUP, index).await?;
        let decided = Decided { header: &batch.head, body: &batch.body, certificate: &batch.proof };
        assert_eq!(validators.verify(decided).unwrap().height, index);
    }
    Ok(())
}

fn reason(error: ReadError) -> String {
    match error {
        ReadError::NoProof { reason } => reason,
        error => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_decided_batch_is_proved_as_long_as_the_log_has_it() {
    for durability in [Durability::Memory, Durability::Disk] {
        let (genesis, driver) = found(1, FaultModel::Byzantine);
        let validators = ValidatorHistory::new(&genesis, 0);
        let config = (driver, quorum_config());
        let machine = Box::new(|| Box::<Counter>::default() as _);
        let cluster = QuorumCluster::with_driver(config, 1, durability, machine).open().await;
        let node = cluster.node(NodeId::new(1));
        let session = SessionId::new([1; 16]);
        let opened = Frame::open_session(session, shard());
        node.propose(opened, WITHIN).await.unwrap().accepted().unwrap();
        let mut last = 0;
        for serial in 1..=FRAMES {
            let frame = frame(session, serial, serial, vec![7; 100]);
            let commit = node.propose(frame, WITHIN).await.unwrap().accepted().unwrap();
            assert_eq!(commit.proof, None, "a caller in the process trusts its node");
            last = commit.position.index;
        }
        assert!(last > FRAMES, "a batch for each frame");
        prove(&*node, &validators, last).await.unwrap();
        for index in [0, last + 1] {
            let message = reason(node.admin().decided(GROUP, index).await.unwrap_err());
            assert!(message.contains("is not decided"), "{message}");
        }
        let message = reason(node.admin().decided(GroupId::new(7), 1).await.unwrap_err());
        assert!(message.contains("there is no g7"), "{message}");
        assert_eq!(node.admin().member_batches(GROUP, 0).await, Ok(Vec::new()));
        if durability == Durability::Disk {
            drop(node);
            assert!(cluster.restart(0).await);
            let node = cluster.node(NodeId::new(1));
            node.read_barrier(&shard(), Consistency::Linearizable, WITHIN).await.unwrap();
            prove(&*node, &validators, last).await.unwrap();
        }
        Cluster::close(&cluster).await;
    }
}
