//! The handles of a node's services: keys, watches, locks, events, types and databases.

#[cfg(feature = "quic")]
use quorate_client::Authorizer;
use quorate_services::events::EventStore;
use quorate_services::lock::Locks;
use quorate_services::state::database::{self, Database};
use quorate_services::state::{EffectHandler, State, States, Types, run_effects_until};
#[cfg(feature = "watch")]
use quorate_services::watch::{Watch, WatchError, WatchOptions};
use quorate_shard::Kv;
use quorate_shard::access::Access;
use quorate_shard::moves::Moves;
use quorate_shard::state::{Emits, Replicated};

use super::{Namespaces, Node};
use crate::problem_kind::ProblemKind;

impl Node<Namespaces> {
    /// Returns the key-value store. The handle and its clones share one session.
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::kv::{PutOptions, ReadOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let users = ShardKey::new("acme", "users")?;
    /// node.kv().put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// let got = node.kv().get(&users, b"7", ReadOptions::default()).await?;
    /// assert_eq!(got.entry.unwrap().value, "Ada");
    /// # Ok(()) }
    /// ```
    pub fn kv(&self) -> &Kv {
        &self.state.kv
    }

    /// Starts a watch of a namespace's keys. `docs/watch.md` builds a cache from it.
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::kv::PutOptions;
    /// use quorate::watch::{WatchEvent, WatchOptions};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let users = ShardKey::new("acme", "users")?;
    /// let mut watch = node.watch(&users, WatchOptions::default()).await?;
    /// node.kv().put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// let change = loop {
    ///     if let WatchEvent::Change { change, .. } = watch.next().await? {
    ///         break change;
    ///     }
    /// };
    /// assert_eq!(change.entry.unwrap().value, "Ada");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`Watch::start`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    #[cfg(feature = "watch")]
    pub async fn watch(
        &self,
        shard: &crate::ShardKey,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::start(self.kv(), shard, options).await
    }

    /// Returns the lock service, which uses its own session.
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::lock::LockOptions;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let jobs = ShardKey::new("acme", "jobs")?;
    /// let guard = node.locks().acquire(&jobs, "report", LockOptions::default()).await?;
    /// assert!(node.locks().try_acquire(&jobs, "report", LockOptions::default()).await.is_err());
    /// assert!(guard.release().await?);
    /// # Ok(()) }
    /// ```
    pub fn locks(&self) -> &Locks {
        &self.state.locks
    }

    /// Returns the event store, which shares the session of [`kv`](Self::kv).
    ///
    /// ```
    /// use quorate::ShardKey;
    /// use quorate::events::Append;
    /// use quorate::kv::ReadOptions;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let (store, orders) = (node.event_store(), ShardKey::new("acme", "orders")?);
    /// store.append(&orders, "order-17", Some(0), &Append::default().event("placed")).await?;
    /// let history = store.load(&orders, "order-17", ReadOptions::default()).await?;
    /// assert_eq!(history.events[0].data, "placed");
    /// # Ok(()) }
    /// ```
    pub fn event_store(&self) -> &EventStore {
        &self.state.event_store
    }

    /// Returns the value of a [registered](crate::NodeBuilder::register) type in a namespace. The
    /// handle shares the session of [`kv`](Self::kv).
    ///
    /// ```
    /// use quorate::state::{Context, Replicated};
    /// use quorate::{Config, NodeBuilder, ShardKey};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Record(u64);
    ///
    /// impl Replicated for Record {
    ///     const NAME: &str = "record";
    ///     type Command = u64;
    ///     type Reply = ();
    ///
    ///     fn apply(&mut self, score: u64, _: &Context) {
    ///         self.0 = self.0.max(score);
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = NodeBuilder::new(Config::in_memory()).register::<Record>().open().await?;
    /// let record = node.state::<Record>(&ShardKey::new("acme", "pinball")?);
    /// record.propose(70).await?;
    /// record.propose(20).await?;
    /// assert_eq!(record.read(|record| record.0).await?, 70);
    /// # Ok(()) }
    /// ```
    pub fn state<T: Replicated>(&self, namespace: &crate::ShardKey) -> State<T> {
        State::new(self.kv().clone(), namespace)
    }

    /// Iterates over the values of a type in all namespaces, such as the tenants of a service.
    ///
    /// ```
    /// # use quorate::state::{Context, Replicated};
    /// # use quorate::{Config, NodeBuilder, ShardKey};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Record(u64);
    /// # impl Replicated for Record {
    /// #     const NAME: &str = "record";
    /// #     type Command = u64;
    /// #     type Reply = ();
    /// #     fn apply(&mut self, score: u64, _: &Context) { self.0 = self.0.max(score); }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = NodeBuilder::new(Config::in_memory()).register::<Record>().open().await?;
    /// node.state::<Record>(&ShardKey::new("acme", "pinball")?).propose(70).await?;
    ///
    /// let (mut records, mut lines) = (node.states::<Record>(), Vec::new());
    /// while let Some(record) = records.next().await? {
    ///     lines.push(format!("{}: {}", record.namespace(), record.read(|best| best.0).await?));
    /// }
    /// assert_eq!(lines, ["acme/pinball: 70"]);
    /// # Ok(()) }
    /// ```
    pub fn states<T: Replicated>(&self) -> States<T> {
        States::new(self.kv().clone())
    }

    /// Runs `handler` for the [effects](crate::state::Emits) of `T`, until the node is closed.
    ///
    /// Call this in several processes. They elect one, which runs each effect at least once, in
    /// order within its namespace, and repeats one that fails. At a failover, two may overlap.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Signups(u64);
    /// # impl quorate::state::Replicated for Signups {
    /// #     const NAME: &str = "signups";
    /// #     type Command = String;
    /// #     type Reply = ();
    /// #     fn apply(&mut self, name: String, context: &quorate::state::Context) {
    /// #         self.0 += u64::from(context.emit::<Self>(&name).is_ok());
    /// #     }
    /// # }
    /// # impl quorate::state::Emits for Signups { type Effect = String; }
    /// use quorate::state::Effect;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let builder = quorate::NodeBuilder::new(quorate::Config::in_memory());
    /// # let node = builder.register::<Signups>().open().await?;
    /// # let signups = node.state::<Signups>(&quorate::ShardKey::new("acme", "signups")?);
    /// // The type `Signups` emits each name that it gets as an effect.
    /// signups.propose("Ada".into()).await?;
    ///
    /// let (sender, mut mails) = tokio::sync::mpsc::unbounded_channel();
    /// let welcome = move |effect: Effect<String>| std::future::ready(sender.send(effect.value));
    /// tokio::spawn(async move { node.run_effects::<Signups>(welcome).await });
    /// assert_eq!(mails.recv().await.unwrap(), "Ada");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The nodes lack the type, or the lock service.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the running effects are dropped, and run again later.
    pub async fn run_effects<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
    ) -> Result<(), crate::Error> {
        self.run_effects_until::<T>(handler, std::future::pending()).await
    }

    /// Like [`run_effects`](Self::run_effects), until `stop` completes. The running calls then get
    /// five seconds to finish, so that the next runner does not repeat them.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Signups(u64);
    /// # impl quorate::state::Replicated for Signups {
    /// #     const NAME: &str = "signups";
    /// #     type Command = String;
    /// #     type Reply = ();
    /// #     fn apply(&mut self, name: String, context: &quorate::state::Context) {
    /// #         self.0 += u64::from(context.emit::<Self>(&name).is_ok());
    /// #     }
    /// # }
    /// # impl quorate::state::Emits for Signups { type Effect = String; }
    /// use quorate::state::Effect;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let builder = quorate::NodeBuilder::new(quorate::Config::in_memory());
    /// # let node = builder.register::<Signups>().open().await?;
    /// # let signups = node.state::<Signups>(&quorate::ShardKey::new("acme", "signups")?);
    /// # signups.propose("Ada".into()).await?;
    /// let (sender, mut mails) = tokio::sync::mpsc::unbounded_channel();
    /// let welcome = move |effect: Effect<String>| std::future::ready(sender.send(effect.value));
    /// let first_mail = async { assert_eq!(mails.recv().await.unwrap(), "Ada") };
    /// node.run_effects_until::<Signups>(welcome, first_mail).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As `run_effects`.
    ///
    /// # Cancel safety
    ///
    /// As `run_effects`.
    pub async fn run_effects_until<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), crate::Error> {
        let report = self.shared.problems.reports.of(ProblemKind::EffectFailing);
        run_effects_until::<T>((self.kv().clone(), self.locks().clone()), handler, report, stop)
            .await
    }

    /// Returns the versions of the cluster's replicated types.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Record(u64);
    /// # impl quorate::state::Replicated for Record {
    /// #     const NAME: &str = "record";
    /// #     type Command = u64;
    /// #     type Reply = ();
    /// #     fn apply(&mut self, score: u64, _: &quorate::state::Context) {
    /// #         self.0 = self.0.max(score);
    /// #     }
    /// # }
    /// use quorate::{Config, NodeBuilder};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = NodeBuilder::new(Config::in_memory()).register::<Record>().open().await?;
    /// let types = node.types().list().await?;
    /// assert_eq!((&*types[0].name, types[0].active_version), ("record", Some(1)));
    /// # Ok(()) }
    /// ```
    pub fn types(&self) -> Types {
        Types::new(self.kv().clone())
    }

    /// Returns a client for the access policy.
    ///
    /// The embedding program has every right, except under driver `quorum`.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::access::Right;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let within = Duration::from_secs(10);
    /// let policy = node.access().grant("shop", "acme/*".parse()?, &[Right::Read], within).await?;
    /// assert_eq!(node.access().policies(within).await?[0], policy);
    /// # Ok(()) }
    /// ```
    pub fn access(&self) -> Access {
        Access::new(self.kv().clone())
    }

    /// Returns the node as `principal` may use it, for a server that authenticates its own clients.
    ///
    /// The node's other handles have every right.
    ///
    /// ```
    /// use quorate::access::Right;
    /// use quorate::kv::PutOptions;
    /// use quorate::{ErrorKind, ShardKey};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let within = std::time::Duration::from_secs(10);
    /// node.access().grant("shop", "acme/*".parse()?, &[Right::Read], within).await?;
    /// let kv = node.authorizer("shop").kv()?;
    /// let users = ShardKey::new("acme", "users")?;
    /// let put = kv.put(&users, b"7", b"Ada", PutOptions::default()).await;
    /// assert_eq!(put.unwrap_err().kind(), ErrorKind::Denied);
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "quic")]
    pub fn authorizer(&self, principal: &str) -> Authorizer {
        self.any_authorizer(principal).expect("the node has shards")
    }

    /// Returns a mover of namespaces. It trusts this node, also under driver `quorum`.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::{Config, GroupId, Node, ShardKey};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let mut config = Config::in_memory();
    /// config.shard.added_groups = 1;
    /// let node = Node::open(config).await?;
    /// let (users, within) = (ShardKey::new("acme", "users")?, Duration::from_secs(60));
    /// node.kv().put(&users, b"ada", b"admin", Default::default()).await?;
    /// node.moves().move_to(&users, GroupId::new(1), within).await?;
    /// assert_eq!(node.moves().locate(&users, within).await?.group, GroupId::new(1));
    /// # Ok(()) }
    /// ```
    pub fn moves(&self) -> Moves {
        Moves::new(self.kv().clone()).trusting_node()
    }
}

impl Node<()> {
    /// Returns the database of the group of `namespace`, on a node that was opened with a
    /// [`database::Machine`]. All handles of a node share one session.
    ///
    /// ```
    /// # use std::sync::{Arc, atomic::{AtomicU64, Ordering::SeqCst}};
    /// # use quorate::database::{self, Context, Database, Pair, Snapshot};
    /// # // Enough for a single node that never restarts.
    /// # #[derive(Default)]
    /// # struct Stock(Arc<AtomicU64>);
    /// # impl Stock {
    /// #     fn open(_: &std::path::Path) -> database::Result<Self> { Ok(Self::default()) }
    /// # }
    /// # impl Database for Stock {
    /// #     const NAME: &str = "stock";
    /// #     type Command = u64;
    /// #     type Reply = u64;
    /// #     type Query = ();
    /// #     type Answer = u64;
    /// #     type Reader = Arc<AtomicU64>;
    /// #     fn apply(&mut self, count: u64, _: &Context) -> database::Result<u64> {
    /// #         Ok(self.0.fetch_add(count, SeqCst))
    /// #     }
    /// #     fn commit(&mut self, _: &[Pair]) -> database::Result<()> { Ok(()) }
    /// #     fn flush(&mut self) -> database::Result<()> { Ok(()) }
    /// #     fn records(&mut self) -> database::Result<Vec<(Vec<u8>, Vec<u8>)>> { Ok(vec![]) }
    /// #     fn snapshot(&mut self) -> database::Result<Snapshot> { Err("unused".into()) }
    /// #     fn install(&mut self, _: &mut dyn std::io::Read, _: &[Pair]) -> database::Result<()> {
    /// #         Err("unused".into())
    /// #     }
    /// #     fn reader(&mut self) -> database::Result<Self::Reader> { Ok(Arc::clone(&self.0)) }
    /// #     fn query(sum: &Self::Reader, (): ()) -> database::Result<u64> { Ok(sum.load(SeqCst)) }
    /// # }
    /// use quorate::database::Machine;
    /// use quorate::{Config, Node, ShardKey};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// // `Stock` implements `Database`: a command adds items, and the query counts them.
    /// let node = Node::open_with(Config::in_memory(), Machine::new(Stock::open)).await?;
    /// let stock = node.database::<Stock>(&ShardKey::new("acme", "shop")?);
    /// stock.propose(10).await?;
    /// assert_eq!(stock.query(()).await?, 10);
    /// # node.close().await?;
    /// # Ok(()) }
    /// ```
    pub fn database<D: Database>(&self, namespace: &crate::ShardKey) -> database::Handle<D> {
        database::Handle::new(self.shared.database.clone(), namespace)
    }
}
