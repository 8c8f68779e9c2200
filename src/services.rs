//! The standard state machine.

use quorate_events::Events;
use quorate_lock::LockExtension;
use quorate_shard::{Shards, ShardsBuilder};

/// Returns a builder with the standard services: the key-value store, [locks](quorate_lock) and the
/// [event store](quorate_events).
pub fn shards() -> ShardsBuilder {
    Shards::builder().extension(LockExtension).extension(Events)
}
