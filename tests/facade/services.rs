//! Locks and events, on an embedded node and through a remote client.

use std::time::Duration;

use quorate::events::{
    Append, Appended, EventStore, Filter, GroupOptions, HistoryItem, Place, Removed, Start,
};
use quorate::kv::ReadOptions;
use quorate::lock::{LockError, LockOptions, Locks};
use quorate::{Config, Node, ShardKey};

async fn check_services(locks: &Locks, store: &EventStore) {
    let shard = ShardKey::new("acme", "bank").unwrap();
    let options = || LockOptions::default().wait(Duration::from_secs(60));
    let first = locks.acquire(&shard, "interest", options()).await.unwrap();
    let refused = locks.try_acquire(&shard, "interest", options()).await.unwrap_err();
    assert!(matches!(refused, LockError::Held { .. }), "{refused}");
    let (next, released) =
        tokio::join!(locks.acquire(&shard, "interest", options()), first.release());
    assert!(released.unwrap());
    assert!(next.unwrap().release().await.unwrap());

    check_leases_and_elections(locks, &shard).await;

    let open = Append::default().event("100").status("open");
    let opened = store.append(&shard, "17", Some(0), &open).await.unwrap();
    assert!(matches!(opened, Appended::Done { last: 1, .. }), "{opened:?}");
    let again = store.append(&shard, "17", Some(0), &open).await.unwrap();
    assert!(matches!(again, Appended::Conflict { .. }), "{again:?}");
    let fold = |count: &mut usize, item: HistoryItem<'_>| {
        *count += usize::from(matches!(item, HistoryItem::Event(_)));
    };
    let decide = |_: &usize| Append::default().event("-80");
    assert_eq!(store.update(&shard, "17", fold, decide).await.unwrap().state, 2);
    let feed = store.feed(&shard, Place::default(), 100, ReadOptions::default()).await.unwrap();
    assert_eq!(feed.events.len(), 2);

    let store = store.clone().within(Duration::from_secs(60));
    let filter = Filter::default().event_type("paid");
    let mut subscription = store.subscribe(&shard, filter.clone(), Start::Now).await.unwrap();
    subscription.poll(Duration::ZERO).await.unwrap();
    let paid = Append::default().typed_event("paid", "5");
    let (pushed, appended) =
        tokio::join!(subscription.next(), store.append(&shard, "18", None, &paid));
    assert!(matches!(appended, Ok(Appended::Done { .. })), "{appended:?}");
    let pushed = pushed.unwrap().events;
    assert_eq!(pushed[0].1.time_ms, paid.time_ms);
    let mut consumer =
        store.join(&shard, "g", GroupOptions::default().filter(filter)).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().events, pushed);
    assert_eq!(store.delete(&shard, "18", Some(1)).await.unwrap(), Removed::Done { last: 1 });
}

async fn check_leases_and_elections(locks: &Locks, shard: &ShardKey) {
    let hour = Duration::from_secs(3600);
    let (locks, read) = (locks.clone().within(hour), ReadOptions::default().within(hour));
    let lease = locks.grant_lease(shard, hour, "").await.unwrap();
    let _guard = lease.election("leader").campaign("ann", LockOptions::default()).await.unwrap();
    let mut observer = locks.election(shard, "leader").observe();
    assert_eq!(observer.next().await.unwrap().unwrap().value, "ann");
    let info = locks.inspect(shard, "leader", read).await.unwrap().unwrap();
    assert_eq!(info.lease, Some(lease.id()));
    let (leader, revoked) = tokio::join!(observer.next(), lease.revoke());
    assert_eq!((leader.unwrap(), revoked.unwrap()), (None, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_has_locks_and_an_event_store() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    check_services(node.locks(), node.event_store()).await;
    let shard = ShardKey::new("acme", "bank").unwrap();
    let guard = node.locks().acquire(&shard, "interest", LockOptions::default()).await.unwrap();
    assert!(node.locks().check(&shard, "interest", guard.token()).await.unwrap());
    let page = node.event_store().feed(&shard, Place::default(), 1, ReadOptions::default());
    assert!(page.await.unwrap().more);
    guard.release().await.unwrap();
    node.close().await.unwrap();
}

#[cfg(all(feature = "raft", feature = "quic"))]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_have_locks_and_an_event_store() {
    use quorate::tls::{Authority, Subject, Validity};
    use quorate::{Client, ClientConfig, ClusterId, NodeId};

    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    authority.save(&at("ca.pem"), &at("ca.key")).unwrap();
    let issue = |subject: &Subject| authority.issue(subject, Validity::days(1)).unwrap();
    let cluster = ClusterId::new([9; 16]);
    issue(&Subject::node(cluster, NodeId::new(1))).save(&at("1.pem"), &at("1.key")).unwrap();
    quorate::builtin::permit_founding(&at("1.key")).unwrap();
    let text = "[node]\ndata_dir = \"data\"\n[driver]\nkind = \"raft\"\n[transport]\nkind = \"quic\"\n[transport.quic]\nlisten = \"127.0.0.1:0\"\n\
                authority_file = \"ca.pem\"\ncertificate_file = \"1.pem\"\nkey_file = \"1.key\"\n";
    std::fs::write(at("node.toml"), text).unwrap();
    let node = Config::builder().file(at("node.toml")).unwrap().build().unwrap();
    let node = Node::open(node).await.unwrap();
    node.serve_clients().unwrap();

    let mut config = ClientConfig::default();
    config.nodes.insert(NodeId::new(1), node.network_status().unwrap().listens_on.to_string());
    let identity = issue(&Subject::client(cluster, "test").unwrap()).identity().unwrap();
    let client = Client::connect_as(identity, config).await.unwrap();
    check_services(client.locks(), client.event_store()).await;
    quorate_conformance::services::services(&[client.kv().clone(), node.kv().clone()]).await;
    let shard = ShardKey::new("acme", "bank").unwrap();
    let options = LockOptions::default().ttl(Duration::from_secs(3600));
    drop(client.locks().acquire(&shard, "last", options).await.unwrap());
    client.close().await;
    let left = node.locks().inspect(&shard, "last", ReadOptions::default()).await.unwrap();
    assert_eq!(left, None, "closing waits for the release");
    node.close().await.unwrap();
}
