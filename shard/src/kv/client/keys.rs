//! Reads and writes the keys of one namespace.

use std::time::Duration;

use quorate_replicator::ShardKey;

use super::Kv;
use crate::kv::reads::{KvReadError, ReadOptions};
use crate::kv::results::{DeleteDone, DeletePrefixDone, PutDone, TransactionDone, refused};
use crate::kv::{
    Changes, Condition, DeleteOptions, Got, KvError, Op, Page, PutOptions, Reply, Scan, Transaction,
};
use crate::limits::DELETE_PREFIX_MAX;

impl Kv {
    /// Sets a key.
    ///
    /// # Errors
    ///
    /// [`KvError::CompareFailed`] if the condition does not hold. For other errors,
    /// [`KvError::may_commit`] reports whether the key may have been set.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn put(
        &self,
        shard: &ShardKey,
        key: &[u8],
        value: &[u8],
        options: PutOptions<'_>,
    ) -> Result<PutDone, KvError> {
        let PutOptions { ttl_ms, condition, within } = options;
        let done = self.propose(shard, &Op::Put { key, value, ttl_ms, condition }, within).await?;
        let position = done.position;
        match done.reply {
            Reply::Put { revision, created } => Ok(PutDone { position, revision, created }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Reads one key.
    ///
    /// # Errors
    ///
    /// The requested freshness could not be confirmed in time. This applies to all reads.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: reads have no side effects.
    pub async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError> {
        self.reads.get(shard, key, options).await
    }

    /// Sets a key if it was last modified at revision `expected`. Revision 0 requires a missing
    /// key.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn compare_and_swap(
        &self,
        shard: &ShardKey,
        key: &[u8],
        expected: u64,
        value: &[u8],
    ) -> Result<PutDone, KvError> {
        let options = PutOptions::default().only_if(Condition::Revision(expected));
        self.put(shard, key, value, options).await
    }

    /// Removes a key. A missing key is not an error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn delete(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: DeleteOptions<'_>,
    ) -> Result<DeleteDone, KvError> {
        let DeleteOptions { condition, within } = options;
        let done = self.propose(shard, &Op::Delete { key, condition }, within).await?;
        let position = done.position;
        match done.reply {
            Reply::Deleted { revision, existed } => Ok(DeleteDone { position, revision, existed }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Removes keys that start with `prefix`, up to the per-frame limit. The result reports whether
    /// more remain.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn delete_prefix(
        &self,
        shard: &ShardKey,
        prefix: &[u8],
        within: Duration,
    ) -> Result<DeletePrefixDone, KvError> {
        let op = Op::DeletePrefix { prefix, keys_max: DELETE_PREFIX_MAX };
        let done = self.propose(shard, &op, within).await?;
        let position = done.position;
        match done.reply {
            Reply::PrefixDeleted { revision, removed, more } => {
                Ok(DeletePrefixDone { position, revision, removed, more })
            }
            reply => Err(refused(position, reply)),
        }
    }

    /// Executes a transaction. A failed compare is not an error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn transaction(
        &self,
        shard: &ShardKey,
        transaction: Transaction<'_>,
        within: Duration,
    ) -> Result<TransactionDone, KvError> {
        let done = self.propose(shard, &Op::Transaction(transaction), within).await?;
        let position = done.position;
        match done.reply {
            Reply::Transaction(reply) => Ok(TransactionDone { position, reply }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Returns a page of keys, all read at the page's revision.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError> {
        self.reads.scan(shard, scan, options).await
    }

    /// Returns a namespace's changes from revision `from` on; see
    /// [`Local::changes`](crate::kv::Local::changes).
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get), or [`KvReadError::NotReached`] if the namespace has not reached the
    /// revision before `from`. The revision then belongs to another cluster. Read the state again,
    /// as after [`Changes::Compacted`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let options = options.at_least(options.at_least.max(from.saturating_sub(1)));
        self.reads.changes(shard, from, prefix, max, options).await
    }
}
