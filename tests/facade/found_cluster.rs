//! `found_cluster` creates a working cluster once, and never replaces a file.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::kv::{Op, ReadOptions, Scan};
use quorate::{Client, ErrorKind, Node, ShardKey, found_cluster};

const ANY_PORT: &str = "127.0.0.1:0";
const MINUTE: Duration = Duration::from_secs(60);

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let of_entry = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    };
    fs::read_dir(directory).unwrap().flat_map(|it| of_entry(it.unwrap().path())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn client_writes_to_each_driver_and_the_second_call_finds_the_data() {
    let tasks = ShardKey::new("acme", "tasks").unwrap();
    for (driver, size) in [("local", 1), ("raft", 3), ("quorum", 1), ("quorum", 4)] {
        let directory = tempfile::tempdir().unwrap();
        for start in 0..2_u8 {
            let mut cluster = found_cluster(&directory, driver, &vec![ANY_PORT; size]).unwrap();
            for config in &mut cluster.nodes {
                (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
            }
            let nodes = try_join_all(cluster.nodes.into_iter().map(Node::open)).await.unwrap();
            nodes.iter().try_for_each(Node::serve_clients).unwrap();
            let client = Client::connect(cluster.client).await.unwrap();
            let session = client.session().unwrap();
            let puts = (0..100).map(|key| (tasks.clone(), Op::put(&[start, key], b"").encode()));
            session.propose_all(puts, MINUTE, |_, _| {}).await.unwrap();
            let read = ReadOptions::default().within(MINUTE);
            let listed = client.kv().scan(&tasks, &Scan::all(), read).await.unwrap();
            assert_eq!(listed.entries.len(), 100 + 100 * usize::from(start), "{driver}");
            client.close().await;
            try_join_all(nodes.iter().map(Node::close)).await.unwrap();
        }
    }
}

#[test]
fn concurrent_calls_agree_on_one_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let found = || found_cluster(parent.path().join("a/b"), "quorum", &[ANY_PORT; 4]).unwrap();
    let clusters = std::thread::scope(|scope| {
        [(); 4].map(|()| scope.spawn(found)).map(|thread| thread.join().unwrap())
    });
    for cluster in &clusters {
        assert_eq!(cluster.client, clusters[0].client);
        assert_eq!(Vec::from_iter(cluster.nodes.iter().map(|it| it.node.id)), [1, 2, 3, 4]);
    }
    let keys = files(parent.path()).into_keys().filter(|it| it.extension() == Some("key".as_ref()));
    let modes = keys.map(|key| key.metadata().unwrap().permissions().mode() & 0o777);
    assert_eq!(Vec::from_iter(modes), [0o600; 1 + 4 * 2 + 1]);
}

#[test]
fn other_arguments_and_other_files_are_refused_and_change_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let [a, b, c] = ["a.example:7410", "b.example:7410", "c.example:7410"];
    found_cluster(&directory, "raft", &[a, b]).unwrap();
    let before = files(directory.path());
    for (driver, addresses) in [
        ("quorum", &[a, b][..]),
        ("raft", &[a]),
        ("raft", &[a, b, c]),
        ("raft", &[b, a]),
        ("raft", &[a, "b.example:7411"]),
        ("raft", &[a, ANY_PORT]),
    ] {
        let error = found_cluster(&directory, driver, addresses).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
        assert!(error.to_string().contains(&format!("raft, founded at {:?}", [a, b])), "{error}");
    }
    let error = found_cluster(directory.path().join("n1"), "raft", &[a, b]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    assert_eq!(files(directory.path()), before);
    found_cluster(&directory, "raft", &[a, b]).unwrap();
}

#[test]
fn mistake_leaves_the_directory_free_for_the_corrected_call() {
    let directory = tempfile::tempdir().unwrap();
    for (driver, addresses, advice) in [
        ("ratf", &[ANY_PORT][..], "available drivers"),
        ("raft\"\n", &[ANY_PORT], "available drivers"),
        ("local", &[ANY_PORT; 2], "use driver raft"),
        ("raft", &[], "at least one"),
        ("raft", &["127.0.0.1"], "write HOST:PORT"),
        ("raft", &["a\"b:0"], "write HOST:PORT"),
        ("raft", &["127.0.0.1:7410"; 2], "its own host or port"),
    ] {
        let error = found_cluster(&directory, driver, addresses).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
    found_cluster(&directory, "raft", &[ANY_PORT]).unwrap();
}

/// Rebuilds what a kill leaves, after each number of entries that were written or moved.
#[test]
fn call_after_a_kill_founds_a_whole_cluster() {
    let found = |directory: &Path| found_cluster(directory, "quorum", &[ANY_PORT; 4]).unwrap();
    let entries = |directory: &Path| Vec::from_iter(fs::read_dir(directory).unwrap().flatten());
    for (draft, is_complete) in [(".draft", false), (".complete-draft", true)] {
        for done in 0.. {
            let directory = tempfile::tempdir().unwrap();
            found(directory.path());
            let (before, all) = (files(directory.path()), entries(directory.path()));
            let draft = directory.path().join(draft);
            fs::create_dir(&draft).unwrap();
            for (number, entry) in all.iter().enumerate() {
                if (number < done) != is_complete {
                    fs::rename(entry.path(), draft.join(entry.file_name())).unwrap();
                } else if !is_complete {
                    let path = entry.path();
                    fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
                }
            }
            found(directory.path());
            let after = files(directory.path());
            assert!(after.keys().eq(before.keys()) && !draft.exists(), "{draft:?}, {done}");
            assert_eq!(after == before, is_complete, "{draft:?}, {done}");
            if done == all.len() {
                break;
            }
        }
    }
}
