//! A recovery keeps what is intact in a damaged log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate::access::{Pattern, Right};
use quorate::builtin::{SwitchOptions, SwitchReport, drivers};
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Config, GroupId, Node, NodeError, ShardKey};

const LONG: Duration = Duration::from_secs(60);

/// Each value is put under its own name, in this order. `|` stands for a checkpoint.
const WRITES: [&str; 6] = ["value-0", "|", "value-1", "value-2", "value-3", "value-4"];

fn shard() -> ShardKey {
    ShardKey::new("acme", "jobs").unwrap()
}

fn config(directory: &Path, driver: &str, groups: u32) -> Config {
    let mut config = Config::in_dir(directory.join("n1"));
    config.driver.kind = driver.into();
    (config.shard.groups, config.log.segment_bytes, config.log.spares) = (groups, 8 << 20, 1);
    // No closing checkpoint may cover the last writes.
    config.checkpoint.interval = Duration::from_secs(3600);
    config
}

/// Returns the configuration of a stopped node that has made the `writes`.
async fn written(directory: &Path, driver: &str, writes: &[&str]) -> Config {
    let config = config(directory, driver, 1);
    let node = Node::open(config.clone()).await.unwrap();
    for write in writes {
        let (bytes, options) = (write.as_bytes(), PutOptions::default().within(LONG));
        match *write {
            "|" => node.checkpoint(LONG).await.unwrap(),
            _ => drop(node.kv().put(&shard(), bytes, bytes, options).await.unwrap()),
        }
    }
    node.close().await.unwrap();
    config
}

/// Flips a bit in the first block of the log that has `value`.
fn damage(config: &Config, value: &str) {
    let path = config.node.data_dir.join("log/segment-0000000001");
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.windows(value.len()).position(|it| it == value.as_bytes());
    bytes[at.expect("the log has the value")] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn recover(config: &Config) -> Result<SwitchReport, NodeError> {
    let mut options = SwitchOptions::default();
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    drivers().switch(config, "local", &options, None)
}

/// Returns the numbers of the values that the recovered node has.
async fn kept(mut config: Config) -> Vec<usize> {
    config.driver.kind = "local".into();
    let (node, mut kept) = (Node::open(config).await.unwrap(), Vec::new());
    for number in 0..5 {
        let (key, options) = (format!("value-{number}"), ReadOptions::default().within(LONG));
        let got = node.kv().get(&shard(), key.as_bytes(), options).await.unwrap();
        kept.extend(got.entry.map(|_| number));
    }
    node.close().await.unwrap();
    kept
}

#[tokio::test]
async fn recovery_keeps_the_log_up_to_the_first_damage_that_no_checkpoint_covers() {
    let cases: [(&[&str], &[usize]); 4] = [
        (&["value-0"], &[0, 1, 2, 3, 4]),
        (&["value-1"], &[0]),
        (&["value-3"], &[0, 1, 2]),
        (&["value-0", "value-3"], &[0, 1, 2]),
    ];
    for driver in ["local", "raft", "quorum"] {
        for (damaged, expected) in cases {
            let directory = tempfile::tempdir().unwrap();
            let config = written(directory.path(), driver, &WRITES).await;
            damaged.iter().for_each(|value| damage(&config, value));
            let report = recover(&config).unwrap();
            let missing = &report.groups[0].missing;
            assert!(missing.as_ref().unwrap().contains("is corrupt at byte"), "{missing:?}");
            assert_eq!(kept(config).await, expected, "{driver}, {damaged:?}");
        }
    }
}

#[tokio::test]
async fn recovery_without_a_checkpoint_keeps_the_start_of_the_log() {
    for driver in ["local", "raft", "quorum"] {
        let directory = tempfile::tempdir().unwrap();
        let config = written(directory.path(), driver, &WRITES[2..]).await;
        damage(&config, "value-3");
        recover(&config).unwrap();
        assert_eq!(kept(config).await, [1, 2], "{driver}");
    }
}

#[tokio::test]
async fn recovery_without_a_log_continues_from_the_checkpoint() {
    for (writes, expected) in [(&WRITES[..], Some(vec![0])), (&WRITES[2..], None)] {
        let directory = tempfile::tempdir().unwrap();
        let config = written(directory.path(), "raft", writes).await;
        fs::remove_dir_all(config.node.data_dir.join("log")).unwrap();
        match (recover(&config), expected) {
            (Ok(_), Some(expected)) => assert_eq!(kept(config).await, expected),
            (Err(error), None) => assert!(error.to_string().contains("no checkpoint"), "{error}"),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn recovery_with_an_outdated_manifest_removes_no_data() {
    let directory = tempfile::tempdir().unwrap();
    let config = written(directory.path(), "local", &WRITES).await;
    let path = config.node.data_dir.join("MANIFEST");
    let outdated = fs::read(&path).unwrap();
    recover(&config).unwrap();
    let current = fs::read(&path).unwrap();
    fs::write(&path, outdated).unwrap();
    assert!(recover(&config).unwrap_err().to_string().contains("but no log"));
    fs::write(&path, current).unwrap();
    assert_eq!(kept(config).await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn copy_of_a_recovery_knows_that_its_log_is_short() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = written(directory.path(), "local", &WRITES[..1]).await;
    let segment = config.node.data_dir.join("log/segment-0000000001");
    let earlier = fs::read(&segment).unwrap();
    written(directory.path(), "local", &WRITES[2..]).await;
    fs::write(segment, earlier).unwrap();
    config.node.data_dir = recover(&config).unwrap().backup;
    let refused = Node::open(config).await.unwrap_err();
    assert!(refused.to_string().contains("the log ends with block"), "{refused}");
}

/// Opens a node with two groups, and puts a key into a namespace of each.
async fn with_two_groups(config: &Config) -> (Node, [ShardKey; 2]) {
    let node = Node::open(config.clone()).await.unwrap();
    let homes = [0, 1].map(|group| {
        let mut names = (0..).map(|it| ShardKey::new("acme", &format!("t{it}")).unwrap());
        names.find(|name| GroupId::of(name, 2) == GroupId::new(group)).unwrap()
    });
    for home in &homes {
        node.kv().put(home, b"key", b"", PutOptions::default().within(LONG)).await.unwrap();
    }
    (node, homes)
}

#[tokio::test]
async fn recovery_ends_all_groups_at_the_damage_and_so_keeps_a_moved_namespace() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), "local", 2);
    let (node, [moved, other]) = with_two_groups(&config).await;
    node.checkpoint(LONG).await.unwrap();
    node.kv().put(&other, b"key", b"damaged", PutOptions::default().within(LONG)).await.unwrap();
    node.moves().move_to(&moved, GroupId::new(1), LONG).await.unwrap();
    node.close().await.unwrap();
    damage(&config, "damaged");
    recover(&config).unwrap();
    let node = Node::open(config).await.unwrap();
    let got = node.kv().get(&moved, b"key", ReadOptions::default().within(LONG)).await.unwrap();
    assert!(got.entry.is_some());
    node.close().await.unwrap();
}

#[tokio::test]
async fn sync_gives_the_first_group_the_rules_that_its_recovery_has_lost() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path(), "local", 2);
    let (node, _) = with_two_groups(&config).await;
    node.checkpoint(LONG).await.unwrap();
    node.close().await.unwrap();
    let first = config.node.data_dir.join("checkpoint/g0.redb");
    let earlier = fs::read(&first).unwrap();
    let node = Node::open(config.clone()).await.unwrap();
    let policy = node.access().grant("ann", Pattern::all(), &[Right::Read], LONG).await.unwrap();
    node.checkpoint(LONG).await.unwrap();
    node.close().await.unwrap();
    fs::remove_dir_all(config.node.data_dir.join("log")).unwrap();
    fs::remove_file(&first).unwrap();
    assert!(recover(&config).unwrap_err().to_string().contains("g0.redb"));

    fs::write(first, earlier).unwrap();
    recover(&config).unwrap();
    let node = Node::open(config).await.unwrap();
    assert_eq!(node.access().policies(LONG).await.unwrap()[0].version(), 0);
    node.access().sync(LONG).await.unwrap();
    assert_eq!(node.access().policies(LONG).await.unwrap(), [policy.clone(), policy]);
    node.close().await.unwrap();
}
