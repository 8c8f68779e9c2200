//! The shop under the conformance suite, and as processes that are killed.
//!
//! `QUORATE_TEST_STATE_MIB` sets the size of the state that a new node must receive, and
//! `QUORATE_TEST_NODE_WRAPPER` names a program that runs each node, for example with a memory
//! limit.

#[path = "shop/guards.rs"]
mod guards;
#[path = "../src/shop.rs"]
mod shop;

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Program, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{env, fs};

use quorate_conformance::database::{SimDisk, database};
use quorate_conformance::{DatabaseFactory, until, until_async};
use quorate_node::quorate::database::{Handle, Result};
use quorate_node::quorate::{Client, ClientConfig, ShardKey, Status};
use tokio::task::JoinSet;

use shop::{Command, Shop};

const SHOP: &str = env!("CARGO_BIN_EXE_shop");
const PATIENCE: Duration = Duration::from_secs(600);
const TABLES: [&str; 2] = [
    "SELECT count(*), sum(stock), sum(length(name) * unicode(description)) FROM items",
    "SELECT count(*), sum(id * customer), sum(time), sum(count) FROM orders",
];

fn stock(item: impl ToString, count: u32, description: Option<String>) -> Command {
    Command::Stock { item: item.to_string(), count, description }
}

fn order(customer: u32) -> Command {
    Command::Order { customer: customer.to_string(), item: "socks".into(), count: 1 }
}

struct Factory;

impl DatabaseFactory for Factory {
    type Database = Shop;

    fn open(&self, directory: &Path, _: &SimDisk) -> Result<Shop> {
        Shop::open(directory)
    }

    fn command(&self, number: u64) -> Command {
        match number % 3 {
            0 => stock("socks", 9, None),
            1 => stock(format!("\"{number}\n"), 1, Some("null\0 ü".into())),
            _ => order(number as u32),
        }
    }

    fn queries(&self) -> Vec<String> {
        ["items", "orders"].map(|table| format!("SELECT * FROM {table} ORDER BY 1")).into()
    }
}

#[test]
fn shop_conforms() {
    database(Factory);
}

/// A directory, and the nodes that run in it.
struct Place {
    directory: tempfile::TempDir,
    nodes: BTreeMap<u64, Child>,
}

impl Place {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), nodes: BTreeMap::new() }
    }

    /// Starts three nodes.
    fn cluster() -> Self {
        let mut place = Self::new();
        let nodes = [1, 2, 3].map(|node| format!("n{node}={}", free_address())).join(",");
        place.run(&format!("init-cluster --driver raft --out cluster --nodes {nodes}")).unwrap();
        (1..=3).for_each(|node| place.start(node));
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the output, or the error. Words are separated by spaces, which `~` stands for.
    fn run(&self, line: &str) -> std::result::Result<String, String> {
        let words = line.split(' ').map(|word| word.replace('~', " "));
        let ended = Program::new(SHOP).args(words).current_dir(&self.directory).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if ended.status.success() { Ok(text(ended.stdout)) } else { Err(text(ended.stderr)) }
    }

    fn start(&mut self, node: u64) {
        let wrapper = env::var("QUORATE_TEST_NODE_WRAPPER").unwrap_or_else(|_| "env".into());
        let mut program = Program::new(wrapper);
        program.arg(SHOP);
        self.start_with(node, program);
    }

    fn start_with(&mut self, node: u64, mut serve: Program) {
        let log = fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        serve.args(["serve", "--config", &format!("cluster/n{node}/node.toml")]);
        serve.envs([("QUORATE_RETAIN_BYTES", "0"), ("QUORATE_CHECKPOINT_INTERVAL", "2s")]);
        serve.current_dir(&self.directory).stdout(Stdio::null()).stderr(log);
        self.nodes.insert(node, serve.spawn().unwrap());
    }

    fn kill(&mut self, node: u64) {
        let mut process = self.nodes.remove(&node).unwrap();
        assert_eq!(process.try_wait().unwrap(), None, "n{node} has ended by itself");
        process.kill().and_then(|()| process.wait()).unwrap();
    }

    async fn connect(&self) -> (Client, Handle<Shop>) {
        let mut config = ClientConfig::from_file(self.path("cluster/client/client.toml")).unwrap();
        config.connect_within = PATIENCE;
        let client = Client::connect(config).await.unwrap();
        let shop = client.database(&ShardKey::new("acme", "shop").unwrap()).within(PATIENCE);
        (client, shop)
    }

    fn data(&self, node: u64, name: &str) -> PathBuf {
        self.path(&format!("cluster/n{node}/data/{name}"))
    }

    /// Waits until the file of each node has what the cluster answers.
    async fn assert_equal_tables(&self, shop: &Handle<Shop>) {
        use quorate_node::quorate::database::Database as _;

        for select in TABLES {
            let expected = Some(shop.query(select.into()).await.unwrap());
            for node in self.nodes.keys() {
                let read = || Shop::query(&self.data(*node, "database/g0/shop.db"), select.into());
                until(
                    "the tables are equal",
                    PATIENCE,
                    || read().ok(),
                    |tables| *tables == expected,
                )
                .await;
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        for process in self.nodes.values_mut() {
            let _ = process.kill().and_then(|()| process.wait());
        }
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}

/// The port lies below the ephemeral range, so nothing takes it while its node is down.
fn free_address() -> String {
    // A port is free until its node starts, so none may be drawn twice.
    static DRAWN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let ports = std::iter::repeat_with(|| fastrand::u16(10_000..30_000));
    let ports = ports.filter(|port| DRAWN.lock().unwrap().insert(*port));
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    addresses.into_iter().find(|address| UdpSocket::bind(address).is_ok()).unwrap()
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

/// Eight callers that place one order for each customer.
#[derive(Default)]
struct Load {
    customers: Arc<AtomicU32>,
    has_ended: Arc<AtomicBool>,
    callers: JoinSet<()>,
}

impl Load {
    async fn start(shop: &Handle<Shop>) -> Self {
        Self::paced(shop, Duration::ZERO).await
    }

    /// Like `start`, with a pause after each order, which leaves the CPU to other tests.
    async fn paced(shop: &Handle<Shop>, pause: Duration) -> Self {
        shop.propose(stock("socks", u32::MAX, None)).await.unwrap().unwrap();
        let mut load = Self::default();
        for shop in vec![shop.clone(); 8] {
            let (next, has_ended) = (Arc::clone(&load.customers), Arc::clone(&load.has_ended));
            load.callers.spawn(async move {
                while !has_ended.load(Relaxed) {
                    shop.propose(order(next.fetch_add(1, Relaxed))).await.unwrap().unwrap();
                    // Even a sleep of zero waits for the timer's next millisecond.
                    if !pause.is_zero() {
                        tokio::time::sleep(pause).await;
                    }
                }
            });
        }
        load
    }

    async fn wait_for_orders(&mut self, more: u32) {
        let placed = || self.customers.load(Relaxed);
        let expected = placed() + more;
        tokio::select! {
            _ = until("orders are placed", PATIENCE, placed, |placed| *placed >= expected) => {}
            failed = self.callers.join_next() => panic!("a caller has ended: {failed:?}"),
        }
    }

    async fn assert_each_order_once(self, shop: &Handle<Shop>) {
        self.has_ended.store(true, Relaxed);
        self.callers.join_all().await;
        let select = "SELECT count(*), count(DISTINCT customer) FROM orders";
        let expected = self.customers.load(Relaxed).to_string();
        println!("{expected} orders");
        assert_eq!(shop.query(select.into()).await.unwrap(), [[&*expected, &*expected]]);
    }
}

#[test]
fn commands_for_stored_data_keep_the_tables() {
    let place = Place::new();
    assert_eq!(place.run("stock socks 3").unwrap(), "3\n");
    assert_eq!(place.run("order ann socks 2").unwrap(), "1\n");
    assert!(place.run("order bob socks 2").unwrap_err().contains("fewer than 2"));
    for line in ["status", "verify", "rehearse", "backup saved", "driver switch --to raft"] {
        assert!(!place.run(line).unwrap().contains("namespaces"), "{line}");
    }
    place.run("restore saved --data-dir restored").unwrap();
    for node in ["--driver raft", "--data-dir restored"] {
        assert_eq!(place.run(&format!("{node} order cy socks 1")).unwrap(), "2\n");
        let rows = place.run(&format!("{node} sql SELECT~customer~FROM~orders")).unwrap();
        assert_eq!(rows, "[\"ann\"]\n[\"cy\"]\n");
        place.run(&format!("{node} verify")).unwrap();
    }
    let guess = "SELECT~1~FROM~(SELECT~1~key)~NATURAL~JOIN~quorate";
    for sql in [guess, "DELETE~FROM~orders", "SELECT~*~FROM~quorate", "ATTACH~'other'~AS~other"] {
        let refusal = place.run(&format!("--driver raft sql {sql}")).unwrap_err();
        assert!(refusal.contains("authorized") || refusal.contains("prohibited"), "{refusal}");
    }
}

#[test]
fn query_can_neither_outlast_its_time_nor_fill_the_disk() {
    use quorate_node::quorate::database::Database as _;

    let directory = tempfile::tempdir().unwrap();
    let path = Shop::open(directory.path()).unwrap().reader().unwrap();
    let refusal = |select: String| Shop::query(&path, select).unwrap_err().to_string();
    for call in ["instr('ab', 'b')", "replace('ab', 'b', '')", "'ab' LIKE '%b'"] {
        assert!(refusal(format!("SELECT {call}")).contains("not authorized"), "{call}");
    }
    let sort = |text: &str| {
        let digits = ", (VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9))".repeat(7);
        format!("SELECT a.column1 || '{text}' FROM (VALUES (0), (1)) a{digits} ORDER BY 1")
    };
    assert!(refusal(sort(&"x".repeat(2000))).contains("too big"));
    assert!(refusal(sort("x")).contains("interrupted"));
    let grouped = "SELECT item, sum(count) FROM orders GROUP BY item";
    assert_eq!(Shop::query(&path, grouped.into()).unwrap().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_order_is_placed_once_while_random_nodes_are_killed() {
    let seed = env::var("QUORATE_TEST_SEED")
        .map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("QUORATE_TEST_SEED={seed}");
    let (mut random, mut place) = (fastrand::Rng::with_seed(seed), Place::cluster());
    let (client, shop) = place.connect().await;
    let mut load = Load::start(&shop).await;
    let is_long = env::var("QUORATE_TEST_BUDGET").is_ok_and(|budget| budget == "long");
    for kill in 0..if is_long { 100 } else { 6 } {
        load.wait_for_orders(random.u32(1..400)).await;
        let leader = client.replicator().status().groups[0].leader.filter(|_| kill % 2 == 0);
        let node = leader.map_or_else(|| random.u64(1..=3), |leader| leader.number());
        place.kill(node);
        load.wait_for_orders(random.u32(0..100)).await;
        place.start(node);
    }
    load.assert_each_order_once(&shop).await;
    place.assert_equal_tables(&shop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_joins_under_load_although_it_is_killed_halfway() {
    let mib: u64 = env::var("QUORATE_TEST_STATE_MIB").map_or(24, |mib| mib.parse().unwrap());
    let (mut place, began) = (Place::cluster(), Instant::now());
    let report = |what: &str| println!("{:.1?}: {what}", began.elapsed());
    let (client, shop) = place.connect().await;
    let fill = (0..8).map(|first| (first, shop.clone())).map(|(first, shop)| async move {
        for item in (first..mib * 16).step_by(8) {
            let description = Some(format!("{item:7} ").repeat(8 << 10));
            shop.propose(stock(item, 1, description)).await.unwrap().unwrap();
        }
    });
    fill.collect::<JoinSet<_>>().join_all().await;
    place.assert_equal_tables(&shop).await;
    let beside = |node| bytes_in(&place.data(node, "")) - bytes_in(&place.data(node, "database"));
    report(&format!("{mib} MiB are stored, and {} MiB beside them", beside(1) >> 20));

    for _ in 0..3 {
        (1..=3).for_each(|node| place.kill(node));
        let (log, restarted) = (place.path("log"), Instant::now());
        let opened = || fs::read_to_string(&log).unwrap().matches("listens on").count();
        let expected = opened() + 3;
        (1..=3).for_each(|node| place.start(node));
        until("the nodes open", PATIENCE, opened, |opened| *opened == expected).await;
        let opened = restarted.elapsed();
        place.connect().await.1.propose(stock(0, 1, None)).await.unwrap().unwrap();
        report(&format!("open after {opened:.2?}, and serving after {:.2?}", restarted.elapsed()));
    }

    let (load, named) = (Load::start(&shop).await, format!("n4={}", free_address()));
    let is_trimmed = |(_, status): &(_, std::result::Result<Status, _>)| {
        status.as_ref().is_ok_and(|status| status.groups[0].log_first > 1)
    };
    let statuses = || client.statuses(PATIENCE);
    until_async("the logs are trimmed", PATIENCE, statuses, |all| all.iter().all(is_trimmed)).await;
    place.run(&format!("init-node {named} --authority cluster")).unwrap();
    place.start(4);
    let add = format!("--connect cluster/client/client.toml --within 1s member add {named}");
    let is_added = |place: &Place| place.run(&add);
    // A call that times out may not have added the node, so only the status tells.
    let replicas = || {
        let _ = is_added(&place);
        let group = client.backend().status().groups.swap_remove(0);
        group.members.len() + group.learners.len()
    };
    until("n4 is added", PATIENCE, replicas, |replicas| *replicas == 4).await;
    // First in the transfer, and then in the install.
    for name in ["checkpoint", "database"] {
        let stored = || bytes_in(&place.data(4, name)).max(bytes_in(&place.data(4, "database")));
        let bytes = until("half arrives", PATIENCE, stored, |bytes| *bytes > mib << 19).await;
        place.kill(4);
        report(&format!("n4 is killed with {} MiB in `{name}`", bytes >> 20));
        place.start(4);
    }
    let for_installs = PATIENCE + Duration::from_secs(mib / 4);
    until("n4 votes", for_installs, || is_added(&place), |added| added.is_ok()).await.unwrap();
    report("n4 votes");
    load.assert_each_order_once(&shop).await;
    place.assert_equal_tables(&shop).await;
}
