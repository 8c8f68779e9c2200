//! The standard state machine.

use quorate_services::etcd::Etcd;
use quorate_services::events::Events;
use quorate_services::lock::LockExtension;
use quorate_shard::{Shards, ShardsBuilder};

use crate::{Config, cold};

/// Returns a builder with the standard services: the key-value store, [locks](crate::lock), the
/// [event store](crate::events), and the key spaces of the etcd API.
pub fn shards() -> ShardsBuilder {
    with_verifier(Shards::builder().extension(LockExtension).extension(Events).extension(Etcd))
}

/// Lets the machine verify the signatures of principals, if this build can.
pub(crate) fn with_verifier(shards: ShardsBuilder) -> ShardsBuilder {
    quorate_services::state::VERIFIER.into_iter().fold(shards, ShardsBuilder::verifier)
}

/// Like [`shards`], for a program that inspects the stopped data directory of `config`.
///
/// With `cold.enabled`, the machine restores a checkpoint without holding all of it in memory.
pub fn offline_shards(config: &Config) -> ShardsBuilder {
    cold::configure(shards(), config, cold::DiskOwner::default())
}
