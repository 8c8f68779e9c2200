//! Finds the largest namespaces.

use std::cmp::Reverse;

use quorate::plugin::Authorizer;
use quorate::{ShardKey, Shards};

/// The number of namespaces that the page lists.
const LISTED: usize = 10;

/// The number of namespaces that one request inspects. A node may have millions.
pub(super) const INSPECTED_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Namespace {
    pub(super) name: ShardKey,
    pub(super) bytes: u64,
    pub(super) revision: u64,
}

/// Returns the largest of the first [`INSPECTED_MAX`] namespaces, as far as `reader` may read them.
/// May wait for a running batch.
pub(super) fn largest(shards: &Shards, reader: &Authorizer) -> Vec<Namespace> {
    let kv = shards.kv();
    let orgs = shards.orgs(None, INSPECTED_MAX);
    let names = orgs.iter().flat_map(|org| shards.namespaces(org, None, INSPECTED_MAX));
    let inspect = |name: ShardKey| {
        reader.check_read(&name).ok()?;
        // The health of the node reports a shard that cannot be read.
        let found = kv.namespace(&name).ok()??;
        Some(Namespace { name, bytes: found.state_bytes, revision: found.revision })
    };
    let mut namespaces: Vec<_> = names.take(INSPECTED_MAX).filter_map(inspect).collect();
    namespaces.sort_by_key(|namespace| Reverse(namespace.bytes));
    namespaces.truncate(LISTED);
    namespaces
}
