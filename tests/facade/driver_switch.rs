//! An application keeps its code and data across a driver switch.

use quorate::builtin::{SwitchOptions, drivers};
use quorate::{Config, Node, NodeError};

fn config(directory: &std::path::Path) -> Config {
    let mut config = Config::default();
    config.node.data_dir = directory.join("n1");
    config
}

#[tokio::test]
async fn switch_rejects_unknown_omitted_and_current_drivers() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path());
    Node::open(config.clone()).await.unwrap().close().await.unwrap();
    let error = drivers().switch(&config, "paxos", &SwitchOptions::default(), None).unwrap_err();
    assert!(error.to_string().contains("unknown driver \"paxos\"; available drivers"), "{error}");
    if !cfg!(feature = "raft") {
        let error = drivers().switch(&config, "raft", &SwitchOptions::default(), None).unwrap_err();
        assert!(error.to_string().contains("rebuild with `--features raft`"), "{error}");
    }
    let error = drivers().switch(&config, "local", &SwitchOptions::default(), None).unwrap_err();
    assert!(matches!(error, NodeError::Switch(_)), "{error}");
    assert!(!directory.path().join("n1.before-switch-1").exists());
}

#[cfg(feature = "raft")]
#[tokio::test]
async fn switch_preserves_sessions_and_revisions() {
    use quorate::kv::{Op, PutOptions, ReadOptions};
    use quorate::{Decision, ShardKey};

    const LONG: std::time::Duration = std::time::Duration::from_secs(60);

    // The report resolves symbolic links, and the temporary directory of macOS is behind one.
    let directory = tempfile::tempdir_in(std::env::temp_dir().canonicalize().unwrap()).unwrap();
    let mut config = config(directory.path());
    let settings = ShardKey::new("acme", "settings").unwrap();
    let node = Node::open(config.clone()).await.unwrap();
    let kv = node.kv();
    for at in 1..=20_u64 {
        let (key, value) = ((at % 5).to_string(), at.to_string());
        let put = kv.put(&settings, key.as_bytes(), value.as_bytes(), PutOptions::default());
        assert_eq!(put.await.unwrap().revision, at);
    }
    // Leave a frame unsettled, as if the application had missed the reply.
    let session = node.session().unwrap();
    let attempt = session.begin(&settings, Op::put(b"once", b"1").encode(), None);
    let frame = attempt.frame().clone();
    let first = session.resume(attempt, LONG).await.unwrap();
    node.close().await.unwrap();

    let report = drivers().switch(&config, "raft", &SwitchOptions::default(), None).unwrap();
    assert_eq!(report.namespaces.len(), 1);
    let namespace = &report.namespaces[0];
    assert_eq!((namespace.revision, namespace.keys), (21, Some(6)));
    assert_eq!(report.groups[0].sessions, 2);
    assert_eq!(report.backup, directory.path().join("n1.before-switch-1"));

    config.driver.kind = "raft".into();
    let node = Node::open(config.clone()).await.unwrap();
    let got = node.kv().get(&settings, b"0", ReadOptions::default()).await.unwrap();
    assert_eq!(got.entry.unwrap().value, "20");
    assert_eq!(got.revision, 21);
    // A retry gets the original decision and is not applied again.
    let again = node.backend().propose(frame, LONG).await.unwrap();
    assert_eq!(again, Decision::Accept(first.clone()));
    assert!(first.position < report.groups[0].position);
    let put = node.kv().put(&settings, b"more", b"1", PutOptions::default()).await.unwrap();
    assert_eq!(put.revision, 22);
    assert!(put.position > report.groups[0].position);
    node.close().await.unwrap();
}

#[cfg(feature = "watch")]
#[tokio::test]
async fn recovery_of_an_old_copy_continues_above_the_lost_writes() {
    use quorate::ShardKey;
    use quorate::kv::PutOptions;
    use quorate::watch::{WatchCursor, WatchError, WatchOptions};

    const LONG: std::time::Duration = std::time::Duration::from_secs(60);

    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    config.shard.groups = 2;
    let names = ["kept", "lost"].map(|name| ShardKey::new("acme", name).unwrap());
    let put = async |node: &Node, name| {
        node.kv().put(name, b"k", b"", PutOptions::default().within(LONG)).await.unwrap().revision
    };
    let node = Node::open(config.clone()).await.unwrap();
    put(&node, &names[0]).await;
    node.close().await.unwrap();

    let mut options = SwitchOptions::default();
    options.allow_same_driver = true;
    let copy = drivers().switch(&config, "local", &options, None).unwrap().backup;
    let node = Node::open(config.clone()).await.unwrap();
    let lost = [put(&node, &names[0]).await, put(&node, &names[1]).await];
    assert_eq!(lost, [2, 1], "a lossless switch does not jump");
    node.close().await.unwrap();

    (config.node.data_dir, options.from_this_replica) = (copy, true);
    drivers().switch(&config, "local", &options, None).unwrap();
    let node = Node::open(config).await.unwrap();
    for (name, cursor) in names.iter().zip(lost) {
        let options = WatchOptions::default().after(WatchCursor::after(cursor)).within(LONG);
        let resumed = node.watch(name, options).await;
        assert!(matches!(resumed, Err(WatchError::Compacted { .. })), "{resumed:?}");
        assert!((1 << 38..1 << 53).contains(&put(&node, name).await));
    }
    node.close().await.unwrap();
}
