//! A node's state as lines of text, for comparison with the model and with other nodes.

use std::ops::Bound;

use quorate_replicator::LogTime;
use quorate_shard::kv::Scan;

use crate::checker::{counter_line, line};
use crate::counters::{COUNTERS, count};
use crate::node::Node;

/// Returns all keys of all namespaces with their values and revisions, and all counters.
pub(crate) fn dump_state(node: &Node) -> Vec<String> {
    let kv = node.shards.kv();
    let mut lines = Vec::new();
    for shard in node.shards.namespaces("sim", None, 100) {
        let page = |scan: &Scan| kv.scan(&shard, scan).expect("an in-memory read");
        let mut now = page(&Scan::all());
        lines.push(format!("{shard} {}", now.revision));
        loop {
            lines.extend(now.entries.iter().map(|it| {
                let revisions = (it.created, it.modified);
                line(&shard, &it.key, &it.value, revisions, it.expires.map(LogTime::as_ms))
            }));
            // A few large values fill a page.
            let Some(next) = now.next else { break };
            now = page(&Scan::all().after(next));
        }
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
