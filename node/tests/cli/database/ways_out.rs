//! An operator deals with a database that panics, or that was altered.

use quorate::database::Database as _;
use quorate::{GroupId, Node};
use quorate_conformance::database::Redb;
use quorate_conformance::{until, until_async};
use quorate_host::Notes;

use super::{
    Failing, append, close_all, config_in, config_of, count, fault_of, machine, open, open_all,
    store,
};
use crate::common::TestDir;
use crate::common::process::Cluster;
use crate::common::wait::PATIENCE;

const GROUP: GroupId = GroupId::new(0);

#[tokio::test]
async fn skipped_command_leaves_nothing_in_the_database() {
    let (place, failing) = (TestDir::new(), Failing::default());
    let node = Node::open_with(config_in(&place.data()), machine(&failing)).await.unwrap();
    store(&node).propose(append()).await.unwrap();
    failing.set("panic");
    store(&node).propose(append()).await.unwrap_err();
    failing.set("");
    let notes = Notes::at(&place.data()).unwrap();
    notes.approve(notes.read(GROUP).unwrap().panic.unwrap().skip.position).unwrap();
    until("it is skipped", PATIENCE, || notes.read(GROUP).unwrap().panic, Option::is_none).await;
    node.ready(PATIENCE).await.unwrap();
    assert_eq!(store(&node).propose(append()).await.unwrap(), 2);
    node.close().await.unwrap();
    assert_eq!(count(store(&open(config_in(&place.data())).await)).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_that_were_deleted_offline_are_found_and_repaired() {
    let cluster = Cluster::new(3, "raft");
    let (mut nodes, config) = (open_all(&cluster).await, config_of(&cluster, 3));
    store(&nodes[2]).propose(append()).await.unwrap();
    let compare = || nodes[0].backend().admin().compare_state(GROUP, PATIENCE);
    until_async("all have announced protocol 5", PATIENCE, compare, Result::is_ok).await.unwrap();
    nodes.pop().unwrap().close().await.unwrap();

    let mut no_rows = Vec::new();
    Redb::open(&cluster.place.path("cluster")).unwrap().snapshot().unwrap()(&mut no_rows).unwrap();
    let mut altered = Redb::open(&config.node.data_dir.join("database/g0")).unwrap();
    let records = altered.records().unwrap().into_iter();
    let records: Vec<_> =
        records.map(|(key, value)| quorate::database::Pair::put(key, value)).collect();
    altered.install(&mut &no_rows[..], &records).unwrap();
    drop(altered);

    let odd = open(config.clone()).await;
    let found = nodes[0].backend().admin().compare_state(GROUP, PATIENCE).await.unwrap_err();
    assert!(found.to_string().contains("differs between n1 and n3"), "{found}");
    assert!(fault_of(&odd).await.contains("the database differs from the majority's"));
    odd.close().await.unwrap_err();
    let (groups, aside) = quorate_host::repair(&config.node.data_dir, None).unwrap();
    assert!(groups == [GROUP] && aside.join("g0/data").exists());
    assert_eq!(quorate_host::undo_repair(&config.node.data_dir, None).unwrap(), [GROUP]);
    assert!(config.node.data_dir.join("database/g0/data").exists());
    quorate_host::repair(&config.node.data_dir, None).unwrap();
    nodes.push(open(config).await);
    assert_eq!(count(store(&nodes[2])).await, 1);
    nodes[0].backend().admin().compare_state(GROUP, PATIENCE).await.unwrap();
    close_all(nodes).await;
}
