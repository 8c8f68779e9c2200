//! Updates the stored statistics.

use quorate_shard::{ShardContext, Update};

use crate::lock::row::COUNTERS;
use crate::lock::statistics::Counters;

/// Changes the counters. Call it after all other writes, or it could take the space that they need.
pub(super) fn update(context: &mut ShardContext<'_>, change: impl FnOnce(&mut Counters)) {
    // A full state may refuse to create the row, which must not fail a release.
    let _ = context.update(COUNTERS, &[], |row, new| {
        let mut counters = row.and_then(|row| Counters::decode(row.bytes())).unwrap_or_default();
        change(&mut counters);
        new.append(counters.encode().as_flattened());
        Ok(Update::Put)
    });
}
