//! What an import must leave in a node.

use std::collections::BTreeMap;

use quorate::kv::OrgReadOptions;
use quorate::{Config, Node};

use super::TestDir;

/// Sorts lines bytewise, like `LC_ALL=C sort`.
pub(crate) fn sorted(text: &str) -> String {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines.join("\n") + "\n"
}

/// Revision of each namespace of an organisation: how many operations changed it.
pub(crate) fn revisions(place: &TestDir, org: &str) -> BTreeMap<String, u64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let node = Node::open(Config::in_dir(place.data())).await.unwrap();
        let page = node.kv().namespaces(org, None, 1000, OrgReadOptions::default()).await.unwrap();
        assert!(page.next.is_none(), "more namespaces than a page holds");
        node.close().await.unwrap();
        let revisions = page.namespaces.into_iter();
        revisions.map(|one| (one.shard.namespace().to_string(), one.revision)).collect()
    })
}
