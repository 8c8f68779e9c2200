//! Reads and writes the keys of one namespace.

use std::time::Duration;

use quorate_replicator::ShardKey;

use super::Kv;
use crate::client::kv::reads::{KvReadError, ReadOptions};
use crate::client::kv::results::{DeleteDone, DeletePrefixDone, PutDone, TransactionDone, refused};
use crate::kv::{
    Changes, Condition, DeleteOptions, Got, KvError, Op, Page, PutOptions, Reply, Scan, Transaction,
};
use crate::limits::DELETE_PREFIX_MAX;

impl Kv {
    /// Sets a key.
    ///
    /// ```
    /// use quorate::kv::{Condition, KvError, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// let put = kv.put(&users, b"7", b"Ada", PutOptions::default().ttl_ms(60_000)).await?;
    /// assert_eq!(put.revision, 1);
    ///
    /// let if_missing = PutOptions::default().only_if(Condition::Missing);
    /// let again = kv.put(&users, b"7", b"Grace", if_missing).await;
    /// assert!(matches!(again, Err(KvError::CompareFailed { .. })));
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// use quorate::kv::{PutOptions, ReadOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// let got = kv.get(&users, b"7", ReadOptions::default()).await?;
    /// assert_eq!(got.entry.unwrap().value, "Ada");
    /// assert_eq!(kv.get(&users, b"8", ReadOptions::default()).await?.entry, None);
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// let created = kv.compare_and_swap(&users, b"7", 0, b"Ada").await?;
    /// kv.compare_and_swap(&users, b"7", created.revision, b"Grace").await?;
    ///
    /// let late = kv.compare_and_swap(&users, b"7", created.revision, b"Edsger").await;
    /// assert_eq!(late.unwrap_err().kind(), quorate::ErrorKind::Conflict);
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// use quorate::kv::{DeleteOptions, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// assert!(kv.delete(&users, b"7", DeleteOptions::default()).await?.existed);
    /// assert!(!kv.delete(&users, b"7", DeleteOptions::default()).await?.existed);
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// for key in [b"guest/1", b"guest/2", b"staff/1"] {
    ///     kv.put(&users, key, b"", Default::default()).await?;
    /// }
    /// let done = kv.delete_prefix(&users, b"guest/", within).await?;
    /// assert_eq!((done.removed, done.more), (2, false));
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// use quorate::kv::{Compare, Condition, Transaction, TransactionOp};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// let register = Transaction {
    ///     compare: vec![Compare { key: b"name/Ada", condition: Condition::Missing }],
    ///     then: vec![
    ///         TransactionOp::Put { key: b"name/Ada", value: b"7", ttl_ms: None },
    ///         TransactionOp::Put { key: b"id/7", value: b"Ada", ttl_ms: None },
    ///     ],
    ///     otherwise: vec![],
    /// };
    /// assert!(kv.transaction(&users, register.clone(), within).await?.reply.succeeded);
    /// assert!(!kv.transaction(&users, register, within).await?.reply.succeeded);
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// use quorate::kv::{PutOptions, ReadOptions, Scan};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// for key in [b"guest/1", b"guest/2", b"guest/3", b"staff/1"] {
    ///     kv.put(&users, key, b"", PutOptions::default()).await?;
    /// }
    /// let (mut scan, mut keys) = (Scan::prefix(b"guest/").limit(2), Vec::new());
    /// loop {
    ///     let page = kv.scan(&users, &scan, ReadOptions::default()).await?;
    ///     keys.extend(page.entries.into_iter().map(|entry| entry.key));
    ///     let Some(token) = page.next else { break };
    ///     scan = scan.after(token);
    /// }
    /// assert_eq!(keys, ["guest/1", "guest/2", "guest/3"]);
    /// # Ok(()) }
    /// ```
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

    /// Like [`scan`](Self::scan), but returns the page as it was at `revision`.
    ///
    /// Pass the revision of the first page to get all pages of a scan from one consistent state.
    ///
    /// Returns `None` if the node no longer [retains](crate::ShardsBuilder::history_bytes) the
    /// changes since `revision`. A node of release 0.1.5 cannot read earlier revisions, so with it
    /// the result is `None` as soon as the namespace has changed.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn scan_at(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        revision: u64,
        options: ReadOptions,
    ) -> Result<Option<Page>, KvReadError> {
        let query = crate::envelope::encode_op(crate::kv::kind::SCAN_AT, &(scan, revision));
        let answer = self.reads.query(shard, query, options).await;
        match answer.and_then(|answer| super::read_query_answer(&answer)) {
            // An older node can only scan the current state. That page is right if the namespace is
            // still at `revision`.
            Err(error) if error.is_unknown_query() => {
                Ok(Some(self.scan(shard, scan, options).await?)
                    .filter(|it| it.revision == revision))
            }
            page => page,
        }
    }

    /// Returns a namespace's changes from revision `from` on; see
    /// [`Local::changes`](crate::kv::Local::changes).
    ///
    /// ```
    /// use quorate::kv::{Changes, DeleteOptions, PutOptions, ReadOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// let put = kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// kv.delete(&users, b"7", DeleteOptions::default()).await?;
    ///
    /// let page = kv.changes(&users, put.revision, b"", 100, ReadOptions::default()).await?;
    /// let Changes::Changes { changes, .. } = page else { panic!("compacted") };
    /// assert!(changes[0].entry.is_some() && changes[1].entry.is_none());
    /// # Ok(()) }
    /// ```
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
