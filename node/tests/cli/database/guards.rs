//! Rights, keys, versions and the stream of commands of a database.

use std::io::Read;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use quorate::access::{Access, Limit, Pattern, ROOT, Right};
use quorate::database::{Context, Database, Handle, Machine, Pair, Result, Snapshot};
use quorate::{Client, ClientConfig, Config, Cursor, ErrorKind, Node};
use quorate_conformance::database::{Redb, RedbCommand, RedbQuery};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::{
    Store, append, close_all, config_in, config_of, count, fill_until_trimmed, open, open_all,
    shard, store,
};
use crate::common::TestDir;
use crate::common::process::Cluster;
use crate::common::wait::PATIENCE;

/// Replies with its context. A query waits while the test holds the lock.
struct Echo<const V: u32, C>(Redb, Arc<RwLock<()>>, std::marker::PhantomData<C>);

#[derive(Serialize, Deserialize)]
enum Old {
    Ask,
}

#[derive(Serialize, Deserialize)]
enum New {
    Ask,
    Shout,
}

impl<const V: u32, C: Serialize + serde::de::DeserializeOwned + Send + 'static> Database
    for Echo<V, C>
{
    const NAME: &str = "echo";
    const VERSION: u32 = V;
    type Command = C;
    type Reply = (u32, Option<String>);
    /// Whether to wait.
    type Query = bool;
    type Answer = ();
    type Reader = Arc<RwLock<()>>;

    fn apply(&mut self, _: C, context: &Context) -> Result<Self::Reply> {
        Ok((context.version(), context.principal().map(Into::into)))
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        self.0.commit(records)
    }

    fn flush(&mut self) -> Result<()> {
        self.0.flush()
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.0.records()
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        self.0.snapshot()
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        self.0.install(snapshot, records)
    }

    fn reader(&mut self) -> Result<Self::Reader> {
        Ok(Arc::clone(&self.1))
    }

    fn query(lock: &Self::Reader, waits: bool) -> Result<()> {
        drop(waits.then(|| lock.read()));
        Ok(())
    }
}

async fn open_echo<const V: u32, C>(config: Config, lock: Arc<RwLock<()>>) -> Result<Node<()>>
where
    Echo<V, C>: Database,
    C: 'static,
{
    let open =
        move |at: &_| Ok(Echo::<V, C>(Redb::open(at)?, Arc::clone(&lock), Default::default()));
    Ok(Node::open_with(config, Machine::new(open)).await?)
}

async fn connect(cluster: &Cluster) -> Client {
    Client::connect(ClientConfig::from_file(cluster.client_toml()).unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rights_cover_the_whole_database_and_name_the_principal() {
    let cluster = Cluster::with(1, "raft", &["--admin", "*"]).with_patient_client();
    let node = open_echo::<1, Old>(config_of(&cluster, 1), Arc::default()).await.unwrap();
    node.serve_clients().unwrap();
    let (client, root) = (connect(&cluster).await, Access::new(node.guards().unwrap().clone()));
    let echo: Handle<Echo<1, Old>> = client.database(&shard()).within(PATIENCE);
    assert_eq!(echo.propose(Old::Ask).await.unwrap(), (1, None));

    let narrow = root.grant("client", "acme/*".parse().unwrap(), &[Right::Read], PATIENCE).await;
    assert!(narrow.unwrap_err().to_string().contains("whole database"));
    let mut limit = Limit::default();
    limit.stored_bytes = Some(1);
    root.change(|it| it.limit_namespaces(Pattern::all(), Some(limit)), PATIENCE).await.unwrap_err();

    let status: Pattern = "quorate/status".parse().unwrap();
    root.grant("client", status, &[Right::Read], PATIENCE).await.unwrap();
    let through_status =
        client.database::<Echo<1, Old>>(&quorate::ShardKey::new("quorate", "status").unwrap());
    assert_eq!(through_status.query(false).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(echo.propose(Old::Ask).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(echo.commands(Cursor::now()).await.unwrap_err().kind(), ErrorKind::Denied);

    root.grant("client", Pattern::all(), &[Right::Write], PATIENCE).await.unwrap();
    assert_eq!(echo.propose(Old::Ask).await.unwrap(), (1, Some("client".into())));
    assert_eq!(echo.query(false).await.unwrap_err().kind(), ErrorKind::Denied);
    let grant = client.access().grant("client", Pattern::all(), &[Right::Admin], PATIENCE).await;
    assert_eq!(quorate::Error::from(grant.unwrap_err()).kind(), ErrorKind::Denied);

    root.grant("client", Pattern::all(), &[Right::Admin], PATIENCE).await.unwrap();
    echo.query(false).await.unwrap();
    let put = client.kv().put(&shard(), b"key", b"", Default::default()).await.unwrap_err();
    let get = client.kv().get(&shard(), b"key", Default::default()).await.unwrap_err();
    for refusal in [put.to_string(), get.to_string()] {
        assert!(refusal.contains("has no keys"), "{refusal}");
    }
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validator_applies_only_commands_that_a_principal_has_signed() {
    let cluster = Cluster::with(1, "quorum", &["--signed-frames"]).with_patient_client();
    let node = open_all(&cluster).await.remove(0);
    node.serve_clients().unwrap();
    let [own, root] =
        ["own", "root"].map(|name| cluster.place.ok(&format!("access keygen {name}")));
    let signing_with = async |key| {
        let mut config = ClientConfig::from_file(cluster.client_toml()).unwrap();
        config.signing_key_file = Some(cluster.place.path(key));
        Client::connect(config).await.unwrap()
    };
    let client = signing_with("own").await;
    for (name, key) in [(ROOT, root.trim()), ("client", own.trim())] {
        client.access().change(|policy| policy.set_key(name, key), PATIENCE).await.unwrap();
    }
    client.access().grant("client", Pattern::all(), &[Right::Admin], PATIENCE).await.unwrap();

    let of = |client: &Client| client.database::<Store>(&shard()).within(PATIENCE);
    let (keyless, impostor) = (connect(&cluster).await, signing_with("root").await);
    for denied in [of(&keyless), of(&impostor), store(&node)] {
        assert_eq!(denied.propose(append()).await.unwrap_err().kind(), ErrorKind::Denied);
    }
    assert_eq!(of(&client).propose(append()).await.unwrap(), 1);
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_and_policy_survive_a_restart_and_reach_a_node_in_a_snapshot() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = open_all(&cluster).await;
    let access = Access::new(nodes[0].guards().unwrap().clone());
    assert_eq!(store(&nodes[0]).with_key("order-7").propose(append()).await.unwrap(), 1);
    access.grant("ann", Pattern::all(), &[Right::Read], PATIENCE).await.unwrap();
    drop(access);
    nodes.pop().unwrap().close().await.unwrap();
    std::fs::remove_dir_all(config_of(&cluster, 3).node.data_dir.join("database")).unwrap();
    let mut appended = 0;
    for node in &nodes {
        appended = fill_until_trimmed(node).await;
    }
    nodes.push(open(config_of(&cluster, 3)).await);
    for _ in 0..2 {
        let keyed = store(&nodes[2]).with_key("order-7");
        assert_eq!(keyed.propose(append()).await.unwrap(), 1);
        let other = keyed.propose(RedbCommand::Set("key".into(), None)).await.unwrap_err();
        assert_eq!(other.kind(), ErrorKind::Conflict, "{other}");
        assert_eq!(count(store(&nodes[2])).await as u64, appended);
        let policies = Access::new(nodes[2].guards().unwrap().clone()).policies(PATIENCE).await;
        assert!(!policies.unwrap()[0].allows_all("bob", Right::Read));
        drop(keyed);
        close_all(nodes).await;
        nodes = open_all(&cluster).await;
    }
    close_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_continues_a_query_and_lacks_repeats_and_the_frames_of_the_guards() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let node = open_all(&cluster).await.remove(0);
    node.serve_clients().unwrap();
    let client = connect(&cluster).await;
    let remote = client.database::<Store>(&shard()).within(PATIENCE);
    let (_, empty) = remote.query_with_cursor(RedbQuery::default()).await.unwrap();
    for _ in 0..2 {
        remote.with_key("once").propose(append()).await.unwrap();
    }
    client.access().grant("client", Pattern::all(), &[Right::Admin], PATIENCE).await.unwrap();
    let (pairs, after_one) = remote.query_with_cursor(RedbQuery::default()).await.unwrap();
    assert_eq!(pairs[0].1, "x");
    remote.propose(RedbCommand::Set("key".into(), None)).await.unwrap();
    for (from, appends) in [(empty, 1), (after_one, 0)] {
        let mut commands = remote.commands(from).await.unwrap();
        for _ in 0..appends {
            assert!(matches!(commands.next().await.unwrap().command, RedbCommand::Append(..)));
        }
        assert!(matches!(commands.next().await.unwrap().command, RedbCommand::Set(..)));
    }
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_version_and_command_wait_until_all_members_have_them() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let config = |id| config_of(&cluster, id);
    let opening = (1..=3).map(|id| open_echo::<1, Old>(config(id), Arc::default()));
    let mut nodes =
        opening.collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect::<Vec<_>>();
    nodes.sort_by_key(|node| node.status().node);
    let types = quorate::state::Types::new(nodes[0].guards().unwrap().clone()).within(PATIENCE);
    nodes[0].database::<Echo<1, Old>>(&shard()).within(PATIENCE).propose(Old::Ask).await.unwrap();
    while types.list().await.unwrap()[0].active_version.is_none() {
        tokio::task::yield_now().await;
    }
    drop(types);
    for id in 1..=3 {
        nodes.remove(0).close().await.unwrap();
        nodes.push(open_echo::<2, New>(config(id), Arc::default()).await.unwrap());
        let echo = nodes[2].database::<Echo<2, New>>(&shard()).within(PATIENCE);
        if id < 3 {
            assert_eq!(echo.propose(New::Ask).await.unwrap().0, 1);
            let early = echo.within(Duration::from_millis(50)).propose(New::Shout).await;
            assert!(early.is_err(), "{early:?}");
        } else {
            assert_eq!(echo.propose(New::Shout).await.unwrap().0, 2);
        }
    }
    close_all(nodes).await;
    let old = open_echo::<1, Old>(config(3), Arc::default()).await.unwrap_err();
    assert!(old.to_string().contains("version 2"), "{old}");
}

#[tokio::test]
async fn first_command_of_a_new_database_has_its_newest_version() {
    let place = TestDir::new();
    let node = open_echo::<2, New>(config_in(&place.path("data")), Arc::default()).await.unwrap();
    let echo = node.database::<Echo<2, New>>(&shard()).within(PATIENCE);
    assert_eq!(echo.propose(New::Ask).await.unwrap().0, 2);
    node.close().await.unwrap();
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "only the threads of the queries wait for it")]
async fn abandoned_queries_give_up_their_slots() {
    let lock = Arc::<RwLock<()>>::default();
    let node = open_echo::<1, Old>(Config::in_memory(), Arc::clone(&lock)).await.unwrap();
    let (echo, held) = (node.database::<Echo<1, Old>>(&shard()), lock.write().unwrap());
    let abandon = async || {
        let hasty = echo.within(Duration::from_millis(20));
        let error = hasty.query(true).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        error.to_string()
    };
    let mut running = 0;
    while running < 20 {
        running += usize::from(abandon().await.contains("it still runs"));
    }
    echo.within(PATIENCE).query(false).await.unwrap();
    while !abandon().await.contains("their callers have timed out") {}
    drop(held);
    echo.within(PATIENCE).query(true).await.unwrap();
    node.close().await.unwrap();
}

#[tokio::test]
async fn reader_warns_once_of_a_field_that_it_ignores() {
    #[derive(Serialize, Deserialize)]
    struct Without {}
    #[derive(Serialize, Deserialize)]
    struct With {
        fee: u8,
    }
    let place = TestDir::new();
    let node = open_echo::<1, With>(config_in(&place.data()), Arc::default()).await.unwrap();
    let older = node.database::<Echo<1, Without>>(&shard());
    let mut commands = older.commands(Cursor::beginning()).await.unwrap();
    let log =
        tracing_subscriber::fmt().with_writer(std::fs::File::create(place.path("log")).unwrap());
    let _logging = tracing::subscriber::set_default(log.finish());
    for (fee, warnings) in [(0, 0), (1, 1), (2, 1)] {
        node.database::<Echo<1, With>>(&shard())
            .within(PATIENCE)
            .propose(With { fee })
            .await
            .unwrap();
        commands.next().await.unwrap();
        let log = std::fs::read_to_string(place.path("log")).unwrap();
        assert_eq!(log.matches("`fee`").count(), warnings, "{log}");
    }
    node.close().await.unwrap();
}
