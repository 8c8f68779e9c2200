//! Reports the key spaces that are closed for an import as a problem of the node.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate::kv::{KvReadError, ReadOptions};
use quorate::status::ProblemKind;
use quorate::{Kv, Node, ShardKey};
use quorate_services::etcd::protocol::{self, Failure, Summary};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The key spaces that have refused a client because of an import.
#[derive(Debug, Default)]
pub(crate) struct Closed(Mutex<BTreeSet<ShardKey>>);

impl Closed {
    pub(crate) fn note(&self, shard: &ShardKey, error: &KvReadError) {
        if is_for_import(error) {
            self.all().insert(shard.clone());
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeSet<ShardKey>> {
        self.0.lock()
    }
}

fn is_for_import(error: &KvReadError) -> bool {
    matches!(error, KvReadError::Refused(it) if Failure::of(it) == Some(Failure::Importing))
}

pub(crate) async fn is_closed(
    kv: &Kv,
    shard: &ShardKey,
    options: ReadOptions,
) -> Result<bool, KvReadError> {
    match kv.ask::<(i64, Summary)>(shard, protocol::SUMMARY, &(), options).await {
        Err(error) if is_for_import(&error) => Ok(true),
        asked => asked.map(|_| false),
    }
}

/// Periodically checks the `closed` key spaces and the `usual` one, and reports an unfinished
/// import. Ends with the gateway.
pub(crate) async fn report(closed: Weak<Closed>, node: Weak<Node>, usual: Option<ShardKey>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some((closed, node)) = closed.upgrade().zip(node.upgrade()) else { return };
        let mut candidates = closed.all().clone();
        candidates.extend(usual.clone());
        for shard in candidates {
            match is_closed(node.kv(), &shard, ReadOptions::local()).await {
                Ok(true) => closed.all().insert(shard),
                Ok(false) => closed.all().remove(&shard),
                // The node already reports that it is unavailable.
                Err(_) => continue,
            };
        }
        let message =
            |shard| format!("the key space in {shard} serves nobody until its import ends");
        node.report_problem(ProblemKind::EtcdImportUnfinished, closed.all().first().map(message));
    }
}
