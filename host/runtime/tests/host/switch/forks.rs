//! A group that was forked from one replica runs next to the original group.

use quorate_host::SwitchOptions;
use quorate_replicator::{Consistency, GroupId};

use super::fixture::{Kind, LONG, Model, node, shard};
use super::refusals::{cluster, home_of};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fork_and_original_group_ignore_each_other() {
    let cluster = cluster(3).open().await;
    let mut model = Model::new(100);
    let one = cluster.node(node(1));
    model.open_session(&one).await;
    model.put(&one, 30).await;
    drop(one);
    cluster.stop(node(1)).await;
    let home = home_of(&cluster, 1);
    let mut options = SwitchOptions::default();
    options.from_this_replica = true;
    home.switch(Kind::Local, &options).unwrap();
    home.switch(Kind::Raft, &SwitchOptions::default()).unwrap();

    // The fork shares the network with the original nodes, and still has them as peers.
    let mut theirs = model.clone();
    model.has_forked = true;
    let alone = cluster.start(node(1)).await.unwrap();
    for to in [2, 3, 2, 3] {
        model.put(&alone, 20).await;
        theirs.put(&cluster.node(node(2)), 20).await;
        // The candidate requests votes from all voters, including the forked node.
        let moved = cluster.node(node(2)).admin().transfer(GroupId::new(0), node(to), LONG).await;
        assert!(moved.is_ok(), "{moved:?}");
    }
    model.repeat(&alone).await;
    theirs.repeat(&cluster.node(node(3))).await;
    alone.read_barrier(&shard(), Consistency::Linearizable, LONG).await.unwrap();
    let here = alone.status().groups.remove(0);
    assert_eq!((here.members, here.leader), (vec![node(1)], Some(node(1))));
    let there = cluster.node(node(2)).status().groups.remove(0);
    assert_eq!(there.members, [node(1), node(2), node(3)]);
    assert_ne!(there.leader, Some(node(1)));
    cluster.close().await;
}
