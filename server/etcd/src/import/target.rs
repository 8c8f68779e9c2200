//! The key space that an import fills.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate::access::DenialKind;
use quorate::kv::ReadOptions;
use quorate::shard::envelope::Bounded;
use quorate::{Kv, ShardKey};
use quorate_services::etcd::limits::KEY_BYTES_MAX;
use quorate_services::etcd::protocol::import::{IMPORT, IMPORTED, ITEMS_MAX, Import};
use quorate_services::etcd::protocol::{KeyValue, Page, STAGE};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::ImportError;
use crate::kv::PART_BYTES_MAX;

/// The most bytes of a pair's encoding besides its key and its value.
const PAIR_BYTES: usize = 48;

/// The pause after a rate limit has refused a step.
const RATE_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Target {
    kv: Kv,
    shard: ShardKey,
    within: Duration,
    run: u64,
    /// The pairs of the next operation, and their size.
    pending: Vec<KeyValue>,
    bytes: usize,
}

/// The position of a read of all keys.
pub(super) struct Keys {
    pub(super) pairs: VecDeque<KeyValue>,
    next: Option<Bytes>,
}

impl Target {
    pub(super) fn open(kv: Kv, shard: ShardKey, within: Duration) -> Result<Self, ImportError> {
        let run = getrandom::u64().map_err(ImportError::Random)?;
        Ok(Self { kv, shard, within, run, pending: Vec::new(), bytes: 0 })
    }

    pub(super) async fn has_unfinished_import(&self) -> Result<bool, ImportError> {
        let options = ReadOptions::default().within(self.within);
        Ok(crate::unfinished_imports::is_closed(&self.kv, &self.shard, options).await?)
    }

    /// Closes the key space to clients and to earlier runs.
    pub(super) async fn begin(self) -> Result<Self, ImportError> {
        self.step(Import::Begin).await.map(|_| self)
    }

    async fn step(&self, step: Import) -> Result<bool, ImportError> {
        self.call(IMPORT, step).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: impl Serialize,
    ) -> Result<T, ImportError> {
        loop {
            match self.kv.call::<(i64, T)>(&self.shard, kind, &(self.run, &body), self.within).await
            {
                Err(error) if error.denial().is_some_and(|it| it.kind == DenialKind::RateLimit) => {
                }
                answered => return Ok(answered?.answer.1),
            }
            tokio::time::sleep(RATE_PAUSE).await;
        }
    }

    pub(super) const fn keys() -> Keys {
        Keys { pairs: VecDeque::new(), next: Some(Bytes::new()) }
    }

    /// Reads further keys if none are left.
    pub(super) async fn fill(&self, keys: &mut Keys) -> Result<(), ImportError> {
        while let Some(next) = keys.next.take_if(|_| keys.pairs.is_empty()) {
            let options = ReadOptions::default().within(self.within);
            let (_, page): (i64, Page) = self.kv.ask(&self.shard, IMPORTED, &next, options).await?;
            *keys = Keys { pairs: page.pairs.into(), next: page.next };
        }
        Ok(())
    }

    /// Replaces a key, at the next [`flush`](Self::flush) or earlier.
    pub(super) async fn push(&mut self, mut pair: KeyValue) -> Result<(), ImportError> {
        if pair.key.len() > KEY_BYTES_MAX {
            return match pair.version {
                0 => Ok(()),
                _ => Err(ImportError::KeyTooLong { start: pair.key.slice(..100) }),
            };
        }
        let bytes = PAIR_BYTES + pair.key.len() + pair.value.len();
        if self.bytes + bytes > PART_BYTES_MAX || self.pending.len() == ITEMS_MAX {
            self.flush().await?;
        }
        if pair.value.len() > 2 * PART_BYTES_MAX {
            return Err(ImportError::ValueTooLong { key: pair.key, limit: 2 * PART_BYTES_MAX });
        } else if pair.value.len() > PART_BYTES_MAX {
            self.call::<()>(STAGE, pair.value.split_to(PART_BYTES_MAX)).await?;
            return self.step(Import::StagedKey(pair)).await.map(drop);
        }
        // A slice would keep its whole page in memory.
        let [key, value] = [&pair.key, &pair.value].map(|it| Bytes::copy_from_slice(it));
        self.pending.push(KeyValue { key, value, ..pair });
        self.bytes += bytes;
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), ImportError> {
        let pairs = Bounded(std::mem::take(&mut self.pending));
        self.bytes = 0;
        self.step(Import::Keys(pairs)).await.map(drop)
    }

    pub(super) async fn add_leases(&self, leases: &[(i64, i64)]) -> Result<(), ImportError> {
        for some in leases.chunks(ITEMS_MAX) {
            self.step(Import::Leases(Bounded(some.into()))).await?;
        }
        Ok(())
    }

    pub(super) async fn finish(mut self, revision: i64) -> Result<(), ImportError> {
        self.flush().await?;
        self.step(Import::Finish(revision)).await.map(drop)
    }

    pub(super) async fn abort(self) -> Result<(), ImportError> {
        while !self.step(Import::Abort).await? {}
        Ok(())
    }
}
