//! A rolling upgrade cannot split the replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::state::{Context, Migration, Replicated, State};
use quorate::testing::Cluster;
use quorate::{Config, LogTime, NodeBuilder, NodeId};
use serde::{Deserialize, Serialize};

use super::{GROUP, MINUTE, Tally, assert_says, raft_with, shard};

#[derive(Default, Serialize, Deserialize)]
struct Old {
    due: u64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Order { price: u64, by: Option<OldMethod> },
}

#[derive(Serialize, Deserialize)]
enum OldMethod {
    Cash,
}

impl Replicated for Old {
    const NAME: &str = "bill";
    type Command = OldCommand;
    type Reply = ();

    fn apply(&mut self, OldCommand::Order { price, .. }: OldCommand, _: &Context) {
        self.due += price;
    }
}

#[derive(Serialize, Deserialize)]
struct New<const V: u32> {
    due: u64,
    #[serde(default)]
    credit: u64,
    doubles_at: Option<LogTime>,
}

impl<const V: u32> Default for New<V> {
    fn default() -> Self {
        Self { due: 0, credit: 5, doubles_at: None }
    }
}

#[derive(Serialize, Deserialize)]
enum Command {
    Order {
        price: u64,
        by: Option<Method>,
        #[serde(default)]
        discount: u64,
    },
}

#[derive(Serialize, Deserialize)]
enum Method {
    Cash,
    Card,
}

impl<const V: u32> Replicated for New<V> {
    const NAME: &str = "bill";
    const VERSION: u32 = V;
    const MIGRATIONS: &[Migration<Self>] = match V {
        1 => &[],
        _ => &[(2, |bill, context| bill.doubles_at = Some(context.log_time().plus_ms(5_000)))],
    };
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, Command::Order { price, discount, .. }: Command, _: &Context) {
        self.due += price - discount;
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.doubles_at
    }

    fn on_deadline(&mut self, _: &Context) {
        (self.due, self.doubles_at) = (self.due * 2, None);
    }
}

/// A cluster, and whether the next node starts with version `V` and a further type.
struct Rollout<const V: u32>(Cluster, Arc<AtomicBool>);

impl<const V: u32> Rollout<V> {
    async fn start() -> Self {
        let is_new = Arc::<AtomicBool>::default();
        let shared = Arc::clone(&is_new);
        let builder = Cluster::builder("raft", 3).shards(move |_, shards| {
            match shared.load(Ordering::Relaxed) {
                true => shards.register::<New<V>>().register::<Tally>(),
                false => shards.register::<Old>(),
            }
        });
        let cluster = raft_with(builder, "").await;
        let bill = cluster.node(NodeId::new(1)).state::<Old>(&shard());
        bill.propose(OldCommand::Order { price: 1, by: None }).await.unwrap();
        bill.remove().await.unwrap();
        Self(cluster, is_new)
    }

    async fn restart(&mut self, node: u64, is_new: bool) {
        let node = NodeId::new(node);
        self.0.node(node).checkpoint(MINUTE).await.unwrap();
        self.1.store(is_new, Ordering::Relaxed);
        self.0.restart(node).await.unwrap();
        self.0.node(node).ready(MINUTE).await.unwrap();
    }

    fn bill(&self, node: u64) -> State<New<V>> {
        self.0.node(NodeId::new(node)).state(&shard())
    }

    /// Upgrades all nodes, with one rollback, while a bill grows to 170.
    async fn finished() -> Self {
        let mut rollout = Self::start().await;
        let order = |by, discount| Command::Order { price: 100, by: Some(by), discount };
        for is_new in [true, false, true] {
            rollout.restart(3, is_new).await;
        }
        let bill = rollout.bill(3);
        assert_says(bill.propose(order(Method::Cash, 30)).await.unwrap_err(), &["`discount`"]);
        assert_says(bill.propose(order(Method::Card, 0)).await.unwrap_err(), &["`Card`"]);
        bill.with_key("once").propose(order(Method::Cash, 0)).await.unwrap();
        let old = rollout.0.node(NodeId::new(1));
        let repeat = OldCommand::Order { price: 100, by: Some(OldMethod::Cash) };
        old.state::<Old>(&shard()).with_key("once").propose(repeat).await.unwrap();
        assert!(old.shards().types()[0].has_other_programs());
        rollout.restart(1, true).await;
        rollout.restart(2, true).await;
        bill.propose(order(Method::Card, 30)).await.unwrap();
        rollout
    }

    async fn assert_due(&self, due: u64) {
        for node in 1..=3 {
            assert_eq!(self.bill(node).read(|it| (it.due, it.credit)).await.unwrap(), (due, 0));
        }
        self.0.node(NodeId::new(1)).backend().admin().compare_state(GROUP, MINUTE).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn new_fields_variants_defaults_and_types_wait_for_all_members_even_without_a_version() {
    Rollout::<1>::finished().await.assert_due(170).await;
}

#[tokio::test(start_paused = true)]
async fn migration_runs_once_and_sets_a_deadline() {
    let mut rollout = Rollout::<2>::finished().await;
    for _ in 0..2 {
        tokio::time::sleep(MINUTE).await;
        rollout.assert_due(340).await;
        rollout.restart(2, true).await;
    }
}

#[tokio::test]
async fn single_node_has_migrated_its_values_when_it_opens() {
    let directory = tempfile::tempdir().unwrap();
    let builder = || NodeBuilder::new(Config::in_dir(directory.path()));
    let old = builder().register::<Old>().open().await.unwrap();
    let order = OldCommand::Order { price: 1, by: None };
    old.state::<Old>(&shard()).within(MINUTE).propose(order).await.unwrap();
    old.close().await.unwrap();
    let new = builder().register::<New<2>>().open().await.unwrap();
    assert_eq!(new.shards().types()[0].active_version, Some(2));
    new.close().await.unwrap();
}
