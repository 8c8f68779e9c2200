//! `propose_all` applies frames once and in order, and its reports are true, whatever fails.

use std::cell::Cell;
use std::sync::mpsc;
use std::time::Duration;

use quorate::kv::Op;
use quorate::shard::{Rules, ShardView};
use quorate::testing::{Cluster, ClusterBuilder, LinkFaults};
use quorate::{
    Bytes, Consistency, Cursor, ErrorKind, Frame, GroupId, Node, NodeId, Position, Scope,
    SessionError, ShardKey,
};
use tokio::time::{sleep, timeout};

use super::{MINUTE, id, runs, shard};

const DRIVERS: [(&str, u64); 3] = [("local", 1), ("raft", 3), ("quorum", 4)];
const MS: Duration = Duration::from_millis(1);

/// More than two chunks.
const FRAMES: usize = 2500;

type Records = Vec<(ShardKey, Bytes)>;

fn records(namespaces: usize, count: usize) -> Records {
    let record = |at: usize| {
        let namespace = ShardKey::new("acme", &format!("n{}", at % namespaces)).unwrap();
        (namespace, Op::put(b"key", at.to_string().as_bytes()).encode())
    };
    (0..count).map(record).collect()
}

/// The reports of a call, and its result.
#[derive(Debug)]
struct Call {
    reports: Vec<(usize, Result<Position, ErrorKind>)>,
    result: Result<(), SessionError>,
}

async fn call(node: &Node, records: &Records, within: Duration) -> Call {
    let mut reports = Vec::new();
    let call = node.propose_all(records.iter().cloned(), within, |index, outcome| {
        reports.push((index, outcome.as_ref().map(|it| it.position).map_err(SessionError::kind)));
    });
    let result = call.await;
    Call { reports, result }
}

/// Returns the index and position of each record that the node has applied, in the order of each
/// group.
async fn applied(node: &Node, records: &Records) -> Vec<(usize, Position)> {
    let (sender, frames) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |frames, _| {
        frames.iter().try_for_each(|it| Ok(sender.send((it.frame.payload.clone(), it.position))?))
    });
    let subscription = subscribed.await.unwrap();
    for (namespace, _) in records.iter().take(16) {
        let newest = node.backend().read_barrier(namespace, Consistency::Linearizable, MINUTE);
        subscription.wait_handled(newest.await.unwrap()).await.unwrap();
    }
    let indexes: std::collections::HashMap<_, _> =
        records.iter().map(|it| &it.1).zip(0..).collect();
    frames.try_iter().filter_map(|(payload, at)| Some((*indexes.get(&payload)?, at))).collect()
}

/// Checks the promises of a call that has returned.
async fn check(node: &Node, records: &Records, Call { reports, result }: &Call) {
    let applied = applied(node, records).await;
    for group in node.status().groups {
        let of_group = applied.iter().filter(|(_, at)| at.group == group.group);
        assert!(of_group.is_sorted_by(|a, b| a.0 < b.0), "order or repetition in {}", group.group);
    }
    assert!(reports.is_sorted_by(|a, b| a.0 < b.0));
    let accepted = reports.iter().zip(0..).take_while(|((at, it), next)| at == next && it.is_ok());
    match (result, accepted.count()) {
        (Ok(()), accepted) => assert_eq!(accepted, records.len()),
        (Err(error), at) => assert_eq!(reports[at], (at, Err(error.kind()))),
    }
    let mut applied = std::collections::HashMap::<_, _>::from_iter(applied);
    for (index, outcome) in reports {
        let position = applied.remove(index);
        assert!(position == outcome.ok() || *outcome == Err(ErrorKind::OutcomeUnknown), "{index}");
    }
    assert!(applied.is_empty(), "applied without a report: {:?}", applied.keys());
}

fn builder(driver: &str, size: u64) -> ClusterBuilder {
    Cluster::builder(driver, size).configure(|config| config.retain.age = 60 * MINUTE)
}

#[tokio::test(start_paused = true)]
async fn frames_are_applied_once_and_in_order_while_leaders_fail() {
    for (driver, size, seed) in runs() {
        let (mut random, groups) = (fastrand::Rng::with_seed(seed), 1 + seed as u32 % 3);
        let builder = builder(driver, size).configure(move |it| it.shard.groups = groups);
        let mut cluster = builder.seed(seed).start().await.unwrap();
        let faults = LinkFaults::none().delay(MS..=40 * MS).loss(0.02);
        cluster.hub().set_faults(&faults).unwrap();
        let (node, records) = (cluster.shared_node(NodeId::new(size)), records(8, 2 * FRAMES));
        let fail = async {
            for _ in 0..3 * u64::from(size > 1) {
                sleep(random.u32(..200) * MS).await;
                match cluster.leader().await.unwrap() {
                    leader if leader != id(&node) && random.bool() => cluster.crash(leader).await,
                    leader => cluster.partition(&[leader]),
                }
                // Longer than a try of the call, now and then.
                sleep(random.u32(..25_000) * MS).await;
                cluster.heal();
                let running = Vec::from_iter(cluster.nodes().map(id));
                for crashed in cluster.ids().into_iter().filter(|it| !running.contains(it)) {
                    cluster.restart(crashed).await.unwrap();
                }
            }
        };
        let (call, ()) = tokio::join!(call(&node, &records, MINUTE), fail);
        call.result.as_ref().unwrap();
        check(&node, &records, &call).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_outcomes_are_reported_and_the_first_can_be_resumed() {
    for (driver, size) in &DRIVERS[1..] {
        let cluster = builder(driver, *size).start().await.unwrap();
        let (node, records) = (cluster.node(NodeId::new(2)), records(1, FRAMES));
        let mut reports = Vec::new();
        let call = node.propose_all(records.iter().cloned(), MINUTE, |index, outcome| {
            cluster.partition(&[id(node)]);
            reports.push((index, outcome.as_ref().map(|it| it.position).map_err(|it| it.kind())));
        });
        let result = call.await;
        let Err(SessionError::Unknown { attempt, .. }) = &result else { panic!("{result:?}") };
        cluster.heal();
        node.session().unwrap().resume(*attempt.clone(), MINUTE).await.unwrap();
        assert_eq!(reports.len(), 2 * 1024, "{driver}");
        check(node, &records, &Call { reports, result }).await;
    }
}

/// Refuses every frame once the namespace has a key.
#[derive(Debug)]
struct WriteOnce;

impl Rules for WriteOnce {
    fn check(&self, _: &Frame, shard: ShardView<'_>) -> Result<(), String> {
        if shard.len(1) == 0 { Ok(()) } else { Err("written".into()) }
    }
}

#[tokio::test(start_paused = true)]
async fn rejection_ends_the_call_and_later_frames_of_its_chunk_are_reported() {
    for (driver, size) in DRIVERS {
        let builder = builder(driver, size).shards(|_, shards| shards.rules(1, WriteOnce));
        let cluster = builder.start().await.unwrap();
        let node = cluster.node(NodeId::new(size));
        node.kv().set_rules(&shard(), 1, MINUTE).await.unwrap();
        // The node admits both frames, but the large one between them ends the batch of the first.
        let mut records = records(1, FRAMES);
        (records[1030].0, records[1032].0) = (shard(), shard());
        records[1030].1 = Op::put(b"large", &vec![1; 500 << 10]).encode();
        records[1031].1 = Op::put(b"large", &vec![2; 400 << 10]).encode();
        records[1032].1 = Op::put(b"large", &vec![3; 500 << 10]).encode();
        let call = call(node, &records, MINUTE).await;
        assert!(matches!(call.result, Err(SessionError::Rejected(_))), "{:?}", call.result);
        assert_eq!(call.reports.last(), Some(&(1032, Err(ErrorKind::Invalid))));
        check(node, &records, &call).await;
    }
}

#[tokio::test(start_paused = true)]
async fn frame_that_the_node_refuses_gets_the_error_and_no_later_one_is_sent() {
    for (driver, size) in DRIVERS {
        for (at, wrong) in [(0, &b"no operation"[..]), (1500, b"{}"), (1027, &vec![0; 2 << 20])] {
            let cluster = builder(driver, size).start().await.unwrap();
            let (node, mut records) = (cluster.node(NodeId::new(size)), records(3, FRAMES));
            records[at].1 = Bytes::copy_from_slice(wrong);
            let call = call(node, &records, MINUTE).await;
            assert_eq!(call.reports.last(), Some(&(at, Err(ErrorKind::Invalid))), "{driver}");
            check(node, &records, &call).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn chunks_shrink_to_the_limits_of_the_node() {
    let builder = builder("raft", 3).configure(|it| it.limits.frames_in_flight_max = 100);
    let (cluster, records) = (builder.start().await.unwrap(), records(1, FRAMES));
    let node = cluster.node(NodeId::new(3));
    let call = call(node, &records, MINUTE).await;
    call.result.as_ref().unwrap();
    check(node, &records, &call).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_call_applies_a_prefix_and_takes_one_chunk_ahead() {
    for (driver, size) in DRIVERS {
        for polls in [1, 2, 3, 5] {
            let cluster = builder(driver, size).start().await.unwrap();
            let (node, records) = (cluster.node(NodeId::new(size)), records(1, 3 * FRAMES));
            let (taken, mut reported) = (Cell::new(0), 0);
            let payloads = records.iter().cloned().inspect(|_| taken.set(taken.get() + 1));
            let mut call = Box::pin(node.propose_all(payloads, MINUTE, |_, _| reported += 1));
            let mut left = 0..polls;
            let some_polls = std::future::poll_fn(|context| match left.next() {
                Some(_) => call.as_mut().poll(context).map(drop),
                None => std::task::Poll::Ready(()),
            });
            timeout(MINUTE, some_polls).await.unwrap();
            drop(call);
            sleep(MINUTE).await;
            let applied = Vec::from_iter(applied(node, &records).await.into_iter().map(|it| it.0));
            assert_eq!(applied, Vec::from_iter(0..applied.len()));
            assert!((reported..=taken.get()).contains(&applied.len()));
            assert!(taken.get() <= reported + 1024, "{driver}: {taken:?}, {reported}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn frames_follow_namespaces_that_have_moved() {
    let builder =
        builder("raft", 3).configure(|it| (it.shard.groups, it.shard.added_groups) = (4, 1));
    let (cluster, records) = (builder.start().await.unwrap(), records(8, 2 * FRAMES));
    let node = cluster.node(NodeId::new(3));
    for (namespace, _) in &records[..8] {
        node.kv().put(namespace, b"key", b"", Default::default()).await.unwrap();
        node.moves().move_to(namespace, GroupId::new(4), MINUTE).await.unwrap();
    }
    let call = call(node, &records, MINUTE).await;
    call.result.as_ref().unwrap();
    check(node, &records, &call).await;
}
