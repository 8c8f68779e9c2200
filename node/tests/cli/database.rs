//! Nodes that replicate a database on redb. The example on SQLite tests their command line.

mod guards;
mod ways_out;

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::task::{self, Waker};
use std::time::Duration;

use quorate::database::{Context, Database, Handle, Machine, Pair, Result, Snapshot};
use quorate::plugin::{BackendExt as _, BackupRequest};
use quorate::{
    Bytes, Client, ClientConfig, Config, Consistency, ErrorKind, Health, Node, NodeError, ShardKey,
};
use quorate_backup::{BackupOptions, Repository, RestoreOptions};
use quorate_conformance::database::{Redb, RedbCommand, RedbQuery};
use quorate_conformance::until;
use tokio::task::JoinSet;

use crate::common::TestDir;
use crate::common::process::Cluster;
use crate::common::wait::PATIENCE;

/// Names the method of a [`Store`] that fails.
#[derive(Clone, Default)]
struct Failing {
    now: Arc<Mutex<&'static str>>,
    from_next_command: Arc<Mutex<Option<&'static str>>>,
}

impl Failing {
    fn set(&self, method: &'static str) {
        *self.now.lock().unwrap() = method;
    }

    /// The node also commits and flushes by itself, which must not fail before the test's command.
    fn set_from_next_command(&self, method: &'static str) {
        *self.from_next_command.lock().unwrap() = Some(method);
    }

    fn check(&self, method: &str) -> Result<()> {
        if *self.now.lock().unwrap() == method { Err("the disk is on fire".into()) } else { Ok(()) }
    }
}

struct Store<const IS_CANONICAL: bool = true>(Redb, Failing);

impl<const IS_CANONICAL: bool> Database for Store<IS_CANONICAL> {
    const NAME: &str = "store";
    const HAS_CANONICAL_SNAPSHOTS: bool = IS_CANONICAL;
    type Command = RedbCommand;
    type Reply = u64;
    type Query = RedbQuery;
    type Answer = <Redb as Database>::Answer;
    type Reader = (<Redb as Database>::Reader, Failing);

    fn apply(&mut self, command: RedbCommand, context: &Context) -> Result<u64> {
        let reply = self.0.apply(command, context)?;
        if let Some(method) = self.1.from_next_command.lock().unwrap().take() {
            self.1.set(method);
        }
        self.1.check("panic").unwrap();
        self.1.check("apply").map(|()| reply)
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        self.1.check("commit").and_then(|()| self.0.commit(records))
    }

    fn flush(&mut self) -> Result<()> {
        self.1.check("flush").and_then(|()| self.0.flush())
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut records = self.0.records()?;
        for (key, value) in &mut records {
            // A failure that names the first byte of a key flips a bit of that record.
            if self.1.check(&key[..1].escape_ascii().to_string()).is_err() {
                *value.last_mut().unwrap() ^= 1;
            }
        }
        Ok(records)
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        self.1.check("snapshot").and_then(|()| self.0.snapshot())
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        self.1.check("install").and_then(|()| self.0.install(snapshot, records))
    }

    fn reader(&mut self) -> Result<Self::Reader> {
        Ok((self.0.reader()?, self.1.clone()))
    }

    fn query((reader, failing): &Self::Reader, query: RedbQuery) -> Result<Self::Answer> {
        failing.check("query").and_then(|()| Redb::query(reader, query))
    }
}

fn machine(failing: &Failing) -> Machine<Store> {
    let failing = failing.clone();
    Machine::new(move |directory| Ok(Store(Redb::open(directory)?, failing.clone())))
}

/// Makes the node trim its log as soon as it can.
fn small(mut config: Config) -> Config {
    (config.log.segment_bytes, config.log.spares, config.retain.bytes) = (8 << 20, 1, 0);
    (config.checkpoint.interval, config.node.open_within) = (Duration::from_secs(1), PATIENCE);
    config
}

fn config_in(directory: &Path) -> Config {
    small(Config::in_dir(directory))
}

fn config_of(cluster: &Cluster, node: u64) -> Config {
    small(Config::builder().file(cluster.node_toml(node)).unwrap().build().unwrap())
}

async fn try_open(config: Config) -> std::result::Result<Node<()>, NodeError> {
    Node::open_with(config, machine(&Failing::default())).await
}

async fn open(config: Config) -> Node<()> {
    try_open(config).await.unwrap()
}

async fn open_all(cluster: &Cluster) -> Vec<Node<()>> {
    let opening = (1..=cluster.addresses.len() as u64).map(|id| open(config_of(cluster, id)));
    let mut nodes = opening.collect::<JoinSet<_>>().join_all().await;
    nodes.sort_by_key(|node| node.status().node);
    nodes
}

async fn close_all(nodes: Vec<Node<()>>) {
    for node in nodes {
        node.close().await.unwrap();
    }
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "store").unwrap()
}

fn store(node: &Node<()>) -> Handle<Store> {
    node.database(&shard()).within(PATIENCE)
}

/// Adds a byte to the only value. The reply counts the commands that have done so.
fn append() -> RedbCommand {
    RedbCommand::Append("key".into(), "x".into())
}

async fn count(store: Handle<Store>) -> usize {
    let pairs = store.query(RedbQuery::default()).await.unwrap();
    pairs.first().map_or(0, |(_, value)| value.len())
}

/// Proposes commands until the node has trimmed its log, and returns the last reply.
async fn fill_until_trimmed(node: &Node<()>) -> u64 {
    let large = RedbCommand::Set("large".into(), Some(Bytes::from(vec![7; 900 << 10])));
    loop {
        // Raft keeps 16 MiB for its followers.
        store(node).propose(large.clone()).await.unwrap();
        let reply = store(node).propose(append()).await.unwrap();
        if node.status().groups[0].log_first > 2 {
            return reply;
        }
        node.backend().admin().checkpoint(PATIENCE).await.unwrap();
    }
}

async fn fault_of(node: &Node<()>) -> String {
    let has_stopped = |health: &Health| matches!(health, Health::Faulted { .. });
    until("the node stops", PATIENCE, || node.status().health, has_stopped).await.to_string()
}

fn recover(data: &Path) {
    let mut options = quorate::builtin::SwitchOptions::default();
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    quorate::builtin::drivers()
        .switch(
            &config_in(data),
            "local",
            &options,
            Some(&|_| Box::new(machine(&Failing::default()))),
        )
        .unwrap();
}

fn database_file(data: &Path) -> PathBuf {
    data.join("database/g0/data")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_and_nodes_use_the_database_across_a_restart_under_each_driver() {
    for (size, driver) in [(1, "local"), (3, "raft"), (4, "quorum")] {
        let cluster = Cluster::new(size, driver).with_patient_client();
        for expected in [2, 4] {
            let nodes = open_all(&cluster).await;
            nodes.iter().for_each(|node| node.serve_clients().unwrap());
            let config = ClientConfig::from_file(cluster.client_toml()).unwrap();
            let client = Client::connect(config).await.unwrap();
            let remote = client.database::<Store>(&shard()).within(PATIENCE);
            assert_eq!(remote.propose(append()).await.unwrap(), expected - 1, "{driver}");
            assert_eq!(store(&nodes[0]).propose(append()).await.unwrap(), expected, "{driver}");
            for handle in nodes.iter().map(store).chain([remote]) {
                assert_eq!(count(handle).await as u64, expected, "{driver}");
            }

            let other = client.database::<Redb>(&shard()).within(PATIENCE);
            let query = other.query(RedbQuery::default()).await.unwrap_err();
            for error in [other.propose(append()).await.unwrap_err(), query] {
                assert_eq!(error.kind(), ErrorKind::Invalid, "{driver}: {error}");
                assert!(error.to_string().contains("`store`"), "{driver}: {error}");
            }
            client.close().await;
            close_all(nodes).await;
        }
    }
}

#[tokio::test]
async fn cancelled_calls_apply_at_most_once_and_block_no_later_one() {
    let node = open(Config::in_memory()).await;
    let handle = store(&node);
    for _ in 0..50 {
        // Each call is polled once, and then dropped.
        tokio::select! {
            biased;
            _ = handle.propose(append()) => {}
            _ = handle.query(RedbQuery::default()) => {}
            () = std::future::ready(()) => {}
        }
        tokio::task::yield_now().await;
    }
    let reply = handle.propose(append()).await.unwrap();
    assert!(reply <= 51, "{reply}");
    assert_eq!(count(handle).await as u64, reply);
    node.close().await.unwrap();
}

#[tokio::test]
async fn each_group_has_its_own_database_even_in_memory() {
    let mut config = Config::in_memory();
    config.shard.groups = 2;
    let node = open(config).await;
    for (commands, shard) in (1..).zip(node.backend().shard_of_each_group()) {
        let store = node.database::<Store>(&shard).within(PATIENCE);
        for _ in 0..commands {
            store.propose(append()).await.unwrap();
        }
        assert_eq!(count(store).await, commands);
    }
    let store = store(&node).within(Duration::from_secs(1));
    node.close().await.unwrap();
    store.query(RedbQuery::default()).await.unwrap_err();
}

#[tokio::test]
async fn failed_call_stops_the_group_and_a_restart_applies_the_command_once() {
    for method in ["apply", "commit", "flush"] {
        let (place, failing) = (TestDir::new(), Failing::default());
        let node = Node::open_with(config_in(&place.data()), machine(&failing)).await.unwrap();
        store(&node).propose(append()).await.unwrap();
        failing.set_from_next_command(method);
        let second = store(&node).propose(append()).await;
        if method != "flush" {
            assert_eq!(second.unwrap_err().kind(), ErrorKind::OutcomeUnknown);
        }
        let fault = fault_of(&node).await;
        assert!(fault.contains(&format!("`{method}` returned: the disk is on fire")), "{fault}");
        node.close().await.unwrap_err();

        let node = open(config_in(&place.data())).await;
        assert_eq!(count(store(&node)).await, 2, "{method}");
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn failed_query_or_snapshot_fails_only_its_caller() {
    let (place, failing) = (TestDir::new(), Failing::default());
    let node = Node::open_with(config_in(&place.data()), machine(&failing)).await.unwrap();
    store(&node).propose(append()).await.unwrap();
    failing.set("query");
    let query = store(&node).query(RedbQuery::default()).await.unwrap_err();
    failing.set("snapshot");
    let repository = Repository::open(&place.path("store").display().to_string()).unwrap();
    let backup = repository.backup(node.replicator().as_ref(), &BackupOptions::default()).await;
    for message in [query.to_string(), backup.unwrap_err().to_string()] {
        assert!(message.contains("the disk is on fire"), "{message}");
    }
    assert_eq!(store(&node).propose(append()).await.unwrap(), 2);

    let large = RedbCommand::Append("key".into(), vec![0; 600 << 10].into());
    store(&node).propose(large.clone()).await.unwrap();
    store(&node).propose(large).await.unwrap();
    let refused = store(&node).query(RedbQuery::default()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
    node.close().await.unwrap();
}

#[tokio::test]
async fn database_of_another_log_or_cluster_stops_the_start_and_is_kept() {
    let place = TestDir::new();
    let [ours, older, theirs] = ["ours", "older", "theirs"].map(|name| place.path(name));
    let add_one = async |directory: &Path| {
        let node = open(config_in(directory)).await;
        let reply = store(&node).propose(append()).await.unwrap();
        node.close().await.map(|()| reply).unwrap()
    };
    add_one(&theirs).await;
    add_one(&ours).await;
    let copied = std::process::Command::new("cp").arg("-r").args([&ours, &older]).status();
    assert!(copied.unwrap().success());
    add_one(&ours).await;

    let mut database = database_file(&ours);
    for (directory, words) in [(&older, "is ahead of it"), (&theirs, "of cluster")] {
        fs::rename(std::mem::replace(&mut database, database_file(directory)), &database).unwrap();
        let message = try_open(config_in(directory)).await.unwrap_err().to_string();
        assert!(message.contains(words), "{message}");
    }
    fs::rename(database, database_file(&ours)).unwrap();
    assert_eq!(add_one(&ours).await, 3);

    // A recovery continues from the database.
    fs::rename(database_file(&ours), database_file(&older)).unwrap();
    recover(&older);
    assert_eq!(add_one(&older).await, 4);
    fs::remove_dir_all(older.join("switched-1/log")).unwrap();
    recover(&older);
    assert_eq!(add_one(&older).await, 5);
}

#[tokio::test]
async fn database_outlives_a_damaged_checkpoint_that_the_inventory_has_not_recorded() {
    let place = TestDir::new();
    let copy = |from: &Path, to: &Path| {
        fs::create_dir_all(to).unwrap();
        let copied =
            std::process::Command::new("cp").arg("-R").arg(from.join(".")).arg(to).status();
        assert!(copied.unwrap().success());
    };
    let (inventory, earlier) = (place.data().join("inventory"), place.path("earlier"));
    open(config_in(&place.data())).await.close().await.unwrap();
    copy(&inventory, &earlier);
    let node = open(config_in(&place.data())).await;
    fill_until_trimmed(&node).await;
    let expected = count(store(&node)).await;
    node.close().await.unwrap();
    copy(&earlier, &inventory);
    fs::write(place.data().join("checkpoint/g0.redb"), [7; 4096]).unwrap();

    copy(&place.data(), &place.path("recovered"));
    recover(&place.path("recovered"));
    for data in [place.data(), place.path("recovered")] {
        let node = open(config_in(&data)).await;
        assert_eq!(count(store(&node)).await, expected);
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn only_node_refuses_to_start_without_its_database_once_the_log_is_trimmed() {
    let place = TestDir::new();
    let node = open(config_in(&place.data())).await;
    fill_until_trimmed(&node).await;
    node.close().await.unwrap();
    fs::remove_file(database_file(&place.data())).unwrap();
    let message = try_open(config_in(&place.data())).await.unwrap_err().to_string();
    assert!(message.contains("has lost commits") && message.contains("backup"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_database_is_replaced_by_a_snapshot_even_if_the_first_install_fails() {
    for (size, driver) in [(3, "raft"), (4, "quorum")] {
        let (cluster, failing) = (Cluster::new(size, driver), Failing::default());
        let mut nodes = open_all(&cluster).await;
        let (last, mut config) = (nodes.pop().unwrap(), config_of(&cluster, size as u64));
        let expected = fill_until_trimmed(&last).await;
        last.close().await.unwrap();
        fs::remove_file(database_file(&config.node.data_dir)).unwrap();

        failing.set("install");
        config.node.open_within = Duration::ZERO;
        let last = Node::open_with(config.clone(), machine(&failing)).await.unwrap();
        let fault = fault_of(&last).await;
        assert!(fault.contains("`install` returned: the disk is on fire"), "{driver}: {fault}");
        last.close().await.unwrap_err();

        let last = open(config).await;
        assert_eq!(store(&last).propose(append()).await.unwrap(), expected + 1, "{driver}");
        assert_eq!(count(store(&last).consistency(Consistency::Local)).await as u64, expected + 1);
        nodes.push(last);
        close_all(nodes).await;
    }
}

#[tokio::test]
async fn quorum_refuses_a_database_whose_snapshots_cannot_be_compared() {
    let machine = Machine::new(|path| Ok(Store::<false>(Redb::open(path)?, Failing::default())));
    let cluster = Cluster::new(4, "quorum");
    let message = Node::open_with(config_of(&cluster, 1), machine).await.unwrap_err().to_string();
    assert!(message.contains("HAS_CANONICAL_SNAPSHOTS"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_exports_again_if_a_checkpoint_overtakes_it() {
    let place = TestDir::new();
    let node = open(config_in(&place.data())).await;
    store(&node).propose(append()).await.unwrap();
    let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    let mut backup = node.backend().admin().backup(request, PATIENCE);
    // The backup requests its export, and is not polled again once that is stored.
    let is_exported = || {
        node.status().groups[0].checkpoint > 0
            || backup.as_mut().poll(&mut task::Context::from_waker(Waker::noop())).is_ready()
    };
    until("the export is stored", PATIENCE, is_exported, |it| *it).await;
    for _ in 0..3 {
        store(&node).propose(append()).await.unwrap();
        node.backend().admin().checkpoint(PATIENCE).await.unwrap();
    }
    drop(backup.await.unwrap());
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_of_a_running_node_restores_the_database() {
    let place = TestDir::new();
    let repository = Repository::open(&place.path("store").display().to_string()).unwrap();
    let (mut backup, mut restore) = (BackupOptions::default(), RestoreOptions::default());
    backup.within = PATIENCE;
    restore.machine = Some(Arc::new(|_| Box::new(machine(&Failing::default()))));
    let node = open(config_in(&place.data())).await;
    for round in ["first", "second"] {
        fill_until_trimmed(&node).await;
        repository.backup(node.replicator().as_ref(), &backup).await.unwrap();
        let config = config_in(&place.path(round));
        repository.restore(&config, &restore).await.unwrap();
        let restored = open(config).await;
        let content = async |node| store(node).query(RedbQuery::default()).await.unwrap();
        assert!(content(&restored).await == content(&node).await, "{round}");
        restored.close().await.unwrap();
    }
    node.close().await.unwrap();
}

#[tokio::test]
async fn flipped_bit_in_a_record_stops_the_start() {
    let (place, failing) = (TestDir::new(), Failing::default());
    let node = open(config_in(&place.data())).await;
    store(&node).propose(append()).await.unwrap();
    node.close().await.unwrap();
    for key in ["c", "h", "s"] {
        if key == "s" {
            // The database installs a snapshot, and applies nothing after it.
            recover(&place.data());
            fs::remove_file(database_file(&place.data())).unwrap();
            open(config_in(&place.data())).await.close().await.unwrap();
        }
        failing.set(key);
        let refused =
            Node::open_with(config_in(&place.data()), machine(&failing)).await.unwrap_err();
        assert!(refused.to_string().contains("checksum"), "{key}: {refused}");
    }
    assert_eq!(count(store(&open(config_in(&place.data())).await)).await, 1);
}

#[tokio::test]
async fn wrapper_of_a_database_is_refused_if_it_has_state() {
    use quorate::plugin::DatabaseHooks;
    use quorate::{Batch, CheckpointPairs, CheckpointReader, Outcomes, RestoreError, StateMachine};

    #[derive(Debug)]
    struct Wrapper(Machine<Store>, Option<Pair>);

    impl StateMachine for Wrapper {
        fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
            self.0.apply(batch, outcomes);
        }

        fn begin_checkpoint(&mut self) -> CheckpointPairs {
            Box::new(self.1.clone().into_iter())
        }

        fn restore(
            &mut self,
            reader: &mut dyn CheckpointReader,
        ) -> std::result::Result<(), RestoreError> {
            self.0.restore(reader)
        }

        fn own_disk(&mut self) -> Option<DatabaseHooks<'_>> {
            self.0.own_disk()
        }
    }

    let open =
        |state| Node::open_with(Config::in_memory(), Wrapper(machine(&Failing::default()), state));
    let refused = open(Some(Pair::put("count", "0"))).await.unwrap_err();
    assert!(refused.to_string().contains("state of its own"), "{refused}");
    open(None).await.unwrap().close().await.unwrap();
}
