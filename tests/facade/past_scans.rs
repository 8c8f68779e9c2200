//! Reads that span several pages or namespaces are complete.

use std::time::Duration;

use fastrand::Rng;
use quorate::kv::{Entry, Op, ReadOptions, Scan};
use quorate::{Config, Kv, Node, ShardKey};

const MINUTE: Duration = Duration::from_secs(60);

async fn pages_at(kv: &Kv, shard: &ShardKey, mut scan: Scan, revision: u64) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    loop {
        let page = kv.scan_at(shard, &scan, revision, ReadOptions::default()).await.unwrap()?;
        entries.extend(page.entries);
        let Some(next) = page.next else { return Some(entries) };
        scan = scan.after(next);
    }
}

#[tokio::test]
async fn pages_at_an_earlier_revision_equal_the_scan_of_that_time() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    for seed in 0..20 {
        let (shard, mut rng) =
            (ShardKey::new("acme", &seed.to_string()).unwrap(), Rng::with_seed(seed));
        let mut earlier = Vec::new();
        for step in 0..40_u8 {
            let key = [rng.u8(..3), rng.u8(..4)];
            let op = match rng.u8(..3) {
                0 => Op::delete(&key).encode(),
                _ => Op::put(&key, &[step]).encode(),
            };
            node.propose(&node.frame(&shard, op)).await.unwrap().into_result().unwrap();
            let scan = Scan::prefix(&key[..rng.usize(..2)]);
            earlier
                .push((node.kv().scan(&shard, &scan, ReadOptions::default()).await.unwrap(), scan));
        }
        for (page, scan) in earlier {
            let pages = pages_at(node.kv(), &shard, scan.limit(rng.usize(1..5)), page.revision);
            assert_eq!(pages.await, Some(page.entries), "seed {seed}, revision {}", page.revision);
        }
        assert_eq!(pages_at(node.kv(), &shard, Scan::all(), 41).await, None);
    }
}

#[tokio::test]
async fn extensions_are_counted_in_all_pages_of_all_organisations() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let sizes = [("a", 1500), ("b", 500), ("c", 1000), ("d", 1)];
    let shards = sizes.into_iter().flat_map(|(org, count)| {
        (0..count).map(move |number: u64| ShardKey::new(org, &number.to_string()).unwrap())
    });
    let puts = shards.map(|shard| (shard, Op::put(b"k", b"v").encode()));
    node.propose_all(puts, MINUTE, |_, _| {}).await.unwrap();
    for (org, count) in
        sizes.map(|(org, count)| (Some(org), count)).into_iter().chain([(None, 3001)])
    {
        let uses = node.kv().extensions_in_use(org, MINUTE).await.unwrap();
        assert_eq!((uses.len(), uses["kv"].namespaces), (1, count), "{org:?}");
    }
}
