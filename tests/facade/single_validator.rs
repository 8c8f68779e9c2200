//! One embedded node with driver `quorum` generates its key and genesis, unless it is given any.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::audit::{self, AuditOptions};
use quorate::builtin::{self, SwitchOptions};
use quorate::config::Durability;
use quorate::kv::PutOptions;
use quorate::{
    Config, GroupId, Health, Node, NodeBuilder, NodeError, NodeId, QuorumConfig, ShardKey,
};
use quorate_transport_memory::MemoryHub;
use tempfile::{TempDir, tempdir};

const LONG: Duration = Duration::from_secs(60);

fn configure(home: &TempDir, more: &str) -> Config {
    let file = home.path().join("node.toml");
    let text = "driver.kind = 'quorum'\nnode.data_dir = 'data'\nnode.open_within = '60s'\n\
                shard.groups = 2\nlog = { segment_bytes = 8388608, spares = 1 }";
    fs::write(&file, format!("{text}\n{more}")).unwrap();
    Config::builder().file(file).unwrap().build().unwrap()
}

/// Opens the node for one write, and returns the revision.
async fn put(config: &Config) -> u64 {
    let node = Node::open(config.clone()).await.unwrap();
    let shard = ShardKey::new("acme", "settings").unwrap();
    let put = node.kv().put(&shard, b"k", b"v", PutOptions::default().within(LONG)).await;
    node.close().await.unwrap();
    put.unwrap().revision
}

async fn assert_refused(config: &Config, expected: &str) {
    let error = Node::open(config.clone()).await.unwrap_err();
    assert!(matches!(error, NodeError::Open(_)) && error.to_string().contains(expected), "{error}");
}

fn with_transport(config: &Config) -> NodeBuilder {
    NodeBuilder::new(config.clone()).transport(MemoryHub::new(1).connect(NodeId::new(1)))
}

/// Returns the only directory with generated files.
fn generated(config: &Config) -> Option<PathBuf> {
    let entries = fs::read_dir(&config.node.data_dir).unwrap().map(Result::unwrap);
    let mut found = entries.filter(|it| it.file_name().to_string_lossy().starts_with("validator-"));
    let first = found.next()?.path();
    assert!(found.next().is_none());
    Some(first)
}

/// Writes the key and the genesis of another cluster into `to`.
async fn give_files(to: &Path) {
    let home = tempdir().unwrap();
    let config = configure(&home, "");
    put(&config).await;
    for name in ["genesis.toml", "validator.key"] {
        fs::copy(generated(&config).unwrap().join(name), to.join(name)).unwrap();
    }
}

#[tokio::test]
async fn generated_key_lasts_as_long_as_the_directory() {
    let home = tempdir().unwrap();
    let mut config = configure(&home, "");
    config.set_driver(&QuorumConfig::default()).unwrap();
    assert_eq!([put(&config).await, put(&config).await], [1, 2]);
    let key = generated(&config).unwrap().join("validator.key");
    assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
    builtin::drivers().verify(&config, None).unwrap();
    let (data, genesis) = (&config.node.data_dir, builtin::genesis(&config).unwrap());
    assert_eq!(genesis.cluster(), builtin::data_dir_info(data).unwrap().unwrap().cluster.bytes());
    let heights = [0, 1].map(|group| {
        let mut options = AuditOptions::default();
        options.group = GroupId::new(group);
        audit::stored(data, &genesis, &options, None).unwrap().height
    });
    assert_ne!(heights, [0, 0]);

    fs::remove_dir_all(data).unwrap();
    assert_eq!(put(&config).await, 1);
    assert_ne!(builtin::genesis(&config).unwrap().validators(), genesis.validators());
}

#[tokio::test]
async fn node_in_memory_writes_no_key() {
    let home = tempdir().unwrap();
    let mut config = configure(&home, "");
    config.node.durability = Durability::Memory;
    assert_eq!([put(&config).await, put(&config).await], [1, 1]);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn node_with_a_custom_machine_generates_its_key() {
    let home = tempdir().unwrap();
    for _ in 0..2 {
        let node = Node::open_with(configure(&home, ""), builtin::shards().build().0).await;
        node.unwrap().close().await.unwrap();
    }
}

#[tokio::test]
async fn lost_key_is_never_replaced() {
    let home = tempdir().unwrap();
    let config = configure(&home, "");
    put(&config).await;
    let directory = generated(&config).unwrap();
    let key = directory.join("validator.key");
    fs::write(&key, "").unwrap();
    assert_refused(&config, "restore a backup").await;
    fs::remove_file(&key).unwrap();
    assert_refused(&config, "restore a backup").await;
    assert!(!key.exists());
    fs::remove_dir_all(directory).unwrap();
    assert_refused(&config, "restore a backup").await;
    assert_eq!(generated(&config), None);
}

#[tokio::test]
async fn interrupted_first_start_can_be_repeated() {
    for is_renamed in [false, true] {
        let home = tempdir().unwrap();
        // This leaves a MANIFEST and an empty log, as a crash before the first vote does.
        assert_refused(&configure(&home, "driver.quorum.key_file = 'x'"), "cannot be read").await;
        let config = configure(&home, "");
        builtin::drivers().verify(&config, None).unwrap_err();
        assert_eq!(generated(&config), None, "verify writes nothing");

        let disk = quorate_storage::RealDisk::new(&config.node.data_dir);
        let store = u128::from_be_bytes(quorate_storage::DataDir::peek_store(&disk).unwrap());
        let suffix = if is_renamed { "" } else { ".tmp" };
        let left = config.node.data_dir.join(format!("validator-{store:032x}{suffix}"));
        fs::create_dir(&left).unwrap();
        give_files(&left).await;
        let key = fs::read(left.join("validator.key")).unwrap();
        assert_eq!([put(&config).await, put(&config).await], [1, 2]);
        let used = fs::read(generated(&config).unwrap().join("validator.key")).unwrap();
        assert_eq!(used == key, is_renamed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_one_of_several_first_starts_succeeds() {
    let home = tempdir().unwrap();
    let config = configure(&home, "");
    let starts = [(); 4].map(|()| tokio::spawn(Node::open(config.clone())));
    let results = futures_util::future::join_all(starts).await;
    let nodes: Vec<_> = results.into_iter().flat_map(Result::unwrap).collect();
    assert_eq!(nodes.len(), 1);
    nodes[0].close().await.unwrap();
    assert_eq!(put(&config).await, 1);
    assert!(generated(&config).is_some());
}

#[tokio::test]
async fn setting_file_or_transport_prevents_a_generated_key() {
    let home = tempdir().unwrap();
    for setting in ["genesis_file = 'genesis.toml'", "key_file = 'typo'", "next_key_file = 'n'"] {
        let config = configure(&home, &format!("driver.quorum.{setting}"));
        assert_refused(&config, "cannot be read").await;
    }
    let (mut config, mut typed) = (configure(&home, ""), QuorumConfig::default());
    typed.key_file = "typo".into();
    config.set_driver(&typed).unwrap();
    assert_refused(&config, "cannot be read").await;

    let config = configure(&home, "");
    for name in
        ["genesis.toml", "validator.key", "next.key", "validator.founding", "validator.founded"]
    {
        symlink("unmounted", home.path().join(name)).unwrap();
        assert_refused(&config, "cannot be read").await;
        fs::remove_file(home.path().join(name)).unwrap();
    }
    let builder = with_transport(&config).registry(builtin::drivers().registry(&config));
    let error = builder.open().await.unwrap_err();
    assert!(error.to_string().contains("cannot be read"), "{error}");
    assert_eq!(generated(&config), None);
}

#[tokio::test]
async fn later_transport_or_files_do_not_change_the_cluster() {
    let home = tempdir().unwrap();
    let config = configure(&home, "");
    put(&config).await;
    with_transport(&config).open().await.unwrap().close().await.unwrap();
    give_files(home.path()).await;
    let named = configure(&home, "driver.quorum.key_file = 'validator.key'");
    assert_refused(&named, "remove the file settings").await;
    assert_eq!(put(&config).await, 2);
}

#[tokio::test]
async fn each_switch_to_quorum_generates_a_key_and_the_copy_keeps_the_old_one() {
    let home = tempdir().unwrap();
    let config = configure(&home, "");
    put(&config).await;
    let (mut copy, mut options) = (config.clone(), SwitchOptions::default());
    copy.node.data_dir =
        builtin::drivers().switch(&config, "local", &options, None).unwrap().backup;
    assert_eq!(generated(&config), None);
    assert_eq!(put(&copy).await, 2);

    options.allow_same_driver = true;
    let mut before = builtin::genesis(&copy).unwrap();
    for revision in [2, 3] {
        builtin::drivers().switch(&config, "quorum", &options, None).unwrap();
        assert_eq!(put(&config).await, revision);
        assert!(generated(&config).is_some());
        let genesis = builtin::genesis(&config).unwrap();
        assert_ne!(genesis, before);
        before = genesis;
    }
}

#[tokio::test]
async fn given_key_reports_a_missing_permission_at_once() {
    let home = tempdir().unwrap();
    give_files(home.path()).await;
    let config = configure(&home, "");
    assert_refused(&config, "permit_founding").await;

    // With a transport, peers may still bring the history.
    let mut waiting = config.clone();
    waiting.node.open_within = Duration::ZERO;
    let node = with_transport(&waiting).open().await.unwrap();
    let health = node.status().health;
    let is_named = matches!(&health, Health::Waiting { reason } if reason.contains(".founding"));
    assert!(is_named, "{health:?}");
    node.close().await.unwrap();

    let permission = home.path().join("validator.founding");
    fs::write(&permission, "until = 1").unwrap();
    assert_refused(&config, "has expired").await;
    fs::remove_file(permission).unwrap();
    builtin::permit_founding(&home.path().join("validator.key")).unwrap();
    assert_eq!(put(&config).await, 1);
    fs::remove_dir_all(&config.node.data_dir).unwrap();
    assert_refused(&config, "began this cluster alone").await;
}
