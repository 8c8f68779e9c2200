//! The cache of `docs/watch.md` stays equal to the store.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate::kv::{Changes, DeleteOptions, PutOptions, Transaction, TransactionOp};
use quorate::testing::TokioClock;
use quorate::{Config, Node, NodeBuilder};

include!("cache/follow.rs");

const SECOND: Duration = Duration::from_secs(1);

/// More than a page of keys, and more changes than the change list of a namespace holds.
const MANY: usize = 2500;

struct Store {
    node: Node,
    shard: ShardKey,
    cache: Cache,
}

impl Store {
    async fn open() -> Self {
        let mut config = Config::in_memory();
        config.retain.history_bytes = 0;
        let builder = NodeBuilder::new(config).clock(Arc::new(TokioClock::new()));
        let shard = ShardKey::new("acme", "users").unwrap();
        Self { node: builder.open().await.unwrap(), shard, cache: Cache::default() }
    }

    async fn follow(&self) {
        let end = follow(self.node.kv(), &self.shard, &self.cache).await;
        panic!("the cache has stopped: {end:?}");
    }

    async fn put(&self, key: &str, value: &str) -> u64 {
        let (key, value) = (key.as_bytes(), value.as_bytes());
        self.node.kv().put(&self.shard, key, value, PutOptions::default()).await.unwrap().revision
    }

    async fn put_many(&self) {
        for number in 0..MANY {
            self.put(&format!("k{number}"), "").await;
        }
    }

    async fn delete(&self, key: &[u8]) {
        self.node.kv().delete(&self.shard, key, DeleteOptions::default()).await.unwrap();
    }

    async fn transact(&self, then: Vec<TransactionOp<'_>>) {
        let transaction = Transaction { then, ..Transaction::default() };
        let done = self.node.kv().transaction(&self.shard, transaction, SECOND).await.unwrap();
        assert!(done.reply.succeeded);
    }

    /// Runs the cache for a second of paused time, and compares it with the store.
    async fn assert_cached(&self, following: Pin<&mut impl Future<Output = ()>>, keys: usize) {
        tokio::time::timeout(SECOND, following).await.unwrap_err();
        let (mut stored, mut scan) = (BTreeMap::new(), Some(Scan::all()));
        while let Some(next) = scan {
            let page = self.node.shards().kv().scan(&self.shard, &next).unwrap();
            stored.extend(page.entries.into_iter().map(|entry| (entry.key, entry.value)));
            scan = page.next.map(|token| next.after(token));
        }
        assert_eq!(stored.len(), keys);
        assert!(*self.cache.read().unwrap() == stored, "the cache differs from the store");
    }
}

const fn put<'a>(key: &'a [u8], value: &'a [u8]) -> TransactionOp<'a> {
    TransactionOp::Put { key, value, ttl_ms: None }
}

#[test]
fn manual_shows_the_tested_cache() {
    assert!(include_str!("../../docs/watch.md").contains(include_str!("cache/follow.rs")));
}

#[tokio::test(start_paused = true)]
async fn cache_follows_every_kind_of_write() {
    let store = Store::open().await;
    let (kv, shard) = (store.node.kv(), &store.shard);
    store.put("listed", "1").await;
    let mut following = pin!(store.follow());
    store.assert_cached(following.as_mut(), 1).await;

    store.put("put", "2").await;
    store.assert_cached(following.as_mut(), 2).await;

    kv.compare_and_swap(shard, b"put", 0, b"refused").await.unwrap_err();
    store.assert_cached(following.as_mut(), 2).await;

    store.delete(b"listed").await;
    store.assert_cached(following.as_mut(), 1).await;

    let delete = TransactionOp::Delete { key: b"put" };
    store.transact(vec![put(b"a", b"3"), delete, put(b"b", b"4")]).await;
    store.assert_cached(following.as_mut(), 2).await;

    kv.put(shard, b"expires", b"5", PutOptions::default().ttl_ms(60_000)).await.unwrap();
    store.assert_cached(following.as_mut(), 3).await;
    tokio::time::timeout(60 * SECOND, following.as_mut()).await.unwrap_err();
    store.assert_cached(following.as_mut(), 2).await;
}

#[tokio::test(start_paused = true)]
async fn cache_lists_again_after_its_watch_is_compacted() {
    let store = Store::open().await;
    let seen = store.put("deleted", "1").await;
    let mut following = pin!(store.follow());
    store.assert_cached(following.as_mut(), 1).await;

    // The cache is not polled during these writes.
    store.delete(b"deleted").await;
    store.put_many().await;
    let missed = store.node.shards().kv().changes(&store.shard, seen + 1, b"", 1).unwrap();
    assert!(matches!(missed, Changes::Compacted { .. }));
    store.assert_cached(following.as_mut(), MANY).await;

    store.put("later", "2").await;
    store.assert_cached(following.as_mut(), MANY + 1).await;
}

#[tokio::test(start_paused = true)]
async fn cache_misses_no_write_during_its_listing() {
    let store = Store::open().await;
    store.put_many().await;
    let mut following = pin!(store.follow());
    // One transaction follows each step of the cache. Its keys are on the first and the last page.
    for step in 0..20 {
        let _ = following.as_mut().now_or_never();
        let count = |first| store.cache.read().unwrap().keys().filter(|it| it[0] == first).count();
        assert_eq!(count(b'a'), count(b'z'), "the cache shows a part of a transaction");
        store.transact(vec![put(&[b'a', step], b""), put(&[b'z', step], b"")]).await;
    }
    store.assert_cached(following.as_mut(), MANY + 40).await;
}
