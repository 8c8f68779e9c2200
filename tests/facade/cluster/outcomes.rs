//! Decisions, subscribers and the store agree on what was applied, under every driver.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use quorate::kv::{Compare, Condition, Op, ReadOptions, Scan, Transaction, TransactionOp};
use quorate::plugin::BackendExt as _;
use quorate::testing::{Cluster, LinkFaults};
use quorate::{
    Accepted, Bytes, Consistency, Cursor, Decision, ErrorKind, GroupId, Node, NodeId, Proposal,
    Rejection, Scope, Subscription,
};
use tokio::time::sleep;

use super::{MINUTE, runs, shard};

const MS: Duration = Duration::from_millis(1);

/// The state limit. A few of the largest values fill it.
const STATE_BYTES: u64 = 64 << 10;
const VALUE_BYTES_MAX: usize = 16 << 10;

/// The keys of one namespace.
#[derive(Debug, Default, PartialEq)]
struct Model(BTreeMap<Vec<u8>, Vec<u8>>);

impl Model {
    /// Applies an operation without looking at its conditions, as a subscriber would.
    fn apply(&mut self, payload: &[u8]) {
        let steps = match Op::decode(payload) {
            Ok(Op::Put { key, value, ttl_ms, .. }) => {
                vec![TransactionOp::Put { key, value, ttl_ms }]
            }
            Ok(Op::Delete { key, .. }) => vec![TransactionOp::Delete { key }],
            Ok(Op::Transaction(transaction)) => transaction.then,
            // The state limit is no operation on keys.
            _ => Vec::new(),
        };
        for step in steps {
            match step {
                TransactionOp::Put { key, value, .. } => self.0.insert(key.into(), value.into()),
                TransactionOp::Delete { key } => self.0.remove(key),
                _ => None,
            };
        }
    }

    async fn of_store(node: &Node) -> Self {
        let options = ReadOptions::default().within(MINUTE);
        let page = node.kv().scan(&shard(), &Scan::all(), options).await.unwrap();
        assert!(page.next.is_none());
        Self(page.entries.iter().map(|it| (it.key.to_vec(), it.value.to_vec())).collect())
    }

    /// Returns the length of each value, which a failure can print.
    fn lengths(&self) -> BTreeMap<&[u8], usize> {
        self.0.iter().map(|(key, value)| (&key[..], value.len())).collect()
    }

    #[track_caller]
    fn assert_equals(&self, store: &Self, whose: &str) {
        assert_eq!(self.lengths(), store.lengths(), "{whose} against the store");
        assert!(self == store, "{whose}: a value differs from that of the store");
    }
}

/// A subscriber to all frames of a node.
struct Recorder(Subscription, Arc<Mutex<Vec<Accepted>>>);

impl Recorder {
    async fn start(node: &Node) -> Self {
        let frames = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&frames);
        let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |batch, _| {
            recorded.lock().unwrap().extend_from_slice(batch);
            Ok(())
        });
        Self(subscribed.await.unwrap(), frames)
    }

    /// Returns all frames that were accepted before this call.
    async fn finish(self, node: &Node) -> Vec<Accepted> {
        for shard in node.backend().shard_of_each_group() {
            let newest = node.replicator().read_barrier(&shard, Consistency::Linearizable, MINUTE);
            self.0.wait_handled(newest.await.unwrap()).await.unwrap();
        }
        std::mem::take(&mut self.1.lock().unwrap())
    }
}

async fn start((driver, size, seed): (&str, u64, u64), groups: u32) -> Cluster {
    let builder = Cluster::builder(driver, size).seed(seed).configure(move |config| {
        (config.shard.groups, config.retain.age) = (groups, 60 * MINUTE);
    });
    let cluster = builder.start().await.unwrap();
    cluster.hub().set_faults(&LinkFaults::none().delay(MS..=20 * MS).loss(0.02)).unwrap();
    cluster
}

fn any_node<'a>(cluster: &'a Cluster, random: &mut Rng) -> &'a Node {
    cluster.node(random.choice(cluster.ids()).unwrap())
}

fn any_operation(random: &mut Rng) -> Bytes {
    let (key, other) = (&[random.u8(..8)][..], &[random.u8(..8)][..]);
    let value = &vec![random.u8(..); random.usize(..VALUE_BYTES_MAX)][..];
    let conditions = [Condition::Missing, Condition::Exists, Condition::Revision(random.u64(..20))];
    let condition = random.choice(conditions).unwrap();
    let operation = match random.u8(..10) {
        0..4 => Op::put(key, value),
        4 => Op::put(b"", value),
        5 => Op::delete(key),
        6 => Op::Delete { key, condition: Some(condition) },
        7 => Op::Put { key, value, ttl_ms: None, condition: Some(condition) },
        _ => Op::Transaction(Transaction {
            compare: vec![Compare { key: other, condition }],
            then: vec![
                TransactionOp::Delete { key: other },
                TransactionOp::Put { key, value, ttl_ms: None },
            ],
            otherwise: Vec::new(),
        }),
    };
    operation.encode()
}

#[tokio::test(start_paused = true)]
async fn subscribers_and_proposers_see_exactly_what_the_store_has_applied() {
    for run @ (_, size, seed) in runs() {
        let (mut cluster, random) =
            (start(run, 1 + seed as u32 % 2).await, &mut Rng::with_seed(seed));
        let (first, last) = (cluster.shared_node(NodeId::new(1)), NodeId::new(size));
        first.kv().set_state_limit(STATE_BYTES, MINUTE).await.unwrap();
        let (live, mut accepted) = (Recorder::start(&first).await, Model::default());
        let checkpoint_at = random.usize(..60);
        for step in 0..60 {
            let proposal = Proposal::new(&shard(), any_operation(random)).within(MINUTE);
            match any_node(&cluster, random).replicator().propose(&proposal).await.unwrap() {
                Decision::Accept(_) => accepted.apply(proposal.payload()),
                Decision::Reject(Rejection::NotApplied { .. }) => {}
                other => panic!("{other:?}"),
            }
            if step == checkpoint_at {
                cluster.node(last).checkpoint(MINUTE).await.unwrap();
            }
        }
        let put =
            |key: u8| Op::put(&[key], &vec![key; random.usize(..VALUE_BYTES_MAX / 2)]).encode();
        let (puts, mut stored) = (Vec::from_iter((100..101 + seed as u8 % 16).map(put)), 0);
        let payloads = puts.iter().map(|put| (shard(), put.clone()));
        let call = first.propose_all(payloads, MINUTE, |index, outcome| {
            if outcome.is_ok() {
                accepted.apply(&puts[index]);
                stored += 1;
            }
        });
        assert_eq!(call.await.is_ok(), stored == puts.len());

        let store = Model::of_store(&first).await;
        let assert_delivered = |frames: Vec<Accepted>, whose| {
            let mut model = Model::default();
            frames.iter().for_each(|it| model.apply(&it.frame.payload));
            model.assert_equals(&store, whose);
        };
        accepted.assert_equals(&store, "the proposer");
        assert_delivered(live.finish(&first).await, "a live subscriber");
        drop(first);
        // The marks of refused frames now come from a checkpoint, and from the replay after it.
        cluster.node(last).ready(MINUTE).await.unwrap();
        cluster.crash(last).await;
        cluster.restart(last).await.unwrap();
        let restarted = cluster.node(last);
        assert_delivered(
            Recorder::start(restarted).await.finish(restarted).await,
            "a late subscriber",
        );
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_proposal_has_one_decision_across_nodes_and_moves() {
    for run @ (_, size, seed) in runs() {
        let (cluster, mut random) = (&start(run, 2).await, Rng::with_seed(seed));
        let first = cluster.node(NodeId::new(1));
        first
            .propose(&first.frame(&shard(), Op::put(b"first", b"").encode()).within(MINUTE))
            .await
            .unwrap()
            .into_result()
            .unwrap();
        let recorder = Recorder::start(first).await;
        // Two proposals compete for each key. A second application of the winner would conflict.
        let proposals = Vec::from_iter((0..12_u8).map(|number| {
            let (key, value, condition) = (&[number / 2], &[number], Some(Condition::Missing));
            Proposal::new(&shard(), Op::Put { key, value, ttl_ms: None, condition }.encode())
        }));
        let repeat = async |proposal: &Proposal, mut random: Rng| {
            let mut decisions = Vec::new();
            for _ in 0..6 {
                sleep(random.u32(..600) * MS).await;
                let hasty = proposal.clone().within(random.u32(..150) * MS);
                decisions.extend(any_node(cluster, &mut random).propose(&hasty).await);
            }
            decisions
        };
        let callers = proposals.iter().chain(&proposals).map(|it| repeat(it, random.fork()));
        let callers = join_all(callers);
        let mut fault_random = random.fork();
        let partition = async {
            sleep(fault_random.u32(..1500) * MS).await;
            cluster.partition(&[NodeId::new(fault_random.u64(1..=size))]);
            sleep(fault_random.u32(..3000) * MS).await;
            cluster.heal();
        };
        let moves = async {
            for number in [0, 1, 0, 1] {
                sleep(random.u32(..500) * MS).await;
                first.moves().move_to(&shard(), GroupId::new(number), 5 * MINUTE).await.unwrap();
            }
        };
        let (decisions, (), ()) = tokio::join!(callers, partition, moves);

        let mut finals = Vec::new();
        for proposal in &proposals {
            let patient = proposal.clone().within(MINUTE);
            finals.push(any_node(cluster, &mut random).propose(&patient).await.unwrap());
        }
        for (decisions, last) in decisions.iter().zip(finals.iter().cycle()) {
            assert!(
                decisions.iter().all(|it| it == last || *it == Decision::Timeout),
                "{decisions:?}, and then {last:?}"
            );
        }
        let (frames, mut winners) = (recorder.finish(first).await, 0);
        for (proposal, last) in proposals.iter().zip(finals) {
            let delivered = frames.iter().filter(|it| it.frame.payload == proposal.payload());
            let delivered = Vec::from_iter(delivered.map(|it| it.position));
            assert_eq!(delivered, Vec::from_iter(last.accepted().map(|it| it.position)));
            winners += delivered.len();
        }
        assert_eq!(winners, proposals.len() / 2);
    }
}

#[tokio::test(start_paused = true)]
async fn full_store_rejects_a_put_and_fails_propose_all() {
    let cluster = start(("local", 1, 0), 1).await;
    let node = cluster.node(NodeId::new(1));
    node.kv().set_state_limit(STATE_BYTES, MINUTE).await.unwrap();
    let put = |key: u8| Op::put(&[key], &[7; 1000]).encode();
    let all = node.propose_all((0..200).map(|key| (shard(), put(key))), MINUTE, |_, _| {});
    let error = all.await.unwrap_err();
    assert_eq!((error.kind(), error.may_commit()), (ErrorKind::Full, false));
    let decision = node.propose(&node.frame(&shard(), put(200))).await.unwrap();
    assert!(
        matches!(&decision, Decision::Reject(why) if why.kind() == ErrorKind::Full),
        "{decision:?}"
    );
}
