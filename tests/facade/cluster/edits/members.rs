//! Edits in a cluster, and on a node that becomes one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use quorate::state::Replicated;
use quorate::testing::{Cluster, ClusterBuilder, LinkFaults};
use quorate::{Consistency, NodeId};
use tokio::time::{sleep, timeout};

use super::single::NoMail;
use super::{Both, Edited, Mail, One, Renamed, Users, add_users, addresses, shard};
use crate::cluster::{MINUTE, add, start};

const FIRST: NodeId = NodeId::new(1);

/// Returns a cluster with three users, whose nodes run `New` from their next start on.
async fn before_edit<New: Replicated>(driver: &str, size: u64) -> Cluster {
    before_edit_of::<New>(Cluster::builder(driver, size)).await
}

async fn before_edit_of<New: Replicated>(builder: ClusterBuilder) -> Cluster {
    let is_edited = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_edited);
    let cluster = start(builder.shards(move |_, shards| match flag.load(Relaxed) {
        true => shards.register::<New>(),
        false => shards.register::<Users>(),
    }))
    .await;
    add_users(cluster.node(FIRST), 3).await;
    is_edited.store(true, Relaxed);
    cluster
}

async fn restart(cluster: &mut Cluster, id: NodeId) {
    cluster.restart(id).await.unwrap();
    cluster.node(id).ready(MINUTE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn idle_node_survives_a_crash_and_an_edit_and_then_grows() {
    for driver in ["raft", "quorum"] {
        let mut cluster = before_edit::<Edited<1>>(driver, 1).await;
        sleep(Duration::from_secs(1)).await;
        restart(&mut cluster, FIRST).await;
        for _ in 0..2 {
            let new = cluster.join().await.unwrap();
            if driver == "raft" {
                add(cluster.node(FIRST), cluster.node(new)).await;
            }
            // A future validator follows the chain before it is added.
            sleep(MINUTE).await;
            let [first, new] = [FIRST, new].map(|it| cluster.shared_node(it).status());
            assert_eq!(first.groups[0].history, new.groups[0].history, "{first:?}\n{new:?}");
        }
        assert_eq!(addresses::<1>(cluster.node(FIRST)).await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_gets_the_results_that_a_single_node_has_taken() {
    for driver in ["raft", "quorum"] {
        // The crash is a power cut, which only the results of the first command survive.
        let mut cluster = before_edit::<Users<NoMail>>(driver, 1).await;
        restart(&mut cluster, FIRST).await;
        let new = cluster.join().await.unwrap();
        if driver == "raft" {
            add(cluster.node(FIRST), cluster.node(new)).await;
        }
        sleep(MINUTE).await;
        for id in [FIRST, new] {
            let users =
                cluster.node(id).state::<Users<NoMail>>(&shard()).consistency(Consistency::Local);
            let first = users.read(|it| it.all.get(&0).map(|user| user.mail.is_some())).await;
            assert_eq!(first.unwrap(), Some(true), "{driver}, {id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn member_must_keep_a_command() {
    let mut cluster = before_edit::<Users<Mail, One, 2>>("raft", 3).await;
    sleep(MINUTE).await;
    let refusal = cluster.restart(FIRST).await.unwrap_err().to_string();
    assert!(refusal.contains("`Unused`") && refusal.contains("keep it"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn member_drops_a_field_of_its_checkpoint_or_of_a_snapshot_only_if_it_is_declared() {
    let mut cluster = before_edit::<Users<Renamed, Both, 2>>("raft", 3).await;
    sleep(MINUTE).await;
    let refusal = cluster.restart(FIRST).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"&[(2, "all.*.mail")]"#) && refusal.contains("rename"), "{refusal}");

    let mut cluster = before_edit::<Users<Renamed, Both, 3>>("raft", 3).await;
    sleep(MINUTE).await;
    restart(&mut cluster, FIRST).await;
    let new = cluster.join().await.unwrap();
    add(cluster.node(FIRST), cluster.node(new)).await;
    assert_eq!(addresses::<0>(cluster.node(NodeId::new(2))).await, 3);
}

/// Closes a member while its peers need five seconds to answer, and starts it without a field.
#[tokio::test(start_paused = true)]
async fn member_of_a_slow_cluster_closes_with_the_checkpoint_that_shows_a_dropped_field() {
    for (driver, size) in [("raft", 3), ("quorum", 4)] {
        for id in (1..=size).map(NodeId::new) {
            let mut cluster = before_edit::<Users<Renamed>>(driver, size).await;
            let delay = Duration::from_millis(2500);
            cluster.hub().set_faults(&LinkFaults::none().delay(delay..=delay)).unwrap();
            cluster.node(id).close().await.unwrap();
            let refusal = cluster.restart(id).await.expect_err(&format!("{driver}, {id}"));
            assert!(refusal.to_string().contains("mail`"), "{driver}, {id}: {refusal}");
        }
    }
}

/// Only the closing member has the added group, which therefore has no quorum yet.
#[tokio::test(start_paused = true)]
async fn member_waits_for_the_checkpoints_of_the_groups_that_it_serves() {
    let adds = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&adds);
    let builder = Cluster::builder("raft", 3).configure(move |config| {
        (config.shard.groups, config.shard.added_groups) = (2, flag.load(Relaxed).into());
    });
    let mut cluster = before_edit_of::<Users>(builder).await;
    adds.store(true, Relaxed);
    restart(&mut cluster, FIRST).await;
    let node = cluster.node(FIRST);
    add_users(node, 3).await;
    let applied = Vec::from_iter(node.status().home_groups().iter().map(|it| it.applied));
    let delay = Duration::from_millis(2500);
    cluster.hub().set_faults(&LinkFaults::none().delay(delay..=delay)).unwrap();
    timeout(MINUTE / 2, node.close()).await.unwrap().unwrap();
    for (group, applied) in node.status().groups.iter().zip(applied) {
        assert!(group.checkpoint >= applied, "{group:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_without_a_quorum_does_not_wait_for_its_checkpoint() {
    // The validators that remain are a majority, but no quorum.
    for (driver, size, crashed) in [("raft", 3, 2), ("quorum", 7, 3)] {
        let mut cluster = before_edit::<Users>(driver, size).await;
        for id in (2..2 + crashed).map(NodeId::new) {
            cluster.crash(id).await;
        }
        let closed = timeout(Duration::from_secs(5), cluster.node(FIRST).close()).await;
        closed.expect(driver).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn returning_member_gets_the_log_of_several_terms_from_a_restarted_leader() {
    let mut cluster = before_edit::<Users>("raft", 3).await;
    cluster.crash(FIRST).await;
    for id in [2, 3, 2, 3].map(NodeId::new) {
        add_users(cluster.node(id), 3).await;
        sleep(MINUTE).await;
        restart(&mut cluster, id).await;
    }
    restart(&mut cluster, FIRST).await;
    let node = cluster.node(FIRST);
    assert_eq!((addresses::<0>(node).await, node.metrics().snapshots_installed), (15, 0));
}
