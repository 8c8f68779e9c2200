//! An upgrade changes a field of a command that serde hides.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::state::{Context, Replicated};
use quorate::testing::Cluster;
use quorate::{Error, ErrorKind, Node, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{GROUP, MINUTE, nodes, raft_with, shard, start};

#[derive(Serialize, Deserialize)]
struct Sale<P> {
    #[serde(flatten)]
    price: P,
}

trait Price: Serialize + DeserializeOwned + Send + Sync + 'static {
    fn due(self) -> u64;

    fn since(&self) -> u32 {
        1
    }
}

#[derive(Serialize, Deserialize)]
struct Gross {
    amount: u64,
}

impl Price for Gross {
    fn due(self) -> u64 {
        self.amount
    }
}

#[derive(Serialize, Deserialize)]
struct Discounted {
    amount: u64,
    #[serde(default)]
    discount: u64,
}

impl Price for Discounted {
    fn due(self) -> u64 {
        self.amount - self.discount
    }
}

/// Its new field has a default that is not zero.
#[derive(Serialize, Deserialize)]
struct Counted {
    amount: u64,
    #[serde(default = "one")]
    pieces: u64,
}

const fn one() -> u64 {
    1
}

impl Price for Counted {
    fn due(self) -> u64 {
        self.amount * self.pieces
    }
}

/// Its commands have no reply, so no node would notice a difference.
#[derive(Serialize, Deserialize)]
struct Till<P, const V: u32>(u64, PhantomData<P>);

impl<P, const V: u32> Default for Till<P, V> {
    fn default() -> Self {
        Self(0, PhantomData)
    }
}

impl<P: Price, const V: u32> Replicated for Till<P, V> {
    const NAME: &str = "till";
    const VERSION: u32 = V;
    type Command = Sale<P>;
    type Reply = ();

    fn since(sale: &Sale<P>) -> u32 {
        sale.price.since()
    }

    fn apply(&mut self, Sale { price }: Sale<P>, _: &Context) {
        self.0 += price.due();
    }
}

/// Nodes that have begun with an old program.
struct Upgrade {
    cluster: Cluster,
    has_begun: Arc<AtomicBool>,
}

impl Upgrade {
    async fn new<Old: Replicated, New: Replicated>(driver: &str, size: u64) -> Self {
        let has_begun = Arc::new(AtomicBool::new(false));
        let is_new = Arc::clone(&has_begun);
        let builder = Cluster::builder(driver, size).shards(move |_, shards| {
            match is_new.load(Ordering::Relaxed) {
                true => shards.register::<New>(),
                false => shards.register::<Old>(),
            }
        });
        let cluster = match driver {
            "raft" => raft_with(builder, "").await,
            _ => start(builder).await,
        };
        let first = cluster.node(NodeId::new(1));
        first.types().activate(Old::NAME).await.unwrap();
        Self { cluster, has_begun }
    }

    async fn upgrade(&mut self, node: u64) {
        let node = NodeId::new(node);
        self.has_begun.store(true, Ordering::Relaxed);
        self.cluster.crash(node).await;
        self.cluster.restart(node).await.unwrap();
        self.cluster.node(node).ready(MINUTE).await.unwrap();
    }

    async fn lead(&self, node: u64) {
        let node = NodeId::new(node);
        self.cluster.node(node).backend().admin().transfer(GROUP, node, MINUTE).await.unwrap();
    }
}

async fn sell<P: Price, const V: u32>(node: &Node, price: P) -> Result<(), Error> {
    node.state::<Till<P, V>>(&shard()).within(MINUTE).propose(Sale { price }).await
}

async fn total<P: Price, const V: u32>(node: &Node) -> u64 {
    node.state::<Till<P, V>>(&shard()).within(MINUTE).read(|till| till.0).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn old_nodes_keep_a_field_out_of_the_log_that_they_would_ignore() {
    for (driver, size) in [("raft", 3), ("quorum", 4)] {
        let mut upgrade = Upgrade::new::<Till<Gross, 1>, Till<Discounted, 1>>(driver, size).await;
        upgrade.upgrade(2).await;
        let [old, new] = nodes(&upgrade.cluster);
        sell::<_, 1>(new, Discounted { amount: 9, discount: 0 }).await.unwrap();
        let early = sell::<_, 1>(new, Discounted { amount: 9, discount: 1 }).await.unwrap_err();
        assert_eq!(early.kind(), ErrorKind::OutcomeUnknown, "{driver}: {early}");
        sell::<_, 1>(new, Discounted { amount: 1, discount: 0 }).await.unwrap();
        assert_eq!([total::<Gross, 1>(old).await, total::<Discounted, 1>(new).await], [10, 10]);
    }
}

#[tokio::test(start_paused = true)]
async fn old_follower_stops_at_a_field_that_it_would_ignore_until_its_upgrade() {
    let mut upgrade = Upgrade::new::<Till<Gross, 1>, Till<Discounted, 1>>("raft", 3).await;
    upgrade.upgrade(1).await;
    upgrade.upgrade(2).await;
    upgrade.lead(1).await;
    let [new, _, old] = nodes(&upgrade.cluster);
    sell::<_, 1>(new, Discounted { amount: 9, discount: 1 }).await.unwrap();
    let read = old.state::<Till<Gross, 1>>(&shard()).within(MINUTE).read(|till| till.0).await;
    let stopped = read.unwrap_err().to_string();
    assert!(stopped.contains("`discount`") && stopped.contains("`VERSION`"), "{stopped}");

    upgrade.upgrade(3).await;
    for node in upgrade.cluster.nodes() {
        assert_eq!(total::<Discounted, 1>(node).await, 8);
    }
}

#[tokio::test(start_paused = true)]
async fn new_version_may_add_a_field_with_any_default() {
    let mut upgrade = Upgrade::new::<Till<Gross, 1>, Till<Counted, 2>>("raft", 3).await;
    upgrade.upgrade(1).await;
    upgrade.lead(1).await;
    let [new, old] = nodes(&upgrade.cluster);
    sell::<_, 2>(new, Counted { amount: 9, pieces: 1 }).await.unwrap();
    assert_eq!([total::<Gross, 1>(old).await, total::<Counted, 2>(new).await], [9, 9]);
}

#[tokio::test(start_paused = true)]
async fn new_version_may_drop_a_field() {
    let mut upgrade = Upgrade::new::<Till<Counted, 1>, Till<Gross, 2>>("raft", 3).await;
    for node in 1..=3 {
        let old = upgrade.cluster.node(NodeId::new(3));
        sell::<_, 1>(old, Counted { amount: 3, pieces: 1 }).await.unwrap();
        upgrade.upgrade(node).await;
    }
    for node in upgrade.cluster.nodes() {
        assert_eq!(total::<Gross, 2>(node).await, 9);
    }
}

/// Only its declaration shows that an amount of zero has a new meaning.
#[derive(Serialize, Deserialize)]
struct Declared {
    amount: u64,
}

impl Price for Declared {
    fn due(self) -> u64 {
        self.amount.max(1)
    }

    fn since(&self) -> u32 {
        1 + u32::from(self.amount == 0)
    }
}

#[tokio::test(start_paused = true)]
async fn caller_and_node_hold_a_declared_command_until_its_version_is_active() {
    let mut upgrade = Upgrade::new::<Till<Gross, 1>, Till<Declared, 2>>("raft", 3).await;
    upgrade.upgrade(2).await;
    upgrade.lead(2).await;
    let [old, new] = nodes(&upgrade.cluster);
    sell::<_, 2>(old, Declared { amount: 9 }).await.unwrap();
    let early = [
        sell::<_, 2>(old, Declared { amount: 0 }).await,
        sell::<_, 1>(new, Gross { amount: 0 }).await,
    ];
    assert_eq!(early.map(|it| it.unwrap_err().kind()), [ErrorKind::Unavailable; 2]);
    upgrade.upgrade(1).await;
    upgrade.upgrade(3).await;
    let [first] = nodes(&upgrade.cluster);
    sell::<_, 2>(first, Declared { amount: 0 }).await.unwrap();
    assert_eq!(total::<Declared, 2>(first).await, 10);
}
