//! Nodes with a custom state machine, as the stock command, clients and backups see them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate::config::BackupConfig;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{
    Accepted, Batch, Bytes, CheckpointPairs, CheckpointReader, Client, ClientConfig, Config,
    Cursor, ErrorKind, Handler, HandlerError, Node, Outcomes, Pair, RestoreError, Scope, Session,
    ShardKey, StateMachine, builtin, kv,
};
use quorate_backup::{BackupOptions, Repository, RestoreOptions, Schedule};
use quorate_conformance::until_async;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::common::process::{Cluster, free_addresses};
use crate::common::wait::PATIENCE;
use crate::common::{Ended, TestDir};

/// The payloads that the machines of one test have seen.
type Seen = Arc<Mutex<Vec<Bytes>>>;

/// Adds `step` to its count for any payload, and replies with the count.
#[derive(Debug)]
struct Counter {
    count: u8,
    step: u8,
    seen: Seen,
}

fn counter(step: u8) -> Counter {
    Counter { count: 0, step, seen: Seen::default() }
}

impl StateMachine for Counter {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for applied in batch.frames {
            self.seen.lock().unwrap().push(applied.frame.payload.clone());
            self.count += self.step;
            outcomes.answer(vec![self.count]);
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new([Pair::put("count", vec![self.count])].into_iter())
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        while let Some((_, value)) = reader.next()? {
            self.count = value[0];
        }
        Ok(())
    }
}

fn shard() -> ShardKey {
    ShardKey::new("a", "b").unwrap()
}

async fn count(session: &Session, payload: impl Into<Bytes>) -> u8 {
    session.propose(&shard(), payload.into(), PATIENCE).await.unwrap().reply.bytes().unwrap()[0]
}

fn small(mut config: Config) -> Config {
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    config.checkpoint.interval = Duration::from_secs(1 << 20);
    config.node.open_within = PATIENCE;
    config
}

fn config_of(cluster: &Cluster, node: u64) -> Config {
    small(Config::builder().file(cluster.node_toml(node)).unwrap().build().unwrap())
}

async fn serve(config: Config, seen: Seen) -> Node<()> {
    let node = Node::open_with(config, Counter { seen, ..counter(1) }).await.unwrap();
    node.serve_clients().unwrap();
    node
}

async fn serve_all(cluster: &Cluster, seen: &Seen) -> Vec<Node<()>> {
    let ids = 1..=cluster.addresses.len() as u64;
    let opening = ids.map(|id| serve(config_of(cluster, id), Arc::clone(seen)));
    opening.collect::<JoinSet<_>>().join_all().await
}

async fn connect(cluster: &Cluster) -> Client {
    Client::connect(ClientConfig::from_file(cluster.client_toml()).unwrap()).await.unwrap()
}

#[derive(Debug)]
struct Forward(mpsc::UnboundedSender<Bytes>);

#[async_trait]
impl Handler for Forward {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        let mut payloads = batch.iter().map(|accepted| accepted.frame.payload.clone());
        payloads.try_for_each(|payload| self.0.send(payload)).map_err(HandlerError::new)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_proposes_any_payload_under_every_driver() {
    // These look like a put, a frame with a principal, and a change of the access rules.
    let payloads = [
        kv::Op::put(b"key", b"value").encode(),
        Bytes::from_static(b"\x01\x6e\x00\x04root"),
        Bytes::from_static(b"\x01\x6f\x00"),
    ];
    for (nodes, driver, more) in
        [(1, "local", &[][..]), (3, "raft", &[]), (4, "quorum", &["--signed-frames"])]
    {
        let cluster = Cluster::with(nodes, driver, more).with_patient_client();
        let nodes = serve_all(&cluster, &Seen::default()).await;
        let client = connect(&cluster).await;
        let (sender, mut received) = mpsc::unbounded_channel();
        let (replicator, handler) = (client.backend(), Arc::new(Forward(sender)));
        let _subscription = replicator.subscribe(Scope::All, Cursor::now(), handler).await.unwrap();

        let options = PutOptions::default().within(PATIENCE);
        let put = client.kv().put(&shard(), b"key", b"value", options).await.unwrap_err();
        let got = client.kv().get(&shard(), b"key", ReadOptions::default().within(PATIENCE)).await;
        for error in [quorate::Error::from(put), got.unwrap_err().into()] {
            assert_eq!(error.kind(), ErrorKind::Invalid, "{driver}: {error}");
            assert!(error.to_string().contains("custom state machine"), "{driver}: {error}");
        }

        let session = client.session().unwrap();
        for (expected, payload) in (1..).zip(&payloads) {
            assert_eq!(count(&session, payload.clone()).await, expected, "{driver}");
            assert_eq!(received.recv().await.as_ref(), Some(payload), "{driver}");
            // The others go on, although this node has checkpoints at indexes of its own.
            nodes[0].checkpoint(PATIENCE).await.unwrap();
        }
        assert!(replicator.admin().checkpoint(PATIENCE).await.is_err());
        client.close().await;
        for node in nodes {
            node.close().await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stock_command_shows_changes_and_backs_up_the_cluster() {
    let (cluster, seen) = (Cluster::new(3, "raft").with_patient_client(), Seen::default());
    let mut nodes = serve_all(&cluster, &seen).await;
    assert_eq!(count(&nodes[0].session().unwrap(), "own").await, 1);
    nodes[0].report_problem(quorate::status::ProblemKind::BackupFailing, Some("no tape".into()));
    cluster.run_until(&["status"], |status| status.out.contains("no tape"));
    nodes[0].report_problem(quorate::status::ProblemKind::BackupFailing, None);

    let named = format!("n4={}", free_addresses(1)[0]);
    assert_eq!(cluster.place.run_bare(&["init-node", &named, "--authority", "cluster"]).code, 0);
    let mut joining = config_of(&cluster, 4);
    joining.node.open_within = Duration::ZERO;
    nodes.push(serve(joining, Arc::clone(&seen)).await);
    cluster.ok(&["member", "add", &named]);
    assert_eq!(cluster.ok(&["member", "list", "-o", "json"]).json()[3]["role"], "voter");
    cluster.ok(&["backup", "store"]);
    assert_eq!(cluster.place.run_bare(&["backup", "verify", "store"]).code, 0);
    for node in nodes {
        node.close().await.unwrap();
    }
    assert!(seen.lock().unwrap().iter().all(|payload| payload == "own"), "{seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_keys_locks_and_events_are_refused_before_the_log() {
    let (cluster, seen) = (Cluster::new(1, "local").with_patient_client(), Seen::default());
    let node = serve(config_of(&cluster, 1), Arc::clone(&seen)).await;
    cluster.place.write("in.ndjson", r#"{"org":"a","ns":"b","op":"put","key":"k","text":"v"}"#);
    let released =
        ["kv put a/b k v", "kv get a/b k", "kv list a/b", "kv limit", "import in.ndjson"];
    let others = [
        "export",
        "txn a/b put k v",
        "watch a/b",
        "bench --time 1s",
        "namespace list",
        "namespace remove a/b",
        "lock acquire a/b l",
        "lock run a/b l -- true",
        "lock show a/b",
        "lease grant a/b",
        "elect a/b l -- true",
        "elect a/b l --observe",
        "events append a/b s e",
        "events read a/b s",
        "events follow a/b",
        "access list",
        "access grant client * admin",
    ];
    let mut commands = Vec::new();
    for line in released.iter().chain(&others) {
        commands.push(cluster.command(&line.split(' ').collect::<Vec<_>>()));
    }
    if let Some(binary) = std::env::var_os("QUORATE_TEST_OLD_BINARY") {
        for line in released {
            let mut command = cluster.place.bare_of(&binary);
            command.arg("--connect").arg(cluster.client_toml()).args(line.split(' '));
            commands.push(command);
        }
    }
    for command in commands {
        let (line, ended) = (format!("{command:?}"), Ended::of(command));
        assert!(ended.code != 0 && ended.err.contains("custom state machine"), "{line}: {ended:?}");
    }
    assert_eq!((node.status().groups[0].sessions, seen.lock().unwrap().len()), (0, 0));
    node.close().await.unwrap();
}

#[cfg(feature = "http")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_server_has_only_the_routes_that_show_the_node() {
    use std::io::{Read as _, Write as _};

    let config = Config::in_memory();
    let listener = quorate_http::Listener::bind_for_development(&config, 0).unwrap();
    let node = Arc::new(Node::open_with(config, counter(1)).await.unwrap());
    let server = listener.serve(Arc::clone(&node)).unwrap();
    for (request, status, words) in [
        ("GET /healthz", 200, "alive"),
        ("GET /readyz", 200, "ready"),
        ("GET /metrics", 200, "quorate_log_bytes"),
        ("GET /", 200, "Elections and events"),
        ("GET /v1/status", 200, r#""driver":"local""#),
        ("GET /v1/ns/a/b/kv/k", 404, "custom state machine"),
        ("PUT /v1/ns/a/b/kv/k", 404, "custom state machine"),
        ("POST /v1/frames", 404, "custom state machine"),
    ] {
        let mut socket = std::net::TcpStream::connect(server.address()).unwrap();
        let head = format!("{request} HTTP/1.0\r\nHost: localhost\r\nIdempotency-Key: 1\r\n\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.0 {status}")), "{request}: {answer}");
        assert!(answer.contains(words) && !answer.contains("Largest namespaces"), "{answer}");
    }
    assert_eq!(count(&node.session().unwrap(), "").await, 1);
    server.close().await;
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_program_restores_only_a_backup_from_after_the_checkpoint() {
    let place = TestDir::new();
    let mut backups = BackupConfig::default();
    backups.url = place.path("store").display().to_string();
    (backups.interval, backups.keep) = (Duration::from_millis(200), 1);
    let repository = Repository::open(&backups.url).unwrap();
    let restore = async |name: &str, step| {
        let (config, mut options) =
            (small(Config::in_dir(place.path(name))), RestoreOptions::default());
        options.machine = Some(Arc::new(move |_| Box::new(counter(step))));
        repository.restore(&config, &options).await.map(|_| config)
    };
    let node = Node::open_with(small(Config::in_dir(place.data())), counter(1)).await.unwrap();
    let (node, mut options) = (Arc::new(node), BackupOptions::default());
    options.within = PATIENCE;
    let session = node.session().unwrap();

    // No later batch records the hash of the only frame, unlike that of the first of two.
    for round in ["accepted-1", "accepted-2"] {
        count(&session, "").await;
        repository.backup(node.replicator().as_ref(), &options).await.unwrap();
        let message = restore("changed", 10).await.unwrap_err().to_string();
        assert!(message.contains("changed program version"), "{message}");
        assert!(!message.contains("corrupt"), "{message}");

        let (config, mut consent) =
            (small(Config::in_dir(place.path(round))), RestoreOptions::default());
        consent.machine = Some(Arc::new(|_| Box::new(counter(10))));
        let named = message.split([' ', '`']).find(|it| it.starts_with("g0/")).unwrap();
        for id in ["g0/2/00000000", named] {
            consent.accept_other_outcomes = Some(id.into());
            assert_eq!(repository.restore(&config, &consent).await.is_ok(), id == named);
        }
        builtin::drivers().verify(&config, Some(&|_| Box::new(counter(10)))).unwrap();
    }
    let same = restore("same", 1).await.unwrap();
    builtin::drivers().verify(&same, Some(&|_| Box::new(counter(1)))).unwrap();

    node.checkpoint(PATIENCE).await.unwrap();
    let schedule = Schedule::start(Arc::clone(&node), &backups).unwrap().unwrap();
    let written = || async { node.metrics().backups.unwrap().written_bytes };
    until_async("the schedule makes a backup", PATIENCE, written, |bytes| *bytes > 0).await;
    schedule.stop().await;
    node.close().await.unwrap();

    // A restored directory has no old log, so it also takes the old backup to the new program.
    for config in [restore("changed", 10).await.unwrap(), same] {
        let node = Node::open_with(config, counter(10)).await.unwrap();
        assert_eq!(count(&node.session().unwrap(), "").await, 12);
        node.close().await.unwrap();
    }
}
