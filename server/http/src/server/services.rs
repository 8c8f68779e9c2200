//! The services of a node, for one principal.

use std::io;

use quorate::events::EventStore;
use quorate::lock::Locks;
use quorate::watch::{Watch, WatchError, WatchOptions};
use quorate::{Kv, ShardKey};

/// The counterpart of [`Node`](quorate::Node) for routes. All handles have the rights of one `Kv`.
#[derive(Debug)]
pub(crate) struct Services {
    kv: Kv,
    locks: Locks,
    event_store: EventStore,
}

impl Services {
    pub(crate) fn new(kv: Kv) -> io::Result<Self> {
        Ok(Self { locks: Locks::new(kv.clone())?, event_store: EventStore::new(kv.clone()), kv })
    }

    pub(crate) fn kv(&self) -> &Kv {
        &self.kv
    }

    pub(crate) fn locks(&self) -> &Locks {
        &self.locks
    }

    pub(crate) fn event_store(&self) -> &EventStore {
        &self.event_store
    }

    pub(crate) async fn watch(
        &self,
        shard: &ShardKey,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::start(&self.kv, shard, options).await
    }
}
