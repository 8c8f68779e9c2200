//! Clients of a cluster that requires signed frames.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use quorate_certificate::{DecidedFrame, FaultModel, Genesis};
use quorate_client::ClientConfig;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_conformance::until_async;
use quorate_driver_quorum::QuorumDriver;
use quorate_replicator::{
    Backend, Decision, Durability, Frame, FrameId, LogTime, NodeId, ProposeError, Session,
    SessionError, ShardKey, Status,
};
use quorate_shard::kv::{Op, PutOptions, ReadOptions};

use crate::cluster::Maker;
use crate::quorum_cluster::{QuorumCluster, found_with, quorum_config};
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

fn validating() -> &'static (Genesis, QuorumDriver) {
    static VALIDATORS: OnceLock<(Genesis, QuorumDriver)> = OnceLock::new();
    VALIDATORS.get_or_init(|| found_with(4, FaultModel::Byzantine, Genesis::with_signed_frames))
}

fn found(nodes: u64, durability: Durability, maker: Maker) -> QuorumCluster {
    let driver = validating().1.clone();
    QuorumCluster::with_driver((driver, quorum_config()), nodes, durability, maker)
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_with_genesis_signs_automatically() {
    let served = Served::open_kv(found, 4).await;
    let (genesis, _) = validating();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("genesis.toml");
    std::fs::write(&file, genesis.to_toml()).unwrap();
    let mut config = ClientConfig::default();
    config.genesis_file = Some(file);
    // Each client uses a different node, so most frames are forwarded.
    for node in 0..4 {
        let client = served.client_with(config.clone(), &[node]).await;
        let (key, options) = (format!("key {node}"), PutOptions::default().within(WITHIN));
        client.kv().put(&shard(), key.as_bytes(), b"value", options).await.unwrap();
        let options = ReadOptions::default().within(WITHIN);
        let got = client.kv().get(&shard(), key.as_bytes(), options).await.unwrap();
        assert_eq!(got.entry.unwrap().value, "value");

        let replicator = client.backend();
        let signer = replicator.signer().unwrap().expect("the genesis wants frames signed");
        let open = signer.open_session(&shard(), &replicator.status()).unwrap();
        replicator.propose(open, WITHIN).await.unwrap().accepted().unwrap();
        let id = |serial| FrameId { session: signer.session(), serial };
        let frame = |it: u64| Frame::new(id(it), shard(), Op::put(&it.to_be_bytes(), b"").encode());
        let mut frames: Vec<_> = (1..=20).map(frame).collect();
        signer.sign(&mut frames).unwrap();
        let decided = replicator.propose_many(frames.clone(), WITHIN).await.unwrap();
        for (frame, decision) in frames.iter().zip(decided) {
            let Decision::Accept(commit) = decision else { panic!("{decision:?}") };
            let proof = commit.proof.expect("it is proved").to_bytes();
            let proof = DecidedFrame::decode(&proof).unwrap();
            let shown = proof.verify(genesis).unwrap();
            assert_eq!(shown.frame.serial, frame.id.serial);
            assert_eq!(shown.frame.payload, frame.payload);
        }
        client.close().await;
    }
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsigned_frame_error_mentions_genesis_file() {
    let served = Served::open_kv(found, 4).await;
    let client = served.client(&[0]).await;
    let refused = client.session().unwrap().propose(&shard(), "x", WITHIN).await;
    let Err(SessionError::Propose(ProposeError::Invalid { reason })) = refused else {
        panic!("{refused:?}")
    };
    assert!(reason.contains("not signed") && reason.contains("genesis_file"), "{reason}");
    client.close().await;
    served.close().await;
}

/// Reports a log time in the future until it has got an open frame, and keeps that frame.
#[derive(Debug)]
struct FastClock(Arc<dyn Backend>, Mutex<Option<Frame>>);

#[async_trait]
impl Script for FastClock {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.0)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        if let kept @ None = &mut *self.1.lock().unwrap() {
            *kept = Some(frame);
            return Ok(Decision::Timeout);
        }
        self.0.propose(frame, within).await
    }

    fn status(&self) -> Status {
        let mut status = self.0.status();
        if self.1.lock().unwrap().is_none() {
            status.groups[0].log_time = LogTime::from_ms(1 << 40);
        }
        status
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_writes_nothing_under_an_id_that_a_node_could_open_later() {
    let served = Served::open_kv(found, 4).await;
    let node =
        FakeReplicator::new(FastClock(served.cluster.node(NodeId::new(1)), Mutex::default()));
    let (session, shard) = (Session::new(Arc::clone(&node) as _).unwrap(), shard());
    let write = || session.propose(&shard, Op::put(b"k", b"").encode(), WITHIN);
    until_async("a write", WITHIN, write, Result::is_ok).await.unwrap();
    assert_ne!(node.1.lock().unwrap().as_ref().unwrap().id.session, session.id());
    served.close().await;
}
