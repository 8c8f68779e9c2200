//! Clients with a genesis verify every accept, from any node.
//!
//! The conformance suite runs with one validator, and with four if `QUORATE_TEST_BUDGET=long`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use quorate_certificate::{
    Certificate, ChangeProposal, DecidedFrame, FaultModel, Genesis, Header, SigningKey, Tip,
    ValidatorChange,
};
use quorate_client::{Client, ClientConfig};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_conformance::replicator::{Cluster, replicator};
use quorate_conformance::{until, until_async};
use quorate_driver_quorum::QuorumDriver;
use quorate_replicator::{
    Backend, Bytes, DecidedBatch, Decision, Durability, Frame, FrameId, GroupId, MemberChange,
    Moved, NodeId, ProposeError, ReadError, Rejection, SessionId, ShardKey, Status,
};
use quorate_shard::kv::{Op, ReadOptions};
use tempfile::TempDir;

use crate::client_cluster::ClientCluster;
use crate::cluster::Maker;
use crate::quorum_cluster::{QuorumCluster, new_driver, quorum_config, validators};
use crate::served::Served;
use crate::suite::{Factory, budgeted};

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

const NODES: usize = 4;

/// Returns the genesis and keys shared by all clusters of this size, except the foreign one.
pub(crate) fn validating(nodes: usize) -> &'static (Genesis, Vec<Arc<SigningKey>>) {
    static VALIDATORS: [OnceLock<(Genesis, Vec<Arc<SigningKey>>)>; NODES + 1] =
        [const { OnceLock::new() }; NODES + 1];
    VALIDATORS[nodes].get_or_init(|| validators(nodes as u64, FaultModel::Byzantine))
}

pub(crate) fn found(nodes: u64, durability: Durability, maker: Maker) -> QuorumCluster {
    let (genesis, keys) = validating(nodes as usize);
    let driver = new_driver(genesis, keys);
    QuorumCluster::with_driver((driver, quorum_config()), nodes, durability, maker)
}

/// A client's configuration that names a genesis, and the directory that holds it.
pub(crate) fn trusting(genesis: &Genesis) -> (ClientConfig, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("genesis.toml");
    std::fs::write(&file, genesis.to_toml()).unwrap();
    let mut config = ClientConfig::default();
    config.genesis_file = Some(file);
    (config, directory)
}

fn factory(nodes: usize) -> Factory {
    Factory::new(nodes, async |nodes, machine| {
        let served = Served::open(found, nodes, Durability::Disk, machine).await;
        let (config, _genesis_directory) = trusting(&validating(nodes).0);
        ClientCluster::open(served, config).await
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_verify_keep_the_contract() {
    budgeted(factory(1)).await;
    if quorate_conformance::budget(false, false, true) {
        replicator(factory(NODES)).await;
    }
}

/// How a node lies about its decisions.
#[derive(Clone, Debug)]
enum Lie {
    /// Returns no proof.
    NoProof,
    /// Returns no proof, and only after the client has returned to the leader.
    SlowlyNoProof,
    /// Returns no proof up to this height, like any node that has trimmed its log.
    NoProofUpTo(u64),
    /// Returns a different decided batch.
    OtherBatch,
    /// Returns the position of another frame, and does not propose this one.
    OtherFrame,
    /// Returns a batch that other validators decided.
    ForeignBatch(DecidedBatch),
    /// One signature fewer than a quorum.
    Few,
    /// Alters the batch outside the payloads, which the node does not send.
    Batch,
    /// Withholds validator changes.
    NoChanges,
    /// Gets a write accepted, and answers with this refusal.
    Denial(Result<Decision, ProposeError>),
}

/// A node that reports n1 as the leader, and may lie.
#[derive(Debug)]
struct Node {
    inner: Arc<dyn Backend>,
    lie: Option<Lie>,
}

#[async_trait]
impl Script for Node {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.inner)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        let session = frame.id.serial == FrameId::OPEN;
        if matches!(self.lie, Some(Lie::OtherFrame)) && !session {
            let mut decision = self.inner.propose(other_frame(), within).await?;
            if let Decision::Accept(commit) = &mut decision {
                commit.reply = quorate_replicator::Reply::Known("trust me".into());
            }
            return Ok(decision);
        }
        let answer = self.inner.propose(frame, within).await;
        match &self.lie {
            Some(Lie::Denial(refusal)) if !session => refusal.clone(),
            _ => answer,
        }
    }

    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        let mut batch = self.inner.admin().decided(group, index).await?;
        match &self.lie {
            None | Some(Lie::OtherFrame | Lie::NoChanges | Lie::Denial(_)) => {}
            Some(Lie::NoProofUpTo(last)) if index > *last => {}
            Some(lie @ (Lie::NoProof | Lie::SlowlyNoProof | Lie::NoProofUpTo(_))) => {
                if matches!(lie, Lie::SlowlyNoProof) {
                    tokio::time::sleep(Duration::from_millis(1500)).await;
                }
                return Err(ReadError::NoProof { reason: "it was eaten by the dog".into() });
            }
            Some(Lie::OtherBatch) => batch = self.inner.admin().decided(group, 1).await?,
            Some(Lie::ForeignBatch(theirs)) => batch = theirs.clone(),
            Some(Lie::Few) => {
                let whole = Certificate::decode(&batch.proof).unwrap();
                let few = whole.signatures()[..2].to_vec();
                let few = Certificate::new(whole.height(), whole.round(), *whole.value(), few);
                batch.proof = few.unwrap().encode().into();
            }
            Some(Lie::Batch) => {
                let mut body = batch.body.to_vec();
                // This byte is in the proposer's history hash.
                body[30] ^= 1;
                batch.body = body.into();
            }
        }
        Ok(batch)
    }

    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        match self.lie {
            Some(Lie::NoChanges) => Ok(Vec::new()),
            _ => self.inner.admin().member_batches(group, after).await,
        }
    }

    fn status(&self) -> Status {
        let mut status = self.inner.status();
        // Clients follow the first node.
        status.groups[0].leader = Some(NodeId::new(1));
        status
    }
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

fn other_frame() -> Frame {
    // An opened session can be opened again.
    Frame::open_session(SessionId::new([9; 16]), shard())
}

/// Puts a key without a value.
fn payload(key: &str) -> Bytes {
    Op::put(key.as_bytes(), b"").encode()
}

fn options() -> ReadOptions {
    ReadOptions::default().within(WITHIN)
}

/// Serves two nodes, of which the first lies.
async fn serve(lie: Option<Lie>) -> Served<QuorumDriver> {
    let served = Served::open_kv(found, NODES).await;
    set_lies(&served, &[lie, None]).await;
    served
}

/// Makes the first nodes lie in the given ways.
async fn set_lies(served: &Served<QuorumDriver>, lies: &[Option<Lie>]) {
    for (node, lie) in lies.iter().cloned().enumerate() {
        served.close_endpoint(node).await;
        let inner = served.cluster.node(NodeId::new(node as u64 + 1));
        served.serve_through(node, FakeReplicator::new(Node { inner, lie }));
    }
}

pub(crate) fn was_sent<T>(answer: &Result<T, ProposeError>) -> bool {
    !matches!(answer, Err(ProposeError::Unreachable { .. }))
}

fn node_of(client: &Client) -> NodeId {
    client.backend().status().node
}

/// A batch that four other validators have decided in a cluster of the same name.
async fn foreign_batch() -> DecidedBatch {
    let (_, driver) = crate::quorum_cluster::found(NODES as u64, FaultModel::Byzantine);
    let (machine, durability) = (shards_machine(), Durability::Memory);
    let config = (driver, quorum_config());
    let strangers =
        QuorumCluster::with_driver(config, NODES as u64, durability, machine).open().await;
    let node = strangers.node(NodeId::new(1));
    let decided = node.propose(other_frame(), WITHIN).await.unwrap().accepted().unwrap();
    let batch = node.admin().decided(GroupId::new(0), decided.position.index).await.unwrap();
    Cluster::close(&strangers).await;
    batch
}

fn shards_machine() -> Maker {
    Box::new(|| Box::new(quorate_shard::Shards::builder().build().0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_carry_independently_verifiable_proofs() {
    let served = serve(None).await;
    let (genesis, _) = validating(NODES);
    let (config, _directory) = trusting(genesis);
    let client = served.client_with(config, &[0, 1]).await;
    let session = client.session().unwrap();
    let id = FrameId { session: session.id(), serial: 1 };
    let opened = Frame::open_session(session.id(), shard());
    let opened = client.backend().propose(opened, WITHIN).await.unwrap().accepted().unwrap();
    // Several frames of one batch, and one that is decided already.
    let frames: Vec<_> = (1..=40)
        .map(|serial| Frame::new(FrameId { serial, ..id }, shard(), payload(&serial.to_string())))
        .collect();
    let decided = client.backend().propose_many(frames.clone(), WITHIN).await.unwrap();
    let again = client.backend().propose(frames[3].clone(), WITHIN).await.unwrap();
    assert_eq!(again, decided[3]);
    let commits = decided.into_iter().map(|decision| decision.accepted().unwrap());
    for (serial, commit) in (0..).zip([opened].into_iter().chain(commits)) {
        let file = commit.proof.expect("the client asks for it").to_bytes();
        let shown = DecidedFrame::decode(&file).unwrap().verify(genesis).unwrap();
        assert_eq!((shown.height, shown.frame.slot), (commit.position.index, commit.position.slot));
        assert_eq!((shown.frame.session, shown.frame.serial), (session.id().bytes(), serial));
    }
    // A client without a genesis gets no proof.
    let believing = served.client(&[0, 1]).await;
    let decision = believing.backend().propose(frames[0].clone(), WITHIN).await.unwrap();
    assert_eq!(decision.accepted().unwrap().proof, None);
    for client in [client, believing] {
        client.close().await;
    }
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_leaves_a_lying_node_without_duplicating_writes() {
    let strangers = foreign_batch().await;
    let moved = Moved::to(GroupId::new(0));
    let lies = [
        Lie::NoProof,
        Lie::OtherBatch,
        Lie::OtherFrame,
        Lie::ForeignBatch(strangers),
        Lie::Few,
        Lie::Batch,
        Lie::Denial(Err(ProposeError::SessionEnded)),
        Lie::Denial(Ok(Decision::Reject(Rejection::Refused { reason: moved.to_string() }))),
        Lie::Denial(Ok(Decision::Reject(Rejection::Expired))),
    ];
    for lie in lies {
        println!("{lie:?}");
        let is_denial = matches!(lie, Lie::Denial(_));
        let served = serve(Some(lie)).await;
        let opened = served.cluster.node(NodeId::new(1)).propose(other_frame(), WITHIN).await;
        opened.unwrap().accepted().unwrap();
        let (config, _directory) = trusting(&validating(NODES).0);
        let client = served.client_with(config.clone(), &[0, 1]).await;
        let first = NodeId::new(1);
        until("the client is with the liar", WITHIN, || node_of(&client), |it| *it == first).await;
        let options = quorate_shard::kv::PutOptions::default().within(WITHIN);
        let put = client.kv().put(&shard(), b"key", b"value", options).await.unwrap();
        assert_eq!(put.revision, 1, "it happened once");
        until("the client has left the liar", WITHIN, || node_of(&client), |it| *it != first).await;
        let got = client.kv().get(&shard(), b"key", self::options()).await.unwrap();
        assert_eq!(got.entry.unwrap().value, "value");
        client.close().await;
        if is_denial {
            served.close().await;
            continue;
        }
        // With no other node to try, the outcome is unknown rather than refused.
        let alone = served.client_with(config, &[0]).await;
        let id = FrameId { session: SessionId::new([9; 16]), serial: 1 };
        let frame = Frame::new(id, shard(), payload("unknown"));
        let within = Duration::from_millis(300);
        // A call that ends while the client reconnects has sent nothing.
        let replicator = alone.backend();
        let one = || replicator.propose(frame.clone(), within);
        assert_eq!(until_async("a call", WITHIN, one, was_sent).await, Ok(Decision::Timeout));
        let many = || replicator.propose_many(vec![frame.clone()], within);
        assert_eq!(
            until_async("a call", WITHIN, many, was_sent).await,
            Ok(vec![Decision::Timeout])
        );
        alone.close().await;
        served.close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn true_refusals_are_believed_although_one_node_contradicts_them() {
    let served = serve(None).await;
    let contradiction = Lie::Denial(Ok(Decision::Timeout));
    set_lies(&served, &[None, Some(contradiction), None]).await;
    let (config, _directory) = trusting(&validating(NODES).0);
    for nodes in [&[0, 1, 2][..], &[0]] {
        let client = served.client_with(config.clone(), nodes).await;
        let first = NodeId::new(1);
        until("the client is with the first", WITHIN, || node_of(&client), |it| *it == first).await;
        let (replicator, session) = (client.backend(), SessionId::random().unwrap());
        let frame = |key| Frame::new(FrameId { session, serial: 1 }, shard(), payload(key));
        let unopened = (0..8).map(|_| replicator.propose(frame("one"), WITHIN));
        for answer in futures_util::future::join_all(unopened).await {
            assert_eq!(answer, Err(ProposeError::SessionEnded));
        }
        // Late copies of those frames must not meet an open session.
        let session = SessionId::random().unwrap();
        let frame = |key| Frame::new(FrameId { session, serial: 1 }, shard(), payload(key));
        let frames = vec![Frame::open_session(session, shard()), frame("one"), frame("other")];
        let decided = replicator.propose_many(frames, WITHIN).await.unwrap();
        assert!(decided[1].clone().accepted().is_some(), "{decided:?}");
        assert_eq!(decided[2], Decision::Reject(Rejection::IdReused));
        client.close().await;
    }
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_finds_the_node_that_has_the_proof() {
    find_the_proof(Lie::NoProof, 12).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_finds_the_proof_although_a_node_without_it_is_slow() {
    find_the_proof(Lie::SlowlyNoProof, 6).await;
}

/// Neither the leader nor the second node gives a proof.
async fn find_the_proof(second: Lie, clients: usize) {
    let served = serve(None).await;
    let last = 2;
    set_lies(&served, &[Some(Lie::NoProof), Some(second), None]).await;
    let (config, _directory) = trusting(&validating(NODES).0);
    // The order of the nodes after the leader is random.
    for _ in 0..clients {
        let client = served.client_with(config.clone(), &[0, 1, last]).await;
        let opened = client.backend().propose(other_frame(), WITHIN).await.unwrap();
        assert!(opened.accepted().is_some());
        client.close().await;
    }
    served.close().await;
}

/// The client repeats an old frame whose batch all nodes have trimmed. No node lies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_unprovable_frame_of_a_call_is_unknown() {
    let served = serve(None).await;
    let (config, _directory) = trusting(&validating(NODES).0);
    let client = served.client_with(config.clone(), &[0, 1]).await;
    let session = client.session().unwrap().id();
    let frame = |serial: u64| {
        Frame::new(FrameId { session, serial }, shard(), payload(&serial.to_string()))
    };
    let opened = Frame::open_session(session, shard());
    client.backend().propose(opened, WITHIN).await.unwrap().accepted().unwrap();
    let old = client.backend().propose(frame(1), WITHIN).await.unwrap().accepted().unwrap();
    client.close().await;

    let forgotten = Some(Lie::NoProofUpTo(old.position.index));
    set_lies(&served, &[forgotten.clone(), forgotten]).await;
    let client = served.client_with(config, &[0, 1]).await;
    let decided = client.backend().propose_many(vec![frame(1), frame(2)], WITHIN).await.unwrap();
    assert_eq!(decided[0], Decision::Timeout);
    assert!(decided[1].clone().accepted().is_some(), "{decided:?}");
    let first = NodeId::new(1);
    until("the leader is still followed", WITHIN, || node_of(&client), |it| *it == first).await;
    client.close().await;
    served.close().await;
}

/// The client first verifies against the genesis validators, and then against their successors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_follows_validator_changes() {
    let served = serve(Some(Lie::NoChanges)).await;
    let (genesis, _) = validating(NODES);
    let (config, _directory) = trusting(genesis);
    let put = async |client: &Client, key: &str| {
        let options = quorate_shard::kv::PutOptions::default().within(WITHIN);
        client.kv().put(&shard(), key.as_bytes(), b"value", options).await.unwrap();
    };
    let client = served.client_with(config.clone(), &[0, 1]).await;
    let first = NodeId::new(1);
    until("the client is with the first", WITHIN, || node_of(&client), |it| *it == first).await;
    put(&client, "before").await;
    assert_eq!(node_of(&client), first, "there is no change to be silent about");
    for power in [2, 1] {
        let change = ValidatorChange::Power { node: 4, power };
        let change = ChangeProposal::new(vec![change], Vec::new()).unwrap().encode();
        let operators = (1..=NODES as u64).map(|node| {
            let (node, change) = (served.cluster.node(NodeId::new(node)), change.clone());
            let approve = MemberChange::Approve { change, new: Vec::new() };
            async move { node.admin().change_members(approve, WITHIN).await }
        });
        for approved in futures_util::future::join_all(operators).await {
            approved.unwrap();
        }
        put(&client, "after").await;
        assert_eq!(
            node_of(&client),
            NodeId::new(2),
            "the first does not say who the validators are"
        );
    }
    // The genesis is enough to verify a returned proof, even after validator changes.
    let later = served.client_with(config.clone(), &[1]).await;
    let commit = later.session().unwrap().propose(&shard(), payload("later"), WITHIN).await;
    let file = commit.unwrap().proof.unwrap().to_bytes();
    DecidedFrame::decode(&file).unwrap().verify(genesis).unwrap();
    for client in [client, later] {
        client.close().await;
    }
    // A client with a known change accepts only a history that contains it.
    let changes =
        served.cluster.node(first).admin().member_batches(GroupId::new(0), 0).await.unwrap();
    let newest = Header::decode(&changes.last().unwrap().head).unwrap();
    let known = Tip { height: newest.height, id: newest.id() };
    let mut config = config.clone();
    config.known_changes = vec![known];
    // The first node withholds the changes.
    let client = served.client_with(config.clone(), &[0, 1]).await;
    let decided = client.backend().propose(other_frame(), WITHIN).await.unwrap();
    assert!(decided.accepted().is_some());
    client.close().await;
    let other = Tip { id: [7; 32], ..known };
    let never = Tip { height: known.height + 1_000_000, ..known };
    for (wrong, words) in [(other, "history conflicts"), (never, "cannot prove a validator change")]
    {
        config.known_changes = vec![wrong];
        let error = served.try_client(config.clone(), &[1]).await.unwrap_err().to_string();
        assert!(error.starts_with("known_changes: ") && error.contains(words), "{error}");
    }
    config.genesis_file = None;
    let error = served.try_client(config, &[1]).await.unwrap_err().to_string();
    assert!(error.contains("genesis_file"), "{error}");
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_genesis_fails_on_connect() {
    let served = serve(None).await;
    let key = SigningKey::generate(quorate_certificate::Scheme::Ed25519);
    let validator =
        quorate_certificate::Validator { node: 1, power: 1, key: key.unwrap().public().clone() };
    let (model, scheme) = (FaultModel::Byzantine, quorate_certificate::Scheme::Ed25519);
    let other = Genesis::new([8; 16], model, scheme, 500, vec![validator]).unwrap();
    let (config, _directory) = trusting(&other);
    let error = served.try_client(config, &[0]).await.unwrap_err().to_string();
    assert!(error.contains("genesis.toml: the genesis does not match the cluster"), "{error}");
    let mut config = ClientConfig::default();
    config.genesis_file = Some("nowhere/genesis.toml".into());
    let error = served.try_client(config, &[0]).await.unwrap_err().to_string();
    assert!(error.starts_with("nowhere/genesis.toml: "), "{error}");
    served.close().await;
}
