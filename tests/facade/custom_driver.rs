//! A driver that an application adds is checked, opened, verified and switched like a built-in one.

use std::path::Path;

use quorate::builtin::{self, SwitchOptions, data_dir_info};
use quorate::kv::{PutOptions, ReadOptions};
use quorate::plugin::{Capabilities, Tolerance};
use quorate::{Config, Drivers, GroupId, NodeBuilder, NodeError, OpenError, ShardKey};
use quorate_driver_api::{Engine, EngineDriver, Founding, Inherited, Opening, Output};
use quorate_driver_local::{Local, LocalConfig};

/// The local engine under another name.
#[derive(Clone)]
struct Custom;

impl EngineDriver for Custom {
    const NAME: &'static str = "custom";
    const CAPABILITIES: Capabilities = Local::CAPABILITIES;
    type Config = LocalConfig;

    fn check(&self, config: &LocalConfig) -> Result<(), String> {
        Local.check(config)
    }

    fn open(
        &self,
        config: &LocalConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        Local.open(config, opening, out)
    }

    fn inherit(&self, config: &LocalConfig, inherited: &Inherited) -> Result<Founding, String> {
        Local.inherit(config, inherited)
    }
}

/// A driver with only the required methods.
#[derive(Clone)]
struct Minimal;

impl EngineDriver for Minimal {
    const NAME: &'static str = "minimal";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::SingleNode, &[]);
    type Config = ();

    fn open(&self, (): &(), opening: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        Local.open(&LocalConfig::default(), opening, out)
    }
}

/// Like `Minimal`, but it states that members may lie, and that it offers nothing.
#[derive(Clone)]
struct Wary;

impl EngineDriver for Wary {
    const NAME: &'static str = "wary";
    const CAPABILITIES: Capabilities = Capabilities::new(Tolerance::Lies, &[]);
    type Config = ();

    fn open(&self, (): &(), opening: Opening, out: &mut Output) -> Result<Box<dyn Engine>, String> {
        Minimal.open(&(), opening, out)
    }
}

fn drivers() -> Drivers {
    builtin::drivers().with(Custom).with(Minimal).with(Wary)
}

fn config(directory: &Path, driver: &str) -> Config {
    let mut config = Config::in_dir(directory.join("n1"));
    config.driver.kind = driver.into();
    config.log.segment_bytes = 8 << 20;
    config
}

/// Opens the node, stores `value`, and closes the node. Returns the previous value.
async fn replace(config: &Config, value: &str) -> Option<String> {
    let node = NodeBuilder::new(config.clone()).drivers(drivers()).open().await.unwrap();
    assert_eq!(node.status().driver, config.driver.kind);
    let shard = ShardKey::new("acme", "settings").unwrap();
    let got = node.kv().get(&shard, b"key", ReadOptions::default()).await.unwrap();
    node.kv().put(&shard, b"key", value.as_bytes(), PutOptions::default()).await.unwrap();
    node.close().await.unwrap();
    got.entry.map(|entry| String::from_utf8(entry.value.to_vec()).unwrap())
}

#[tokio::test]
async fn data_survives_a_switch_to_a_custom_driver_and_back() {
    let directory = tempfile::tempdir().unwrap();
    let (local, custom) = (config(directory.path(), "local"), config(directory.path(), "custom"));
    let options = SwitchOptions::default();
    assert_eq!(replace(&local, "first").await, None);

    let report = drivers().switch(&local, "custom", &options, None).unwrap();
    assert_eq!((report.from, report.to, report.namespaces[0].revision), ("local", "custom", 1));
    assert_eq!(replace(&custom, "second").await.as_deref(), Some("first"));
    let verified = drivers().verify(&custom, None).unwrap().remove(0);
    assert!(verified.applied > report.groups[0].position.index, "{verified:?}");

    let error = builtin::drivers().switch(&local, "local", &options, None).unwrap_err();
    assert!(error.to_string().contains("has an unknown driver \"custom\""), "{error}");
    let report = drivers().switch(&custom, "local", &options, None).unwrap();
    assert_eq!((report.from, report.to, report.namespaces[0].revision), ("custom", "local", 2));
    assert_eq!(replace(&local, "third").await.as_deref(), Some("second"));
    builtin::drivers().verify(&local, None).unwrap();
}

#[tokio::test]
async fn corrupt_directory_of_a_custom_driver_is_neither_verified_nor_switched() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), "custom");
    // The second value keeps the first out of the last block, which could pass for a torn write.
    replace(&config, "a value to corrupt").await;
    replace(&config, "a later value").await;
    drivers().verify(&config, None).unwrap();

    assert!(flip_a_bit_of(b"a value to corrupt", &config.node.data_dir) > 0);
    let verified = drivers().verify(&config, None).map(drop);
    let switched = drivers().switch(&config, "local", &SwitchOptions::default(), None).map(drop);
    for result in [verified, switched] {
        assert!(matches!(result, Err(NodeError::Open(OpenError::Corrupt { .. }))), "{result:?}");
    }
    assert_eq!(data_dir_info(&config.node.data_dir).unwrap().unwrap().driver, "custom");
}

/// Corrupts `text` in every file under `path`. Returns the number of files that contained it.
fn flip_a_bit_of(text: &[u8], path: &Path) -> usize {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.map(|entry| flip_a_bit_of(text, &entry.unwrap().path())).sum();
    }
    let mut bytes = std::fs::read(path).unwrap();
    // The records are at the start of a log segment, and the rest is zeros.
    let found = bytes.windows(text.len()).take(1 << 20).position(|window| window == text);
    let Some(offset) = found else { return 0 };
    bytes[offset] ^= 1;
    std::fs::write(path, bytes).unwrap();
    1
}

#[tokio::test]
async fn driver_that_cannot_inherit_leaves_the_directory_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), "local");
    replace(&config, "first").await;
    let error = drivers().switch(&config, "minimal", &SwitchOptions::default(), None).unwrap_err();
    assert!(
        error.to_string().contains("driver minimal does not take over existing data"),
        "{error}"
    );
    assert!(!directory.path().join("n1.before-switch-1").exists());
    assert_eq!(replace(&config, "second").await.as_deref(), Some("first"));
}

#[test]
fn table_of_a_custom_driver_is_checked_with_its_location() {
    let check = |table: &str| {
        let config = Config::from_toml(&format!("[driver.custom]\n{table}")).unwrap();
        drivers().check(&config).map_err(|error| error.to_string())
    };
    assert_eq!(check("batches_in_flight = 4"), Ok(()));
    let unknown = check("batches = 4").unwrap_err();
    assert!(unknown.starts_with("configuration:2:1: unknown field `batches`"), "{unknown}");
    let invalid = check("batches_in_flight = 0").unwrap_err();
    assert!(
        invalid.starts_with("configuration:1:9: ") && invalid.contains("batches_in_flight"),
        "{invalid}"
    );
}

#[test]
#[should_panic(expected = "two drivers are named \"custom\"")]
fn two_drivers_cannot_share_a_name() {
    let _ = drivers().with(Custom);
}

#[tokio::test]
async fn repair_and_switch_change_nothing_where_the_driver_lacks_them() {
    for driver in ["minimal", "wary"] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path(), driver);
        replace(&config, "kept").await;
        let machine = |_| Box::new(builtin::offline_shards(&config).build().0) as _;
        let error = drivers().repair(&config, Some(GroupId::new(0)), &machine).unwrap_err();
        assert!(error.to_string().contains("cannot repair this node"), "{error}");
        let mut options = SwitchOptions::default();
        options.allow_same_driver = true;
        let error = drivers().switch(&config, "wary", &options, None).unwrap_err();
        assert!(matches!(error, NodeError::Open(OpenError::Config { .. })), "{error}");
        assert_eq!(replace(&config, "").await.unwrap(), "kept");
    }
}

#[cfg(feature = "testing")]
#[tokio::test(start_paused = true)]
async fn guards_against_lies_follow_the_statement_of_the_driver() {
    use quorate::access::Right;
    use quorate::moves::{MoveError, Moves};

    let (shard, within) = (ShardKey::new("acme", "a").unwrap(), std::time::Duration::from_secs(60));
    for (driver, may_lie) in [("minimal", false), ("wary", true)] {
        let (sender, wrapped) = std::sync::mpsc::channel();
        let cluster = quorate::testing::Cluster::builder(driver, 1).drivers(drivers()).transport(
            move |memory| {
                sender.send(memory.local_id()).unwrap();
                memory
            },
        );
        let cluster = cluster.start().await.unwrap();
        let node = cluster.node(wrapped.try_recv().unwrap());
        let moved = Moves::new(node.kv().clone()).move_to(&shard, GroupId::new(0), within).await;
        assert_eq!(matches!(moved, Err(MoveError::Untrusted)), may_lie, "{moved:?}");
        // Where members may lie, a node's own program is not trusted as the administrator.
        let granted =
            node.access().grant("ann", "*".parse().unwrap(), &[Right::Admin], within).await;
        assert_eq!(granted.is_err(), may_lie, "{granted:?}");
    }
}
