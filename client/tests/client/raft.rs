//! Clients of a cluster whose nodes come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_client::Client;
use quorate_conformance::until;
use quorate_replicator::{
    Accepted, Cursor, GroupId, Handler, HandlerError, Health, MemberChange, NodeId, Position,
    ReadError, Resource, Scope, ShardKey, Status, SubscribeError,
};
use quorate_shard::kv::{
    Changes, KvReadError, OrgReadOptions, PutOptions, ReadOptions, Reply, Scan,
};
use quorate_shard::{Refusal, ShardsInternals as _};
use quorate_transport_quic::{ClientName, Clients, Lane, Limits};

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

fn put() -> PutOptions<'static> {
    PutOptions::default().within(WITHIN)
}

fn node_of(client: &Client) -> NodeId {
    client.backend().status().node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_values_are_those_of_an_embedded_node() {
    let served = Served::open_kv(RaftCluster::new, 3).await;
    let client = served.client(&[0, 1, 2]).await;
    let kv = client.kv();
    let orders = shard();
    let first = kv.put(&orders, b"a", b"1", put()).await.unwrap();
    assert_eq!((first.revision, first.created), (1, 1));
    let swapped = kv.compare_and_swap(&orders, b"a", 1, b"2").await.unwrap();
    assert_eq!(swapped.revision, 2);
    let error = kv.compare_and_swap(&orders, b"a", 1, b"3").await.unwrap_err();
    assert_eq!(error.to_string(), "condition does not hold: the key was modified at revision 2");
    assert!(!error.may_commit());
    let options = ReadOptions::default().within(WITHIN);
    let changes = kv.changes(&orders, 1, b"a", 9, options).await.unwrap();
    assert!(matches!(changes, Changes::Changes { next: 3, .. }), "{changes:?}");
    // A page that travels in several parts.
    let large = vec![7; 900_000];
    for key in [b"x", b"y"] {
        kv.put(&orders, key, &large, put()).await.unwrap();
    }
    let page = kv.scan(&orders, &Scan::all(), options).await.unwrap();
    assert_eq!(page.entries.len(), 3);
    assert!(page.entries[2].value == large && page.next.is_some());
    let got = kv.get(&orders, b"a", options).await.unwrap();
    assert_eq!((got.revision, got.entry.unwrap().value), (4, "2".into()));
    let orgs = OrgReadOptions::default().within(WITHIN);
    assert_eq!(kv.orgs(None, 9, orgs.clone()).await.unwrap(), ["acme"]);
    let names = kv.namespaces("acme", None, 9, orgs.clone()).await.unwrap();
    assert_eq!(names.namespaces[0].keys, Some(3));
    let page = kv.scan_org("acme", &Scan::prefix(b"a"), orgs).await.unwrap();
    assert_eq!(page.parts[0].entries.len(), 1);
    // A query for a service that the nodes do not run.
    let asked = kv.ask::<u64>(&orders, 9999, &("a", 1), options).await.unwrap_err();
    assert_eq!(asked, KvReadError::Refused(Refusal::UnknownKind { kind: 9999 }));
    client.close().await;
    let closed = kv.get(&orders, b"a", options).await.unwrap_err();
    assert_eq!(closed, ReadError::Closed.into());
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_waiting_for_capacity_do_not_block_admitted_calls() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = Arc::new(served.client(&[0]).await);
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..12 {
        let client = Arc::clone(&client);
        puts.spawn(async move {
            let (key, value) = (format!("{number}"), vec![7; 900_000]);
            let done = client.kv().put(&shard(), key.as_bytes(), &value, put()).await;
            done.map(|done| done.revision).map_err(|error| error.to_string())
        });
    }
    let mut revisions = puts.join_all().await.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    revisions.sort_unstable();
    assert_eq!(revisions, (1..=12).collect::<Vec<_>>());
    client.close().await;
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_followed() {
    let served = Served::open_kv(RaftCluster::steady, 3).await;
    let leader = served.cluster.leader().await;
    let client = served.client(&[0, 1, 2]).await;
    until("the client is with the leader", WITHIN, || node_of(&client), |it| *it == leader).await;
    let next = NodeId::new(leader.number() % 3 + 1);
    client.backend().admin().transfer(GroupId::new(0), next, WITHIN).await.unwrap();
    until("the client is with the new leader", WITHIN, || node_of(&client), |it| *it == next).await;
    client.kv().put(&shard(), b"a", b"1", put()).await.unwrap();
    // A client that knows only a follower stays with it, and the follower forwards its frames.
    let follower = (next.number() % 3) as usize;
    let other = served.client(&[follower]).await;
    other.kv().put(&shard(), b"b", b"1", put()).await.unwrap();
    assert_eq!(node_of(&other), NodeId::new(follower as u64 + 1));
    for client in [client, other] {
        client.close().await;
    }
    served.close().await;
}

/// Eight writers run while each node in turn is disconnected or stopped. Every accepted put must
/// have its own revision, and there must be no other revisions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_neither_loses_nor_duplicates_writes() {
    const WRITERS: usize = 8;
    let served = Arc::new(Served::open_kv(RaftCluster::new, 3).await);
    let client = Arc::new(served.client(&[0, 1, 2]).await);
    let done = Arc::new(tokio::sync::watch::Sender::new(false));
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let (client, done) = (Arc::clone(&client), done.subscribe());
        writers.spawn(async move {
            let mut revisions = Vec::new();
            let key = format!("writer {writer}");
            while !*done.borrow() {
                let value = revisions.len().to_string();
                let put = client.kv().put(&shard(), key.as_bytes(), value.as_bytes(), put()).await;
                revisions.push(put.unwrap().revision);
            }
            revisions
        });
    }
    let revision = async || {
        let options = ReadOptions::default().within(WITHIN);
        client.kv().get(&shard(), b"none", options).await.unwrap().revision
    };
    for round in 0..6 {
        let before = revision().await;
        let node = round % 3;
        match round < 3 {
            true => served.close_endpoint(node).await,
            false => served.stop(node).await,
        }
        while revision().await < before + 20 {
            tokio::task::yield_now().await;
        }
        match round < 3 {
            true => served.serve(node),
            false => served.start(node).await,
        }
    }
    done.send_replace(true);
    let mut all = BTreeSet::new();
    let mut puts = 0;
    while let Some(revisions) = writers.join_next().await {
        let revisions = revisions.unwrap();
        assert!(revisions.is_sorted_by(|a, b| a < b), "puts of one writer come in their order");
        puts += revisions.len();
        all.extend(revisions);
    }
    assert_eq!(all.len(), puts, "each put has a revision of its own");
    assert_eq!(all.last().copied(), Some(puts as u64), "nothing was done twice");
    assert_eq!(revision().await, puts as u64);
    client.close().await;
    served.close().await;
}

#[derive(Debug, Default)]
struct Collector(Mutex<Vec<Position>>);

#[async_trait]
impl Handler for Collector {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        self.0.lock().unwrap().extend(batch.iter().map(|accepted| accepted.position));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_resumes_on_another_node() {
    let served = Served::open_kv(RaftCluster::new, 3).await;
    let client = served.client(&[0, 1, 2]).await;
    client.kv().put(&shard(), b"before", b"", put()).await.unwrap();
    let collector = Arc::new(Collector::default());
    let replicator = client.backend();
    let handler = Arc::clone(&collector) as _;
    let subscription =
        replicator.subscribe(Scope::Shard(shard()), Cursor::now(), handler).await.unwrap();
    let mut expected = Vec::new();
    for round in 0..3 {
        for number in 0..50 {
            let key = format!("{round} {number}");
            let done = client.kv().put(&shard(), key.as_bytes(), b"", put()).await.unwrap();
            expected.push(done.position);
        }
        let node = node_of(&client).number() as usize - 1;
        served.close_endpoint(node).await;
        until(
            "the client is with another node",
            WITHIN,
            || client.backend().status(),
            |status| status.health == Health::Ready && status.node.number() as usize - 1 != node,
        )
        .await;
        served.serve(node);
    }
    until(
        "all frames are delivered",
        WITHIN,
        || collector.0.lock().unwrap().len(),
        |it| *it >= expected.len(),
    )
    .await;
    assert_eq!(*collector.0.lock().unwrap(), expected, "each frame once, in order, and no other");
    let last = expected.last().map(|last| last.index);
    let reached = |cursor: &Cursor| cursor.position(GroupId::new(0)).map(|place| place.index);
    assert_eq!(reached(&subscription.cursor()), last);
    client.close().await;
    assert_eq!(reached(subscription.ended().await.cursor()), last);
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_too_many_is_refused_and_disturbs_no_other() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client(&[0]).await;
    let replicator = client.backend();
    let subscribe = async || {
        let collector = Arc::new(Collector::default());
        let handler = Arc::clone(&collector) as _;
        let begun = replicator.subscribe(Scope::Shard(shard()), Cursor::now(), handler).await;
        begun.map(|subscription| (subscription, collector))
    };
    // The client needs three of its lanes itself.
    let limit = Limits::default().client_lanes_max - 3;
    let mut subscriptions = Vec::new();
    for _ in 0..limit {
        subscriptions.push(subscribe().await.unwrap());
    }
    let (resource, limit) = (Resource::Subscriptions, limit.into());
    let refused = subscribe().await.map(drop);
    assert_eq!(refused, Err(SubscribeError::Overloaded { resource, limit }));
    // An ended subscription frees its lane.
    let (ended, _) = subscriptions.pop().unwrap();
    ended.cancel();
    ended.ended().await;
    subscriptions.push(subscribe().await.unwrap());
    let done = client.kv().put(&shard(), b"a", b"1", put()).await.unwrap();
    for (_, collector) in &subscriptions {
        let given = || collector.0.lock().unwrap().clone();
        until("the frame is delivered", WITHIN, given, |given| *given == [done.position]).await;
    }
    client.close().await;
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_cluster_error_names_each_node() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client(&[0]).await;
    served.close_endpoint(0).await;
    until(
        "the loss is noticed",
        WITHIN,
        || client.backend().status().health,
        |it| *it != Health::Ready,
    )
    .await;
    let short = Duration::from_millis(50);
    let error = client.kv().put(&shard(), b"a", b"", put().within(short)).await.unwrap_err();
    assert!(error.to_string().contains("n1"), "{error}");
    let statuses = client.statuses(short).await;
    assert_eq!(statuses.len(), 1);
    assert!(
        statuses[0].1.as_ref().unwrap_err().to_string().contains("n1 at 127.0.0.1:"),
        "{statuses:?}"
    );
    served.serve(0);
    client.kv().put(&shard(), b"a", b"", put()).await.unwrap();
    assert!(client.statuses(WITHIN).await[0].1.is_ok());
    client.close().await;
    served.close().await;
}

/// A removed node accepts connections, but serves no requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_serve_is_left_for_one_that_does() {
    let served = Served::open_kv(RaftCluster::steady, 3).await;
    let [one, two, three] = [1, 2, 3].map(NodeId::new);
    let client = served.client(&[0, 1, 2]).await;
    let replicator = client.backend();
    // Removed nodes stay in the waiting state.
    replicator.admin().transfer(GroupId::new(0), one, WITHIN).await.unwrap();
    for node in [two, three] {
        replicator.admin().change_members(MemberChange::Remove { node }, WITHIN).await.unwrap();
    }
    for _ in 0..4 {
        let client = served.client(&[0, 1, 2]).await;
        client.kv().put(&shard(), b"a", b"1", put()).await.unwrap();
        assert_eq!(node_of(&client), one);
        client.close().await;
    }
    // A client of a removed node fails over, together with its pending calls.
    let wrong = served.client(&[1, 0]).await;
    served.close_endpoint(0).await;
    until(
        "the client is with a node that does not serve",
        WITHIN,
        || node_of(&wrong),
        |it| *it == two,
    )
    .await;
    let waiting = tokio::spawn(async move {
        let done = wrong.kv().put(&shard(), b"b", b"1", put()).await;
        wrong.close().await;
        done
    });
    served.serve(0);
    waiting.await.unwrap().unwrap();
    client.close().await;
    served.close().await;
}

/// The last leader that the removed node knows is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_removed_is_left_though_its_leader_is_gone() {
    let served = Served::open_kv(RaftCluster::steady, 3).await;
    let [one, two, three] = [1, 2, 3].map(NodeId::new);
    let client = served.client(&[0, 1, 2]).await;
    let replicator = client.backend();
    replicator.admin().transfer(GroupId::new(0), one, WITHIN).await.unwrap();
    replicator.admin().change_members(MemberChange::Remove { node: three }, WITHIN).await.unwrap();
    let removed = || served.cluster.node(three).status();
    let knows = |status: &Status| status.groups[0].reason.is_some();
    until("it knows that it was removed", WITHIN, removed, knows).await;
    assert_eq!(removed().groups[0].leader, Some(one));
    replicator.admin().transfer(GroupId::new(0), two, WITHIN).await.unwrap();
    for node in [0, 1] {
        served.close_endpoint(node).await;
    }
    let is_with = |node| move |it: &NodeId| *it == node;
    until("the client is with n3", WITHIN, || node_of(&client), is_with(three)).await;
    served.serve(1);
    until("the client is with the leader", WITHIN, || node_of(&client), is_with(two)).await;
    client.close().await;
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_takes_no_other_out_of_service() {
    let served = Served::open_kv(RaftCluster::new, 3).await;
    let leader = served.cluster.leader().await;
    let lost = NodeId::new(leader.number() % 3 + 1);
    served.stop(lost.number() as usize - 1).await;
    std::fs::remove_dir_all(served.cluster.path(lost)).unwrap();
    served.cluster.start(lost).await.unwrap();
    // The leader may change meanwhile.
    let statuses = || served.cluster.nodes().iter().map(|node| node.status()).collect::<Vec<_>>();
    let serves_and_reports = |status: &Status| {
        let mut peers = status.groups[0].peers.iter();
        peers.any(|peer| peer.node == lost && peer.note.contains("original data directory"))
            && (&status.health, &status.groups[0].reason) == (&Health::Ready, &None)
    };
    until("a ready leader reports the node", WITHIN, statuses, |all| {
        all.iter().any(serves_and_reports)
    })
    .await;
    served.close().await;
}

/// Accepts connections, and never answers.
#[derive(Debug)]
struct Silent;

#[async_trait]
impl Clients for Silent {
    async fn serve(&self, _: &ClientName, _lane: Lane) {
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_node_does_not_block_failover() {
    let served = Served::open_kv(RaftCluster::new, 2).await;
    served.close_endpoint(0).await;
    served.open_endpoint(0, Arc::new(Silent));
    let client = served.client(&[0, 1]).await;
    assert_eq!(node_of(&client), NodeId::new(2));
    served.close_endpoint(1).await;
    let health = || client.backend().status().health;
    let is_given_up = |health: &Health| match health {
        Health::Waiting { reason } => reason.contains("sent no status within"),
        _ => false,
    };
    until("the silent node times out", WITHIN, health, is_given_up).await;
    served.serve(1);
    client.kv().put(&shard(), b"a", b"1", put()).await.unwrap();
    client.close().await;
    served.close().await;
}

/// Collects the reply to each frame, if it gets one.
#[derive(Debug, Default)]
struct Replies(Mutex<Vec<Option<Reply>>>);

#[async_trait]
impl Handler for Replies {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        replies: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        assert!(replies.is_none_or(|replies| replies.len() == batch.len()));
        let reply = |at: usize| replies.map(|replies| Reply::decode(&replies[at]).unwrap());
        self.0.lock().unwrap().extend((0..batch.len()).map(reply));
        Ok(())
    }

    fn wants_replies(&self) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriber_gets_the_replies_to_frames_that_it_does_not_read_from_the_log() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client(&[0]).await;
    let (kv, shard) = (client.kv(), shard());
    kv.put(&shard, b"key", b"old", put()).await.unwrap();
    let replies = Arc::new(Replies::default());
    let (scope, handler) = (Scope::Shard(shard.clone()), Arc::clone(&replies));
    let _subscription =
        client.backend().subscribe(scope, Cursor::beginning(), handler).await.unwrap();
    kv.put(&shard, b"key", b"new", put()).await.unwrap();
    kv.put(&shard, b"other", b"new", put()).await.unwrap();

    let seen = || replies.0.lock().unwrap().clone();
    until("three frames", WITHIN, seen, |seen| seen.len() == 3).await;
    let put = |revision, created| Some(Reply::Put { revision, created });
    assert_eq!(seen(), [None, put(2, 1), put(3, 3)]);
    client.close().await;
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_that_reads_no_answers_gives_its_capacity_back() {
    let (served, key) = (Served::open_kv(RaftCluster::new, 2).await, Bytes::from(vec![7; 4000]));
    let (client, raw) = (served.client(&[0]).await, served.raw_client());

    let link = raw.connect(&served.address(0)).await.unwrap();
    client.kv().put(&shard(), &key, &vec![0; 500_000], put()).await.unwrap();
    let get = |options: ReadOptions| {
        let mut call = [&1_u64.to_le_bytes()[..], &600_000_u32.to_le_bytes()].concat();
        let request = BTreeMap::from([("Get", (shard(), &key, options))]);
        quorate_shard::envelope::write_body(&mut call, &request);
        Bytes::from(call)
    };
    // The first calls wait for a quorum, and hold most of the capacity. The answers of the others
    // fill the lane.
    served.stop(1).await;
    let (mut sender, _unread) = link.open_lane().await.unwrap().split();
    sender
        .send(
            [vec![get(ReadOptions::default()); 450], vec![get(ReadOptions::local()); 60]].concat(),
        )
        .await
        .unwrap();
    let shards = served.shards(0);
    let evictions = || shards.accountant::<quorate_client::account::Accounts>().evictions();
    until("the lane is evicted", WITHIN, evictions, |it| *it == 1).await;
    let is_ended = async { while sender.send(vec![get(ReadOptions::local())]).await.is_ok() {} };
    tokio::time::timeout(WITHIN, is_ended).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_leaves_a_follower_that_hears_its_leader_but_cannot_reach_it() {
    let served = Served::open_kv(RaftCluster::new, 3).await;
    let (follower, leader) = (NodeId::new(1), NodeId::new(3));
    while served.cluster.leader().await != leader {
        // An election may interrupt the transfer.
        let _ =
            served.cluster.node(follower).admin().transfer(GroupId::new(0), leader, WITHIN).await;
    }
    // The client does not know the leader, and reaches only one follower at first.
    served.close_endpoint(1).await;
    let client = served.client(&[0, 1]).await;
    client.kv().put(&shard(), b"key", b"", put()).await.unwrap();
    served.serve(1);

    served.cluster.hub.cut_one_way(follower, leader);
    let soon = PutOptions::default().within(Duration::from_secs(1));
    client.kv().put(&shard(), b"key", b"", soon).await.unwrap_err();
    client.kv().put(&shard(), b"key", b"", put()).await.unwrap();
    client.close().await;
    served.close().await;
}
