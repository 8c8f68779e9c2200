//! What the access rules let a client read, watch and administer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use quorate_client::{Authorizer, Client, ClientConfig};
use quorate_conformance::until_async;
use quorate_replicator::{
    AcceptedStream, BackupRequest, Consistency, Cursor, FrameId, GroupId, MemberChange, NodeId,
    ReadError, ReplicatorExt as _, Scope, SessionId, ShardKey, SubscribeError, SubscriptionEnd,
};
use quorate_services::watch::{WatchError, WatchEvent, WatchOptions, sleep};
use quorate_shard::Kv;
use quorate_shard::access::{Access, Denial, ROOT, Right};
use quorate_shard::kv::{
    KvReadError, OrgReadOptions, PutDone, PutOptions, ReadOptions, Scan, WaitingQuery,
};

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

fn shard(name: &str) -> ShardKey {
    let (org, namespace) = name.split_once('/').unwrap();
    ShardKey::new(org, namespace).unwrap()
}

/// The configuration of a client that keeps its connections while the machine stalls.
fn patient() -> ClientConfig {
    let mut config = ClientConfig::default();
    (config.connect_within, config.silence) = (WITHIN, WITHIN);
    config
}

async fn put(kv: &Kv, name: &str) -> PutDone {
    kv.put(&shard(name), b"key", b"value", PutOptions::default().within(WITHIN)).await.unwrap()
}

async fn grant(kv: &Kv, principal: &str, namespaces: &str, rights: &[Right]) {
    let access = Access::new(kv.clone());
    access.grant(principal, namespaces.parse().unwrap(), rights, WITHIN).await.unwrap();
}

async fn revoke(kv: &Kv, principal: &str, namespaces: &str) {
    let access = Access::new(kv.clone());
    access.revoke(principal, namespaces.parse().unwrap(), &Right::ALL, WITHIN).await.unwrap();
}

/// Subscribes, and returns the stream or a denial. A busy machine can exceed the fixed timeout.
async fn subscribe(
    client: &Client,
    scope: &Scope,
    from: &Cursor,
) -> Result<AcceptedStream, SubscribeError> {
    let replicator = client.replicator();
    let is_answered = |begun: &Result<_, _>| match begun {
        Err(SubscribeError::Unreachable { problem }) => Denial::from_reason(problem).is_some(),
        _ => true,
    };
    let begin = || replicator.accepted(scope.clone(), from.clone());
    until_async("the node answers", WITHIN, begin, is_answered).await
}

/// Sends every request that concerns the namespace `name` or the whole cluster, and returns the
/// answers as text.
async fn probe(client: &Client, name: &str) -> Vec<String> {
    let (kv, replicator, shard) = (client.kv(), client.backend(), &shard(name));
    let mut answers = Vec::new();
    let mut add = |answer: &dyn std::fmt::Debug| answers.push(format!("{answer:?}"));
    let bounded = Consistency::Bounded(WITHIN);
    for consistency in [Consistency::Linearizable, bounded, Consistency::Local] {
        let options = ReadOptions::default().consistency(consistency).within(WITHIN);
        add(&kv.get(shard, b"key", options).await);
        add(&kv.get(shard, b"", options).await);
        add(&kv.get(shard, b"key", options.at_least(1)).await);
        add(&kv.scan(shard, &Scan::all(), options).await);
        add(&kv.changes(shard, 1, b"", 10, options).await);
        add(&kv.ask::<()>(shard, 200, &(), options).await);
        let query = WaitingQuery::new(200, &(), Duration::from_millis(1), sleep);
        add(&kv.ask_waiting::<()>(shard, &query, options).await);
        let options = OrgReadOptions::default().consistency(consistency).within(WITHIN);
        add(&kv.scan_org(shard.org(), &Scan::all(), options.clone()).await);
        let options = options.at_least(shard.clone(), 1);
        add(&kv.orgs(None, 10, options.clone()).await);
        add(&kv.namespaces(shard.org(), None, 10, options).await);
    }
    let watch = WatchOptions::default().within(WITHIN);
    add(&client.watch(shard, watch.clone()).await);
    add(&client.watch(shard, watch.from_revision(1)).await);
    let (group, node) = (GroupId::new(0), NodeId::new(1));
    let org = Scope::Org(shard.org().into());
    for scope in [Scope::Shard(shard.clone()), org, Scope::Group(group), Scope::All] {
        add(&subscribe(client, &scope, &Cursor::beginning()).await.err());
    }
    add(&kv.put(shard, b"key", b"", PutOptions::default().within(WITHIN)).await);
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    add(&replicator.decision(shard, id, WITHIN).await);
    add(&replicator.admin().transfer(group, node, WITHIN).await);
    let backup = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    add(&replicator.admin().backup(backup, WITHIN).await.err());
    add(&replicator.admin().campaign(group, WITHIN).await);
    add(&replicator.admin().change_members(MemberChange::Promote { node }, WITHIN).await);
    add(&Access::new(kv.clone()).policies(WITHIN).await);
    answers
}

/// Returns the pages of one name each that list the organisations, and the namespaces of `acme`.
async fn listings(client: &Client) -> Vec<String> {
    let (kv, options) = (client.kv(), || OrgReadOptions::default().within(WITHIN));
    let mut pages = Vec::new();
    for after in [None, Some("acme")] {
        pages.push(format!("{:?}", kv.orgs(after, 1, options()).await.unwrap()));
    }
    for after in [None, Some("m1"), Some("m2")] {
        let page = kv.namespaces("acme", after, 1, options()).await.unwrap();
        let names: Vec<_> = page.namespaces.iter().map(|it| it.shard.namespace()).collect();
        pages.push(format!("{names:?} {:?}", page.next));
    }
    pages
}

/// The node proposes the writes that it reads together as one list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_are_each_allowed_or_denied() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let root = served.client_named(ROOT, patient(), &[0]).await;
    grant(root.kv(), "ann", "acme/open", &[Right::Write]).await;
    let ann = served.client_named("ann", patient(), &[0]).await;
    let mut revisions = vec![put(ann.kv(), "acme/open").await.revision];
    let write = async |number: usize| {
        let (name, value) = (["acme/closed", "acme/open", "acme/open"][number % 3], [7; 2000]);
        let options = PutOptions::default().within(WITHIN * (1 + number as u32 / 100));
        ann.kv().put(&shard(name), b"key", &value, options).await
    };
    for (number, result) in join_all((0..600).map(write)).await.into_iter().enumerate() {
        match number % 3 {
            0 => assert!(result.unwrap_err().denial().is_some()),
            _ => revisions.push(result.unwrap().revision),
        }
    }
    revisions.sort_unstable();
    assert_eq!(revisions, Vec::from_iter(1..=401));
    tokio::join!(root.close(), ann.close());
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn principal_learns_nothing_of_a_forbidden_namespace() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let root = served.client_named(ROOT, patient(), &[0]).await;
    put(root.kv(), "acme/m1").await;
    put(root.kv(), "acme/m2").await;
    for namespaces in ["acme/m*", "zeta/m*"] {
        grant(root.kv(), "ann", namespaces, &[Right::Read, Right::Watch]).await;
    }
    let ann = served.client_named("ann", patient(), &[0]).await;
    let stranger = served.client_named("stranger", patient(), &[0]).await;
    let observe = async || {
        let mut denied = probe(&ann, "acme/secret").await;
        denied.extend(probe(&stranger, "acme/secret").await);
        let (replicator, secret) = (stranger.backend(), shard("acme/secret"));
        let barrier = replicator.read_barrier(&secret, Consistency::Local, WITHIN).await;
        denied.push(format!("{barrier:?}"));
        let status = ann.statuses(WITHIN).await.remove(0).1.unwrap();
        (denied, listings(&ann).await, status.groups)
    };

    let before = observe().await;
    for name in ["a/a", "acme/a", "acme/secret", "acme/z", "zeta/secret"] {
        put(root.kv(), name).await;
    }
    assert_eq!(observe().await, before);
    let (denied, listed, _) = before;
    for answer in denied {
        assert!(answer.contains("access denied"), "{answer}");
    }
    let namespaces = [r#"["m1"] Some("m1")"#, r#"["m2"] Some("m2")"#, "[] None"];
    assert_eq!(listed, [&[r#"["acme"]"#, "[]"][..], &namespaces].concat());

    // The same requests pass with the rights.
    grant(root.kv(), "ann", "*", &[Right::Admin]).await;
    for answer in probe(&ann, "acme/secret").await {
        assert!(!answer.contains("access denied"), "{answer}");
    }
    assert!(ann.statuses(WITHIN).await.remove(0).1.unwrap().groups[0].applied > 0);
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_ends_a_running_watch_and_subscription() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let root = served.client_named(ROOT, patient(), &[0]).await;
    grant(root.kv(), "ann", "acme/*", &[Right::Watch]).await;
    let ann = served.client_named("ann", patient(), &[0]).await;
    let orders = shard("acme/orders");
    let mut watch = ann.watch(&orders, WatchOptions::default().within(WITHIN)).await.unwrap();
    let mut next_change = async || loop {
        if let WatchEvent::Change { change, .. } = watch.next().await? {
            return Ok::<_, WatchError>(change.revision);
        }
    };
    let scope = Scope::Shard(orders.clone());
    let mut frames = subscribe(&ann, &scope, &Cursor::beginning()).await.unwrap();
    let first = put(root.kv(), "acme/orders").await;
    assert_eq!(next_change().await, Ok(1));
    assert_eq!(frames.next().await.unwrap().position, first.position);
    let read = ann.kv().get(&orders, b"key", ReadOptions::default().within(WITHIN)).await;
    assert!(read.unwrap_err().denial().is_some());

    // The last rule cannot be revoked.
    grant(root.kv(), "bob", "*", &[Right::Admin]).await;
    let (ended, second) = tokio::join!(next_change(), async {
        revoke(root.kv(), "ann", "acme/*").await;
        put(root.kv(), "acme/orders").await
    });
    assert!(matches!(&ended, Err(WatchError::Read(it)) if it.denial().is_some()), "{ended:?}");
    assert_eq!(frames.next().await, None);
    let SubscriptionEnd::Failed { cursor, error } = frames.subscription().ended().await else {
        panic!("the subscription has not failed");
    };
    assert!(Denial::from_reason(&error).is_some(), "{error}");

    // The cursor has not passed the frame that was withheld.
    grant(root.kv(), "ann", "acme/*", &[Right::Watch]).await;
    let mut frames = subscribe(&ann, &scope, &cursor).await.unwrap();
    assert_eq!(frames.next().await.unwrap().position, second.position);
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_quorum_serves_local_reads_only_while_it_needs_no_recent_rules() {
    let served = Served::open_kv(RaftCluster::new, 2).await;
    let kv = |principal, staleness_max| {
        let node = Arc::clone(&served.cluster.nodes()[0]);
        Authorizer::new(node, &served.shards(0), principal, staleness_max).kv().unwrap()
    };
    let (root, strict) = (kv(ROOT, WITHIN), kv("ann", Duration::ZERO));
    let lenient = kv("ann", Duration::from_secs(3600));
    let orders = shard("acme/orders");
    let read = async |kv: &Kv, within| {
        kv.get(&orders, b"key", ReadOptions::local().within(within)).await.map(|got| got.revision)
    };
    let brief = Duration::from_millis(50);
    put(&root, "acme/orders").await;
    served.cluster.cut_all(true);
    assert_eq!(read(&strict, brief).await, Ok(1));

    served.cluster.cut_all(false);
    grant(&root, "ann", "acme/orders", &[Right::Read]).await;
    assert_eq!(read(&strict, WITHIN).await, Ok(1));
    served.cluster.cut_all(true);
    let stale = Err(KvReadError::Read(ReadError::TooStale { bound: Duration::ZERO }));
    let failed = until_async("the read fails", WITHIN, || read(&strict, brief), Result::is_err);
    assert_eq!(failed.await, stale);
    assert_eq!(read(&lenient, WITHIN).await, Ok(1));
    served.close().await;
}
