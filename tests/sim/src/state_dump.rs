//! A node's state as lines of text, for comparison with the model and with other nodes.

use std::ops::Bound;

use quorate_replicator::{LogTime, ShardKey};
use quorate_shard::kv::{Entry, Scan};

use crate::checker::{counter_line, line};
use crate::counters::{COUNTERS, count};
use crate::node::Node;

/// Returns all keys of all namespaces with their values and revisions, and all counters.
pub(crate) fn dump_state(node: &Node) -> Vec<String> {
    let mut lines = Vec::new();
    for shard in namespaces(node) {
        let (revision, entries) = keys(node, &shard);
        lines.push(format!("{shard} {revision}"));
        lines.extend(entries.iter().map(|it| {
            let revisions = (it.created, it.modified);
            line(&shard, &it.key, &it.value, revisions, it.expires.map(LogTime::as_ms))
        }));
        let counters = node.shards.read(&shard, |view| {
            let rows = view.range(COUNTERS, Bound::Unbounded, Bound::Unbounded);
            let all = rows.map(|(name, row)| {
                let due = row.deadline().map_or(0, LogTime::as_ms);
                counter_line(&shard, &String::from_utf8_lossy(name), count(row.bytes()), due)
            });
            all.collect::<Vec<_>>()
        });
        lines.extend(counters.expect("an in-memory read").unwrap_or_default());
    }
    lines
}

/// Returns whether any key has a TTL.
pub(crate) fn has_expiring_key(node: &Node) -> bool {
    let mut entries = namespaces(node).into_iter().flat_map(|shard| keys(node, &shard).1);
    entries.any(|entry| entry.expires.is_some())
}

fn namespaces(node: &Node) -> Vec<ShardKey> {
    node.shards.namespaces("sim", None, 100)
}

/// Returns the revision of a namespace, and all its keys.
fn keys(node: &Node, shard: &ShardKey) -> (u64, Vec<Entry>) {
    let (kv, mut scan, mut entries) = (node.shards.kv(), Scan::all(), Vec::new());
    loop {
        let page = kv.scan(shard, &scan).expect("an in-memory read");
        entries.extend(page.entries);
        // A few large values fill a page.
        let Some(next) = page.next else { return (page.revision, entries) };
        scan = Scan::all().after(next);
    }
}
