//! An election among the applications on the nodes of a cluster.

use std::time::Duration;

use quorate::kv::ReadOptions;
use quorate::lock::LockOptions;

use super::{MINUTE, id, nodes, raft, shard};

#[tokio::test(start_paused = true)]
async fn candidate_takes_over_from_a_leader_whose_node_is_cut_off() {
    let cluster = raft("").await;
    let [first, second, third] = nodes(&cluster);
    let lease = first.locks().grant_lease(&shard(), Duration::from_secs(5), "").await.unwrap();
    let deposed = lease.election("a").campaign("first", LockOptions::default()).await.unwrap();
    let _other = lease.acquire("b", LockOptions::default()).await.unwrap();
    let locks = third.locks().clone().within(MINUTE);
    let mut observer = locks.election(&shard(), "a").observe();
    assert_eq!(observer.next().await.unwrap().unwrap().value, "first");

    // This node also leads the group, so the observer and the candidate see an outage.
    cluster.hub().cut(id(first), id(second));
    cluster.hub().cut(id(first), id(third));
    let election = second.locks().election(&shard(), "a");
    let (guard, leader) =
        tokio::join!(election.campaign("second", LockOptions::default()), observer.next());
    let (guard, leader) = (guard.unwrap(), leader.unwrap().unwrap());
    assert!(deposed.is_lost() && guard.token() > deposed.token());
    assert_eq!((leader.value.as_str(), leader.token), ("second", guard.token()));
    let all = locks.statistics(&shard(), ReadOptions::default()).await.unwrap();
    assert_eq!((all.held, all.expired, all.leases_expired), (1, 2, 1));
}
