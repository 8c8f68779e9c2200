//! A refused switch reports the reason and a remedy, and changes nothing.

use std::path::Path;
use std::sync::Arc;

use quorate_host::{SwitchError, SwitchOptions};
use quorate_replicator::{Durability, MemberChange, NodeId, OpenError};
use quorate_shard::Shards;
use quorate_storage::{Keep, SimDisk};

use super::fixture::{Home, Kind, LONG, Model, backup_in, node};
use super::subscribers::compacted;
use crate::raft_cluster::RaftCluster;

/// A stopped local node with something in it.
async fn stopped(path: &Path) -> (Home, Model) {
    let home = Home::new(path);
    let mut model = Model::new(100);
    let (local, _) = home.open(Kind::Local).await.unwrap();
    model.open_session(&local).await;
    model.put(&local, 30).await;
    local.close().await.unwrap();
    (home, model)
}

fn refused(home: &Home, to: Kind, options: &SwitchOptions) -> (SwitchError, String) {
    let error = home.switch(to, options).unwrap_err();
    let message = error.to_string();
    (error, message)
}

/// Lists the entries of a directory and of its parent.
fn names(path: &Path) -> Vec<String> {
    let names = |path: &Path| {
        let names = std::fs::read_dir(path).unwrap();
        names.map(|name| name.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    let mut names = [names(path), names(path.parent().unwrap())].concat();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_locked_or_empty_directory_or_the_wrong_driver() {
    let directory = tempfile::tempdir().unwrap();
    let (home, model) = stopped(&directory.path().join("n1")).await;
    let (local, shards) = home.open(Kind::Local).await.unwrap();
    let (_, message) = refused(&home, Kind::Raft, &SwitchOptions::default());
    assert!(message.contains("is in use: stop the node"), "{message}");
    model.check(&local, &shards).await;
    local.close().await.unwrap();
    let before = names(&home.path);

    let options = SwitchOptions::default();
    let same = home.switch_from(Kind::Local, Kind::Local, &options).unwrap_err();
    assert!(matches!(same, SwitchError::Same { .. }), "{same}");
    let other = home.switch_from(Kind::Raft, Kind::Local, &options).unwrap_err().to_string();
    assert!(other.contains("written by driver `local`"), "{other}");
    let path = home.path.display();
    assert!(
        other.contains(&format!("`quorate driver switch --to raft --data-dir {path}`")),
        "{other}"
    );
    let empty = Home::new(directory.path().join("n2"));
    let (_, message) = refused(&empty, Kind::Raft, &options);
    assert!(message.contains("not set up"), "{message}");
    let mut memory = Home::new(directory.path().join("n1"));
    memory.durability = Durability::Memory;
    let (error, _) = refused(&memory, Kind::Raft, &options);
    assert!(matches!(error, SwitchError::InMemory), "{error}");
    assert_eq!(names(&home.path), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_an_unusable_backup_path() {
    let directory = tempfile::tempdir().unwrap();
    let (home, _) = stopped(&directory.path().join("n1")).await;
    let taken = directory.path().join("taken");
    std::fs::create_dir(&taken).unwrap();
    std::fs::write(taken.join("mine"), "x").unwrap();
    let before = names(&home.path);
    for (path, wanted) in [
        (taken.clone(), "is not empty; name one that is new or empty"),
        (taken.join("mine"), "name another with `--backup`"),
        (taken.join("mine").join("below"), "name another with `--backup`"),
    ] {
        let (error, message) = refused(&home, Kind::Raft, &backup_in(&path));
        assert!(matches!(error, SwitchError::Backup { .. }), "{error:?}");
        assert!(message.contains(wanted) && message.contains(path.to_str().unwrap()), "{message}");
    }
    assert_eq!(names(&home.path), before);
    assert_eq!(std::fs::read(taken.join("mine")).unwrap(), b"x");
    home.verify(Kind::Local);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_full_or_read_only_disk() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SimDisk::new(1);
    let mut home = Home::new(directory.path().join("n1"));
    home.config.disk = Some(Arc::new(disk.clone()));
    let mut model = Model::new(100);
    let (local, _) = home.open(Kind::Local).await.unwrap();
    model.open_session(&local).await;
    model.put(&local, 30).await;
    local.close().await.unwrap();
    let before = home.verify(Kind::Local);

    disk.set_capacity(Some(disk.used() + (1 << 20)));
    let (error, message) = refused(&home, Kind::Raft, &SwitchOptions::default());
    let SwitchError::Write { data_mib, .. } = error else { panic!("{error:?}") };
    assert!(data_mib >= 64, "a segment of the log at least: {data_mib} MiB");
    assert!(message.contains(&format!("{data_mib} MiB in")), "{message}");
    assert!(message.contains("Nothing was changed"), "{message}");
    assert_eq!(home.verify(Kind::Local), before);
    assert!(!directory.path().join("n1.before-switch-1").exists(), "backup remains");
    // The space that the error asked for is enough.
    disk.set_capacity(Some(disk.used() + (data_mib << 20)));
    let enough = disk.fork(Keep::All);
    home.config.disk = Some(Arc::new(enough));
    home.switch(Kind::Raft, &SwitchOptions::default()).unwrap();

    home.config.disk = Some(Arc::new(disk.clone()));
    disk.set_read_only(true);
    let (_, message) = refused(&home, Kind::Raft, &SwitchOptions::default());
    assert!(message.contains("read-only"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_corrupt_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("n1");
    let (home, _) = stopped(&path).await;
    home.switch(Kind::Raft, &SwitchOptions::default()).unwrap();
    let (raft, _) = home.open(Kind::Raft).await.unwrap();
    raft.close().await.unwrap();
    let before = names(&path);
    let damage = |file: &Path, from: usize| {
        let whole = std::fs::read(file).unwrap();
        let mut damaged = whole.clone();
        for byte in &mut damaged[from..whole.len().min(1 << 20)] {
            *byte ^= 0x55;
        }
        std::fs::write(file, damaged).unwrap();
        whole
    };
    let data = path.join("switched-1");
    // Skip the headers: redb stores its header twice, and a segment's header is one sector.
    let files =
        [(data.join("checkpoint/g0.redb"), 4096), (data.join("log/segment-0000000001"), 512)];
    for (file, from) in files {
        let whole = damage(&file, from);
        let (error, message) = refused(&home, Kind::Local, &SwitchOptions::default());
        assert!(matches!(error, SwitchError::Open(OpenError::Corrupt { .. })), "{message}");
        std::fs::write(&file, whole).unwrap();
    }
    let manifest = path.join("MANIFEST");
    let whole = std::fs::read(&manifest).unwrap();
    std::fs::write(&manifest, &whole[1..]).unwrap();
    let (_, message) = refused(&home, Kind::Local, &SwitchOptions::default());
    assert!(message.contains("MANIFEST is corrupt"), "{message}");
    std::fs::write(&manifest, whole).unwrap();
    assert_eq!(names(&path), before);
    home.switch(Kind::Local, &SwitchOptions::default()).unwrap();
}

pub(crate) fn cluster(count: u64) -> RaftCluster {
    let maker = Box::new(|| Box::new(Shards::builder().build().0) as _);
    RaftCluster::steady(count, Durability::Disk, maker)
}

pub(crate) fn home_of(cluster: &RaftCluster, number: u64) -> Home {
    let mut home = Home::new(cluster.path(node(number)));
    home.config = cluster.config.clone();
    home.node = node(number);
    home
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_voters_needs_from_this_replica() {
    let cluster = cluster(3).open().await;
    let mut model = Model::new(100);
    model.open_session(&cluster.node(node(1))).await;
    model.put(&cluster.node(node(1)), 30).await;
    // n1 misses the following writes.
    cluster.leader().await;
    cluster.stop(node(1)).await;
    let had = model.clone();
    model.put(&cluster.node(node(2)), 20).await;
    cluster.close().await;

    let home = home_of(&cluster, 1);
    let (error, message) = refused(&home, Kind::Local, &SwitchOptions::default());
    assert!(matches!(error, SwitchError::Unsure { .. }), "{message}");
    for part in [
        "n1 is one of 3 voters (n1, n2 and n3)",
        "member remove n2`, `quorate member remove n3`",
        "--from-this-replica",
    ] {
        assert!(message.contains(part), "{message}");
    }
    home.verify(Kind::Raft);

    let mut options = SwitchOptions::default();
    options.from_this_replica = true;
    let report = home.switch(Kind::Local, &options).unwrap();
    let group = &report.groups[0];
    assert!(group.missing.as_ref().unwrap().contains("one of 3 voters"), "{group:?}");
    assert_eq!(group.left_behind, [node(2), node(3)]);
    // Everything that n1 had answered is there.
    let (local, shards) = home.open(Kind::Local).await.unwrap();
    let mut had = had;
    had.repeat(&local).await;
    // Other nodes may have had different frames at the same positions.
    for cursor in [had.cursor(), model.cursor()] {
        assert_eq!(compacted(&local, cursor).await, group.position);
    }
    had.has_forked = true;
    had.put(&local, 10).await;
    had.check(&local, &shards).await;
    local.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_replica_that_was_removed_or_never_added() {
    let cluster = cluster(2).open().await;
    let model = Model::new(100);
    model.open_session(&cluster.node(node(1))).await;
    let asked = cluster.node(node(1));
    asked.admin().change_members(MemberChange::Remove { node: node(2) }, LONG).await.unwrap();
    let stranger = cluster.start(NodeId::new(3)).await.unwrap();
    drop((asked, stranger));
    cluster.close().await;
    // n2 may not have stored its removal.
    for (number, wanted) in [(2, "n2 "), (3, "n3 is not a member of the group")] {
        let home = home_of(&cluster, number);
        let (error, message) = refused(&home, Kind::Local, &SwitchOptions::default());
        assert!(matches!(error, SwitchError::Unsure { .. }), "{message}");
        assert!(message.contains(wanted) && message.contains("--from-this-replica"), "{message}");
    }
    // The remaining member knows that it has everything.
    let report = home_of(&cluster, 1).switch(Kind::Local, &SwitchOptions::default()).unwrap();
    assert_eq!(report.groups[0].missing, None);
}
