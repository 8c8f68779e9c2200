use std::collections::BTreeMap;
use std::sync::RwLock;

use quorate::kv::{ReadOptions, Scan};
use quorate::watch::{Watch, WatchError, WatchEvent, WatchOptions};
use quorate::{Bytes, Kv, ShardKey};

type Cache = RwLock<BTreeMap<Bytes, Bytes>>;

/// Runs until an error. After one of the kind `Unavailable`, call it again.
async fn follow(kv: &Kv, shard: &ShardKey, cache: &Cache) -> Result<(), WatchError> {
    loop {
        match list_and_watch(kv, shard, cache).await {
            Err(WatchError::Compacted { .. }) => {}
            end => return end,
        }
    }
}

async fn list_and_watch(kv: &Kv, shard: &ShardKey, cache: &Cache) -> Result<(), WatchError> {
    let mut page = kv.scan(shard, &Scan::all(), ReadOptions::default()).await?;
    // Later pages may be newer, so the watch continues the first one.
    let options = WatchOptions::default().from_revision(page.revision + 1);
    let mut keys = BTreeMap::new();
    loop {
        keys.extend(page.entries.into_iter().map(|entry| (entry.key, entry.value)));
        let Some(token) = page.next else { break };
        page = kv.scan(shard, &Scan::all().after(token), ReadOptions::default()).await?;
    }
    let mut watch = Watch::start(kv, shard, options).await?;
    let (mut listing, mut changes) = (Some(keys), Vec::new());
    loop {
        if let WatchEvent::Change { change, .. } = watch.next().await? {
            changes.push(change);
        }
        // Show neither pages of different revisions, nor a part of a transaction.
        if watch.cursor().revision() < page.revision || watch.cursor().is_within_revision() {
            continue;
        }
        let mut cache = cache.write().unwrap();
        if let Some(keys) = listing.take() {
            *cache = keys;
        }
        for change in changes.drain(..) {
            match change.entry {
                Some(entry) => cache.insert(change.key, entry.value),
                None => cache.remove(&change.key),
            };
        }
    }
}
