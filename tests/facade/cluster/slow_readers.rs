//! A reader without a deadline gets a page that takes longer than its usual timeout.

use quorate::events::{Append, EventStore, Filter, Start};
use quorate::kv::PutOptions;
use quorate::testing::Cluster;
use quorate::watch::{Watch, WatchEvent, WatchOptions};
use tokio::time::timeout;

use super::route::Route;
use super::{MINUTE, shard};

async fn slow_client() -> (Cluster, quorate::Kv) {
    let cluster = Cluster::builder("raft", 1).start().await.unwrap();
    let mut route = Route::new([&cluster; 2]);
    route.delay = MINUTE / 3;
    (cluster, route.client())
}

#[tokio::test(start_paused = true)]
async fn watch_gets_a_slow_page() {
    let (_cluster, kv) = slow_client().await;
    let mut watch = Watch::start(&kv, &shard(), WatchOptions::default()).await.unwrap();
    kv.put(&shard(), b"k", b"v", PutOptions::default()).await.unwrap();
    let change =
        async { while !matches!(watch.next().await.unwrap(), WatchEvent::Change { .. }) {} };
    assert_eq!(timeout(3 * MINUTE, change).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn subscription_gets_a_slow_page() {
    let (_cluster, kv) = slow_client().await;
    let (store, start) = (EventStore::new(kv), Start::Oldest);
    let _ = store.append(&shard(), "order", None, &Append::default().event("paid")).await.unwrap();
    let mut events = store.subscribe(&shard(), Filter::default(), start).await.unwrap();
    assert_eq!(timeout(3 * MINUTE, events.next()).await.unwrap().unwrap().events.len(), 1);
}
