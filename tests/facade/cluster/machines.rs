//! `testing::Cluster` with the other kinds of state.

use quorate::database::Machine;
use quorate::testing::Cluster;
use quorate::{Bytes, Cursor, ErrorKind, NodeId, Scope, Stateless};
use quorate_conformance::database::{Redb, RedbCommand, RedbQuery};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::{MINUTE, runs, shard};

#[tokio::test(start_paused = true)]
async fn frames_of_a_stateless_cluster_survive_a_crash_of_its_leader() {
    for (driver, size, seed) in runs() {
        let builder = Cluster::builder(driver, size).seed(seed);
        let mut cluster = builder.start_with(|_| Stateless).await.unwrap();
        let leader = cluster.leader().await.unwrap();
        cluster
            .node(leader)
            .propose_all([(shard(), "any bytes")], MINUTE, |_, _| {})
            .await
            .unwrap();
        cluster.restart(leader).await.unwrap();
        for node in cluster.nodes() {
            let (sender, mut payloads) = unbounded_channel();
            let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |frames, _| {
                frames.iter().for_each(|it| sender.send(it.frame.payload.clone()).unwrap());
                Ok(())
            });
            let _subscription = subscribed.await.unwrap();
            assert_eq!(timeout(MINUTE, payloads.recv()).await.unwrap().unwrap(), "any bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn database_has_every_command_after_a_crash_of_each_node() {
    for (driver, size, seed) in runs() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_owned();
        let machine = move |id: NodeId| {
            let own = root.join(id.to_string());
            std::fs::create_dir_all(&own).unwrap();
            Machine::new(move |_: &std::path::Path| Redb::open(&own))
        };
        let builder = Cluster::builder(driver, size).seed(seed);
        let mut cluster = builder.start_with(machine).await.unwrap();
        let (key, mark) = (Bytes::from("key"), Bytes::from("x"));
        for id in cluster.ids() {
            let database = cluster.node(id).database::<Redb>(&shard()).within(MINUTE);
            database.propose(RedbCommand::Append(key.clone(), mark.clone())).await.unwrap();
            drop(database);
            cluster.restart(id).await.unwrap();
        }
        for node in cluster.nodes() {
            let database = node.database::<Redb>(&shard()).within(MINUTE);
            let pairs = database.query(RedbQuery(key.clone())).await.unwrap();
            assert_eq!(pairs, [(key.clone(), mark.repeat(size as usize).into())]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shards_beside_a_machine_are_refused() {
    let builder = Cluster::builder("raft", 3).shards(|_, shards| shards);
    assert_eq!(builder.start_with(|_| Stateless).await.unwrap_err().kind(), ErrorKind::Invalid);
}
