//! The clients and the namespace of one case.

use std::fmt::Display;
use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_services::events::EventStore;
use quorate_services::lock::Locks;
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;

/// The timeout of every call. It elapses only if the contract is violated.
pub(super) const WAIT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(super) struct Fixture {
    pub(super) case: &'static str,
    pub(super) shard: ShardKey,
    clients: Vec<Kv>,
}

impl Fixture {
    pub(super) fn new(case: &'static str, clients: &[Kv]) -> Self {
        assert!(!clients.is_empty(), "{case}: the suite needs a client");
        let shard = ShardKey::new("conformance", case).expect("the shard key is valid");
        Self { case, shard, clients: clients.to_vec() }
    }

    /// Returns the client at this index, modulo their number.
    pub(super) fn kv(&self, client: usize) -> Kv {
        self.clients[client % self.clients.len()].clone()
    }

    pub(super) fn locks(&self, client: usize) -> Locks {
        Locks::new(self.kv(client)).expect("the system has a random source").within(WAIT)
    }

    pub(super) fn store(&self, client: usize) -> EventStore {
        EventStore::new(self.kv(client)).within(WAIT)
    }

    /// Awaits a call that must succeed. Panics with `clause` if it does not.
    pub(super) async fn must<T, E: Display>(
        &self,
        clause: &str,
        call: impl Future<Output = Result<T, E>>,
    ) -> T {
        match tokio::time::timeout(WAIT, call).await {
            Ok(Ok(value)) => value,
            Ok(Err(error)) => panic!("{}: {clause}; got: {error}", self.case),
            Err(_) => panic!("{}: {clause} (waited {WAIT:?})", self.case),
        }
    }
}

/// Returns the options of a linearizable read.
pub(super) fn newest() -> ReadOptions {
    ReadOptions::default().within(WAIT)
}
