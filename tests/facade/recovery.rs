//! A recovery keeps what is intact in a damaged log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate::builtin::{SwitchOptions, SwitchReport, switch};
use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Config, GroupId, Node, NodeError, ShardKey};

const LONG: Duration = Duration::from_secs(60);

/// Each value is put under its own name, in this order. `|` stands for a checkpoint.
const WRITES: [&str; 6] = ["value-0", "|", "value-1", "value-2", "value-3", "value-4"];

fn shard() -> ShardKey {
    ShardKey::new("acme", "jobs").unwrap()
}

/// Returns the configuration of a stopped node that has made the `writes`.
async fn written(directory: &Path, driver: &str, writes: &[&str]) -> Config {
    let mut config = Config::in_dir(directory.join("n1"));
    config.driver.kind = driver.into();
    // A second group stays empty.
    (config.shard.groups, config.log.segment_bytes, config.log.spares) = (2, 8 << 20, 1);
    let node = Node::open(config.clone()).await.unwrap();
    for write in writes {
        let (bytes, options) = (write.as_bytes(), PutOptions::default().within(LONG));
        match *write {
            "|" => drop(node.checkpoint(LONG).await.unwrap()),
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
    switch(config, "local", &options)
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
            let missing = &report.groups[GroupId::of(&shard(), 2).number() as usize].missing;
            assert!(missing.as_ref().unwrap().contains("is damaged at byte"), "{missing:?}");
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
