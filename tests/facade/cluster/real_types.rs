//! The types of popular crates within serde's attributes, as command, reply, effect and value.

use std::collections::{BTreeSet, HashMap, HashSet};

use chrono::{DateTime, FixedOffset};
use fastrand::Rng;
use hashlink::{LinkedHashMap, LinkedHashSet};
use indexmap::{IndexMap, IndexSet};
use quorate::NodeId;
use quorate::state::{Context, Emits, Map, Replicated};
use quorate::testing::Cluster;
use quorate_conformance::budget;
use quorate_services::state::Untyped;
use quorate_shard::state::wire;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::{GROUP, MINUTE, shard, start};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
enum Data {
    #[default]
    Nothing,
    Amount(Decimal),
    Time(DateTime<FixedOffset>),
    Amounts(HashSet<Decimal>),
    Paths(HashSet<Vec<u8>>),
    Linked(LinkedHashSet<String>),
    Indexed(IndexSet<String>),
    Sorted(BTreeSet<String>),
    List(Vec<Self>),
    Table(Table),
    Flattened {
        middle: u8,
        #[serde(flatten)]
        table: Table,
    },
    Buffered {
        #[serde(flatten)]
        variant: Box<Variant>,
    },
    Adjacent(Box<Adjacent>),
}

/// Each map is written in the same place.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Table {
    Hashed(HashMap<String, Data>),
    Indexed(IndexMap<String, Data>),
    Linked(LinkedHashMap<String, Data>),
    Large { entries: Map<String, Data> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Variant {
    Named { content: Data },
    Tuple(Data, u8),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", content = "with")]
enum Adjacent {
    One(Data),
    #[serde(untagged)]
    Many(Vec<Data>),
}

fn some<T, C: FromIterator<T>>(rng: &mut Rng, draw: impl Fn(&mut Rng) -> T) -> C {
    (0..rng.u8(..5)).map(|_| draw(rng)).collect()
}

fn draw(rng: &mut Rng, depth: u8) -> Data {
    let amount = |rng: &mut Rng| -Decimal::new(rng.i64(-1..=1), rng.u32(..3));
    let name =
        |rng: &mut Rng| rng.choice(["a", "b", "aa", "n", "z", "-0", "0"]).unwrap().to_owned();
    let inner = |rng: &mut Rng| draw(rng, depth - 1);
    let entry = |rng: &mut Rng| (name(rng), inner(rng));
    let table = |rng: &mut Rng| match rng.u8(..4) {
        0 => Table::Hashed(some(rng, entry)),
        1 => Table::Indexed(some(rng, entry)),
        2 => Table::Linked(some(rng, entry)),
        _ => Table::Large { entries: some(rng, entry) },
    };
    match if rng.u8(..=2 * depth) == 0 { rng.u8(..7) } else { rng.u8(7..16) } {
        0 => Data::Amount(amount(rng)),
        1 => {
            let time = DateTime::from_timestamp_millis(rng.i64(0..1 << 42)).unwrap();
            Data::Time(time.with_timezone(&FixedOffset::east_opt(rng.i32(-2..2) * 1800).unwrap()))
        }
        2 => Data::Amounts(some(rng, amount)),
        3 => Data::Paths(some(rng, |rng| some(rng, |rng| rng.u8(..2)))),
        4 => Data::Linked(some(rng, name)),
        5 => Data::Indexed(some(rng, name)),
        6 => Data::Sorted(some(rng, name)),
        7 => Data::List(some(rng, inner)),
        8 => Data::Table(table(rng)),
        9 | 10 => Data::Flattened { middle: 0, table: table(rng) },
        11 => Data::Adjacent(Adjacent::One(inner(rng)).into()),
        12 => Data::Adjacent(Adjacent::Many(some(rng, inner)).into()),
        13 => Data::Buffered { variant: Variant::Tuple(inner(rng), 0).into() },
        _ => Data::Buffered { variant: Variant::Named { content: inner(rng) }.into() },
    }
}

/// Returns a text that equal values share. `==` would ignore the order of an `IndexMap`.
fn meaning(data: &Data) -> String {
    let amount = |it: &Decimal| (it.mantissa(), it.scale());
    let list =
        |items: &[Data]| format!("[{}]", Vec::from_iter(items.iter().map(meaning)).join(","));
    let entry = |(key, value): (&String, &Data)| format!("({key}={})", meaning(value));
    match data {
        Data::Amount(it) => format!("{:?}", amount(it)),
        Data::Amounts(set) => format!("{:?}", BTreeSet::from_iter(set.iter().map(amount))),
        Data::Paths(set) => format!("{:?}", BTreeSet::from_iter(set)),
        Data::List(items) => list(items),
        Data::Table(table) | Data::Flattened { table, .. } => match table {
            Table::Hashed(map) => BTreeSet::from_iter(map.iter().map(entry)).into_iter().collect(),
            Table::Indexed(map) => map.iter().map(entry).collect(),
            Table::Linked(map) => map.iter().map(entry).collect(),
            Table::Large { entries } => entries.iter().map(entry).collect(),
        },
        Data::Buffered { variant } => match &**variant {
            Variant::Named { content } | Variant::Tuple(content, _) => meaning(content),
        },
        Data::Adjacent(adjacent) => match &**adjacent {
            Adjacent::One(content) => meaning(content),
            Adjacent::Many(items) => list(items),
        },
        ordered => format!("{ordered:?}"),
    }
}

/// Returns the data of a seed. Only data that no node has decoded has negative zeros.
fn data(seed: u64) -> Data {
    draw(&mut Rng::with_seed(seed), 3)
}

#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    last: Data,
    all: Map<u64, Data>,
}

impl Replicated for Shelf {
    const NAME: &str = "shelf";
    /// A seed, and its data.
    type Command = (u64, Data);
    /// The data of the previous command, and of this one.
    type Reply = [Data; 2];

    fn apply(&mut self, (seed, received): Self::Command, context: &Context) -> Self::Reply {
        context.emit::<Self>(&self.last).unwrap();
        self.all.insert(seed, data(seed));
        [std::mem::replace(&mut self.last, data(seed)), received]
    }
}

impl Emits for Shelf {
    type Effect = Data;
}

#[test]
fn data_keeps_its_meaning_and_has_one_encoding() {
    for seed in 0..budget(30, 300, 10_000) {
        let encode = |data: &Data| wire::Encoding::Marked.encode(data).unwrap();
        let request = wire::Request::of(&data(seed));
        let request = request.unwrap_or_else(|it| panic!("seed {seed}: {it}: {:?}", data(seed)));
        let (bytes, received) = (encode(&data(seed)), wire::decode(request.bytes()).unwrap());
        assert_eq!(meaning(&wire::decode(&bytes).unwrap()), meaning(&data(seed)), "seed {seed}");
        assert!(encode(&received) == bytes, "seed {seed}: {:?}", data(seed));
    }
}

#[tokio::test(start_paused = true)]
async fn three_nodes_keep_the_data_and_agree_over_restarts() {
    const COMMANDS: u64 = 6;
    for run in 0..budget(1, 2, 30) {
        println!("seed {run}");
        let mut cluster = start(Cluster::builder("raft", 3).seed(run).register::<Shelf>()).await;
        let (mut rng, mut sent) = (Rng::with_seed(run), vec![meaning(&Data::Nothing)]);
        for seed in run * COMMANDS..(run + 1) * COMMANDS {
            let id = NodeId::new(rng.u64(1..=3));
            let shelf = cluster.node(id).state::<Shelf>(&shard()).within(MINUTE);
            let reply = shelf.propose((seed, data(seed))).await.unwrap();
            sent.push(meaning(&data(seed)));
            assert_eq!(sent.last_chunk(), Some(&reply.each_ref().map(meaning)));
            if rng.bool() {
                cluster.node(id).checkpoint(MINUTE).await.unwrap();
            }
            cluster.restart(id).await.unwrap();
        }
        for node in cluster.nodes() {
            let shelf = node.state::<Shelf>(&shard()).within(MINUTE);
            let held = shelf.read(|it| Vec::from_iter(it.all.values().map(meaning))).await;
            assert_eq!(held.unwrap(), sent[1..]);
            let outbox = Untyped::new(node.kv().clone(), &shard(), Shelf::NAME);
            let effects = outbox.effects(None).await.unwrap().into_iter();
            let effects = effects.map(|(_, effect)| meaning(&wire::decode(&effect).unwrap()));
            assert_eq!(Vec::from_iter(effects), sent[..sent.len() - 1]);
            node.backend().admin().compare_state(GROUP, MINUTE).await.unwrap();
            let mut problems = node.status().problems;
            problems.retain(|it| it.kind != "effects_waiting");
            assert_eq!(problems, []);
        }
    }
}
