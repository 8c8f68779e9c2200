//! Lists, scans and manages whole namespaces.

use std::time::Duration;

use quorate_replicator::{BackendExt as _, LogTime, ProposeError, SessionError, ShardKey};

use super::Kv;
use crate::StateLimit;
use crate::client::kv::org_batch::request;
use crate::client::kv::reads::{KvReadError, OrgReadOptions, ReadOptions};
use crate::client::kv::results::{RulesDone, answered};
use crate::extension::rules;
use crate::group::removal;
use crate::group::{group_query, state_limit};
use crate::kv::{KvError, NamespacePage, OrgPage, PinnedKv, Scan};
use crate::shards::survey;

impl Kv {
    /// Lists the organisations that have a namespace and follow `after`, in byte order.
    ///
    /// Returns at most `max` names, capped at [`PAGE_KEYS_MAX`](crate::limits::PAGE_KEYS_MAX). If
    /// the page is full, there may be more.
    ///
    /// ```
    /// use quorate::kv::{OrgReadOptions, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// assert_eq!(kv.orgs(None, 100, OrgReadOptions::default()).await?, ["acme"]);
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
    pub async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        self.reads.orgs(after, max, options).await
    }

    /// Lists the namespaces of `org` that follow `after`, in byte order.
    ///
    /// ```
    /// use quorate::kv::{OrgReadOptions, PutOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// let page = kv.namespaces("acme", None, 100, OrgReadOptions::default()).await?;
    /// assert_eq!((&page.namespaces[0].shard, page.namespaces[0].keys), (&users, Some(1)));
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
    pub async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError> {
        self.reads.namespaces(org, after, max, options).await
    }

    /// Returns a page of keys across an organisation's namespaces; see
    /// [`Local::scan_org`](crate::kv::Local::scan_org).
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::kv::{OrgReadOptions, PutOptions, Scan};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// kv.put(&ShardKey::new("acme", "orders")?, b"17", b"socks", PutOptions::default()).await?;
    ///
    /// let page = kv.scan_org("acme", &Scan::all(), OrgReadOptions::default()).await?;
    /// let namespaces: Vec<_> = page.parts.iter().map(|part| part.shard.namespace()).collect();
    /// assert_eq!(namespaces, ["orders", "users"]);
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
    pub async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError> {
        self.reads.scan_org(org, scan, options).await
    }

    /// Returns the organisations that follow `after` in byte order, each with the first page of
    /// [`scan_org`](Self::scan_org). Only the last page can have a `next` token.
    ///
    /// This takes far fewer calls than a scan of each organisation. The result is empty once no
    /// organisation is left. The read is linearizable.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// kv.put(&users, b"7", b"Ada", Default::default()).await?;
    /// let (org, page) = kv.scan_orgs(None, within).await?.remove(0);
    /// assert_eq!(page.parts[0].entries[0].value, "Ada");
    /// assert!(kv.scan_orgs(Some(&org), within).await?.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`scan_org`](Self::scan_org).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn scan_orgs(
        &self,
        after: Option<&str>,
        within: Duration,
    ) -> Result<Vec<(String, OrgPage)>, KvReadError> {
        request(&**self.reads(), after, within).await
    }

    /// Pins the newest durable checkpoint of the group of `shard`, for consistent multi-page reads.
    ///
    /// ```
    /// use quorate::kv::PutOptions;
    /// use quorate::{Config, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let directory = tempfile::tempdir()?;
    /// let node = Node::open(Config::in_dir(directory.path())).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// node.checkpoint(std::time::Duration::from_secs(60)).await?;
    ///
    /// let pinned = kv.pinned(&users).await?;
    /// kv.put(&users, b"7", b"Grace", PutOptions::default()).await?;
    /// assert_eq!(pinned.get(&users, b"7")?.entry.unwrap().value, "Ada");
    /// # drop(pinned);
    /// # node.close().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`ReadError::NoCheckpoint`](quorate_replicator::ReadError::NoCheckpoint) if there is none.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn pinned(&self, shard: &ShardKey) -> Result<PinnedKv, KvReadError> {
        Ok(PinnedKv::new(self.session.backend().admin().pinned(shard).await?))
    }

    /// Returns the present log time of a namespace, as the node that answers estimates it. Use it
    /// to show or select deadlines, never to decide that one has passed.
    ///
    /// ```
    /// use quorate::kv::{PutOptions, ReadOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// kv.put(&users, b"7", b"Ada", PutOptions::default().ttl_ms(60_000)).await?;
    /// let entry = kv.get(&users, b"7", ReadOptions::default()).await?.entry.unwrap();
    /// let now = kv.log_time(&users, ReadOptions::default()).await?;
    /// assert!(now < entry.expires.unwrap());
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
    pub async fn log_time(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<LogTime, KvReadError> {
        let (log_time, _): (_, u8) = self.ask(shard, group_query::KIND, &(), options).await?;
        Ok(log_time)
    }

    /// Removes an empty namespace, and frees its space. Returns whether it existed.
    ///
    /// Its watches end as compacted. A later write creates the namespace again, above every
    /// revision that it had.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// kv.put(&users, b"7", b"Ada", Default::default()).await?;
    /// assert!(kv.remove_namespace(&users, within).await.is_err());
    ///
    /// kv.delete(&users, b"7", Default::default()).await?;
    /// assert!(kv.remove_namespace(&users, within).await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] if the namespace has keys, locks, events, rules or other rows, or has
    /// taken part in a [move](crate::moves). If the outcome is unknown, call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn remove_namespace(
        &self,
        shard: &ShardKey,
        within: Duration,
    ) -> Result<bool, KvError> {
        Ok(self.call(shard, removal::KIND, &(), within).await?.answer)
    }

    /// Activates a registered version of the application's [rules](crate::Rules) in a namespace.
    ///
    /// The rules apply from the next batch on. Version 0 disables them.
    ///
    /// ```
    /// use quorate::kv::{Op, PutOptions};
    /// use quorate::shard::{Rules, ShardView};
    /// use quorate::{Config, Frame, NodeBuilder, builtin};
    ///
    /// #[derive(Debug)]
    /// struct ShortValues;
    ///
    /// impl Rules for ShortValues {
    ///     fn check(&self, frame: &Frame, _shard: ShardView<'_>) -> Result<(), String> {
    ///         // A payload that is not a KV operation belongs to another service.
    ///         let Ok(op) = Op::decode(&frame.payload) else { return Ok(()) };
    ///         match op.puts().map(|(_, value)| value.len()).max() {
    ///             Some(bytes @ 101..) => Err(format!("{bytes} bytes exceed the limit of 100")),
    ///             _ => Ok(()),
    ///         }
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let shards = builtin::shards().rules(1, ShortValues);
    /// let node = NodeBuilder::new(Config::in_memory()).shards(shards).open().await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// kv.set_rules(&users, 1, within).await?;
    /// let put = kv.put(&users, b"7", &[0; 101], PutOptions::default()).await;
    /// assert!(put.unwrap_err().to_string().contains("101 bytes exceed"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`KvError::Session`] with
    /// [`ProposeError::Invalid`](quorate_replicator::ProposeError::Invalid) if the receiving node
    /// lacks the version; nothing was proposed. If the outcome is unknown, call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn set_rules(
        &self,
        shard: &ShardKey,
        version: u32,
        within: Duration,
    ) -> Result<RulesDone, KvError> {
        let commit = self.write(shard, rules::encode(version), within).await?;
        let revision = answered(&commit, rules::read_answer)?;
        Ok(RulesDone { position: commit.position, revision })
    }

    /// Returns each group's current state size and its limit, with a linearizable read.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// kv.put(&users, b"7", &[0; 1000], Default::default()).await?;
    /// let limits = kv.state_limits(within).await?;
    /// assert!((1000..limits[0].bytes_max).contains(&limits[0].bytes));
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
    pub async fn state_limits(&self, within: Duration) -> Result<Vec<StateLimit>, KvError> {
        let (backend, mut limits) = (self.session.backend(), Vec::new());
        for shard in backend.shard_of_each_group() {
            let asked = self.ask(&shard, survey::SIZE, &(), ReadOptions::default().within(within));
            let (bytes, bytes_max) = match asked.await {
                Ok(size) => size,
                // A node of release 0.1.5 lacks the query. Propose the operation that sets the
                // limit instead: with `None`, it changes nothing and returns the same numbers.
                Err(KvReadError::Refused(_)) => return self.limit_state(None, within).await,
                Err(error) => {
                    // This method returns the error type of writes, so wrap the read error.
                    let error = ProposeError::Unreachable { problem: error.to_string() };
                    return Err(SessionError::Propose(error).into());
                }
            };
            limits.push(StateLimit { group: backend.group(&shard), bytes, bytes_max });
        }
        Ok(limits)
    }

    /// Sets each group's state limit in bytes.
    ///
    /// The limit is replicated, and lasts until it is set again. Every node needs enough memory for
    /// it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, within) = (node.kv(), std::time::Duration::from_secs(10));
    /// let limits = kv.set_state_limit(64 << 20, within).await?;
    /// assert!(limits.iter().all(|limit| limit.bytes_max == 64 << 20));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] if a group already exceeds the limit. After any error, some groups may
    /// have the new limit; call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn set_state_limit(
        &self,
        bytes_max: u64,
        within: Duration,
    ) -> Result<Vec<StateLimit>, KvError> {
        self.limit_state(Some(bytes_max), within).await
    }

    async fn limit_state(
        &self,
        bytes_max: Option<u64>,
        within: Duration,
    ) -> Result<Vec<StateLimit>, KvError> {
        let mut limits = Vec::new();
        for shard in self.session.backend().shard_of_each_group() {
            let op = state_limit::encode(bytes_max);
            let commit = self.write(&shard, op, within).await?;
            let group = commit.position.group;
            limits.push(answered(&commit, |answer| state_limit::read_answer(group, answer))?);
        }
        Ok(limits)
    }
}
