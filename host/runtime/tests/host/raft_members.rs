//! Nodes join, are replaced and leave, while the others decide.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_conformance::until;
use quorate_replicator::{
    AdminError, Backend, Consistency, Decision, Durability, Event, Frame, GroupId, Health,
    MemberChange, MemberRole, NodeId, SessionId,
};

use crate::counter::{Counter, frame, shard};
use crate::raft_cluster::RaftCluster;

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(120);

const SESSION: SessionId = SessionId::new([1; 16]);

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

async fn cluster() -> RaftCluster {
    let mut cluster =
        RaftCluster::steady(3, Durability::Disk, Box::new(|| Box::<Counter>::default()));
    // Keep the log short, so that a joining node needs a snapshot.
    cluster.config.checkpoint.log_bytes = 64 << 10;
    cluster.config.retain.bytes = 0;
    cluster.driver_config.catch_up_bytes = 64 << 10;
    cluster.driver_config.snapshot_catch_up_bytes = 1 << 20;
    let cluster = cluster.open().await;
    let opened = cluster.node(node(1)).propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    cluster
}

fn add(number: u64) -> MemberChange {
    MemberChange::Add { node: node(number), address: String::new(), role: MemberRole::Voter }
}

async fn count(node: &Arc<dyn Backend>, serial: u64) -> u64 {
    match node.propose(frame(SESSION, serial, serial, vec![1]), LONG).await {
        Ok(Decision::Accept(commit)) => {
            u64::from_le_bytes(commit.reply.bytes().unwrap().as_ref().try_into().unwrap())
        }
        other => panic!("frame {serial}: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_while_others_decide() {
    let cluster = Arc::new(cluster().await);
    let stop = Arc::new(AtomicBool::new(false));
    // A single writer checks the count in each reply, which reveals lost or duplicated frames.
    let writer = {
        let (cluster, stop) = (Arc::clone(&cluster), Arc::clone(&stop));
        tokio::spawn(async move {
            let mut serial = 0;
            while !stop.load(Ordering::Relaxed) {
                serial += 1;
                // Rotate through the current members; a removed node no longer serves.
                let nodes = cluster.nodes();
                let through = nodes.iter().filter(|node| {
                    let status = node.status();
                    status.groups[0].members.contains(&status.node)
                });
                let through: Vec<_> = through.cloned().collect();
                let through = &through[serial as usize % through.len()];
                let payload = vec![7; 1000];
                let proposed = frame(SESSION, serial, serial, payload);
                let mut decided = through.propose(proposed.clone(), Duration::from_secs(5)).await;
                while !matches!(decided, Ok(Decision::Accept(_))) {
                    // The node may have been removed. The retry has the same id, so it counts once.
                    let other = cluster.nodes();
                    let other = &other[fastrand::usize(..other.len())];
                    decided = other.propose(proposed.clone(), Duration::from_millis(500)).await;
                }
                let Ok(Decision::Accept(commit)) = decided else { unreachable!() };
                let reply = commit.reply.bytes().unwrap().as_ref().try_into().unwrap();
                assert_eq!(u64::from_le_bytes(reply), serial, "nothing lost, nothing twice");
            }
            serial
        })
    };
    let leader = cluster.leader().await;
    // Wait until every possible leader has trimmed the start of its log.
    for founder in cluster.nodes() {
        until("checkpoints", LONG, || founder.status(), |node| node.groups[0].log_first > 50).await;
    }

    // A node that has not been added waits and reports why.
    let four = cluster.start(node(4)).await.unwrap();
    until("a reason", LONG, || four.status(), |four| four.groups[0].reason.is_some()).await;
    assert!(matches!(four.status().health, Health::Waiting { .. }), "{:?}", four.status());
    // Send the request to a follower.
    let follower = cluster.nodes().into_iter().find(|it| it.status().node != leader).unwrap();
    follower.admin().change_members(add(4), LONG).await.unwrap();
    until("four voters", LONG, || four.status(), |four| four.groups[0].members.len() == 4).await;
    until("it serves", LONG, || four.status(), |four| four.health == Health::Ready).await;
    let began = four.status().groups.remove(0);
    assert!(began.log_first > 1, "it began with a snapshot: {began:#?}");
    // The request is idempotent.
    follower.admin().change_members(add(4), LONG).await.unwrap();

    let to =
        cluster.nodes().iter().map(|node| node.status().node).find(|id| *id != leader).unwrap();
    follower.admin().transfer(GroupId::new(0), to, LONG).await.unwrap();
    until("the new leader", LONG, || follower.status(), |it| it.groups[0].leader == Some(to)).await;

    // The leader removes itself.
    let removed = cluster.node(to);
    removed.admin().change_members(MemberChange::Remove { node: to }, LONG).await.unwrap();
    let rest: Vec<_> =
        cluster.nodes().into_iter().filter(|node| node.status().node != to).collect();
    for left in &rest {
        until("three voters", LONG, || left.status(), |it| it.groups[0].members.len() == 3).await;
    }
    cluster.stop(to).await;

    let old = rest[0].status().node;
    let five = cluster.start(node(5)).await.unwrap();
    let change = MemberChange::Replace { old, new: node(5), address: String::new() };
    rest[1].admin().change_members(change, LONG).await.unwrap();
    until(
        "replaced",
        LONG,
        || five.status(),
        |five| {
            let members = &five.groups[0].members;
            members.len() == 3 && members.contains(&node(5)) && !members.contains(&old)
        },
    )
    .await;
    until(
        "the removal notice",
        LONG,
        || rest[0].status(),
        |it| it.groups[0].reason.as_ref().is_some_and(|reason| reason.contains("removed")),
    )
    .await;
    cluster.stop(old).await;

    stop.store(true, Ordering::Relaxed);
    let written = writer.await.unwrap();
    assert_eq!(count(&five, written + 1).await, written + 1);
    // The remaining nodes have the same history.
    let mut histories = Vec::new();
    for left in cluster.nodes() {
        left.read_barrier(&shard(), Consistency::Linearizable, LONG).await.unwrap();
        let group = left.status().groups.remove(0);
        histories.push((group.applied, group.history));
    }
    assert!(histories.windows(2).all(|two| two[0] == two[1]), "{histories:?}");
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_that_would_lose_the_quorum_is_refused() {
    let cluster = cluster().await;
    let leader = cluster.leader().await;
    let asked = cluster.node(leader);
    // No node with this id is running.
    let error = asked.admin().change_members(add(4), LONG).await.unwrap_err();
    let AdminError::Refused { reason } = &error else { panic!("{error:?}") };
    assert!(reason.contains("n4"), "{reason}");
    let change = MemberChange::Promote { node: node(9) };
    let error = asked.admin().change_members(change, LONG).await.unwrap_err();
    assert!(matches!(error, AdminError::Refused { .. }), "{error:?}");
    let error = asked.admin().transfer(GroupId::new(0), node(9), LONG).await.unwrap_err();
    assert!(matches!(error, AdminError::Refused { .. }), "{error:?}");
    // With one of three nodes down, removing a running one would lose the quorum.
    let others: Vec<_> = (1..=3).map(node).filter(|it| *it != leader).collect();
    cluster.stop(others[0]).await;
    let silence = cluster.driver_config.election_timeout;
    let asked = cluster.node(leader);
    until(
        "a silent peer",
        LONG,
        || asked.status(),
        |asked| {
            asked.groups[0].peers.iter().any(|peer| {
                peer.node == others[0] && peer.last_contact.is_none_or(|ago| ago > silence)
            })
        },
    )
    .await;
    let remove = MemberChange::Remove { node: others[1] };
    let error = asked.admin().change_members(remove, LONG).await.unwrap_err();
    let AdminError::Refused { reason } = &error else { panic!("{error:?}") };
    assert!(reason.contains("only 1 of the required 2 reachable"), "{reason}");
    // The stopped node can be removed.
    asked.admin().change_members(MemberChange::Remove { node: others[0] }, LONG).await.unwrap();
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_lost_its_disk_is_refused_until_added_again() {
    let cluster = cluster().await;
    let leader = cluster.leader().await;
    let lost = (1..=3).map(node).find(|it| *it != leader).unwrap();
    count(&cluster.node(leader), 1).await;
    cluster.stop(lost).await;
    std::fs::remove_dir_all(cluster.path(lost)).unwrap();
    let wiped = cluster.start(lost).await.unwrap();
    until(
        "it says what to do",
        LONG,
        || wiped.status(),
        |it| match &it.health {
            Health::Waiting { reason } => {
                reason.contains("remove n") && reason.contains("add it again")
            }
            _ => false,
        },
    )
    .await;
    assert!(wiped.status().groups[0].leader.is_none(), "it takes no part");
    cluster.stop(lost).await;
    // Follow the advice in the status.
    let asked = cluster.node(leader);
    asked.admin().change_members(MemberChange::Remove { node: lost }, LONG).await.unwrap();
    std::fs::remove_dir_all(cluster.path(lost)).unwrap();
    let anew = cluster.start(lost).await.unwrap();
    let change = add(lost.number());
    asked.admin().change_members(change, LONG).await.unwrap();
    assert_eq!(count(&anew, 2).await, 2);
    cluster.close().await;
}

/// Repeats a request that fails while the leader changes or the protocol version is not agreed.
async fn retry(request: impl AsyncFn() -> Result<(), AdminError>) {
    let deadline = Instant::now() + LONG;
    while let Err(error) = request().await {
        assert!(Instant::now() < deadline, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_data_reaches_a_node_that_joins_by_snapshot() {
    let cluster = cluster().await;
    let one = cluster.node(node(1));
    let set = async |number, data: Vec<u8>| {
        let change = MemberChange::SetData { node: node(number), data: data.into() };
        one.admin().change_members(change, LONG).await
    };
    retry(async || set(2, b"zone b".to_vec()).await).await;
    for (number, bytes, problem) in [(9, 1, "not a member"), (2, 513, "the limit is 512")] {
        let error = set(number, vec![0; bytes]).await.unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
    let set_at = one.status().groups[0].committed;
    let is_trimmed = |node: &Arc<dyn Backend>| node.status().groups[0].log_first > set_at + 2;
    for serial in (1..=1000).take_while(|_| !cluster.nodes().iter().all(is_trimmed)) {
        let _ = one.propose(frame(SESSION, serial, serial, vec![0; 20_000]), LONG).await.unwrap();
    }
    assert!(cluster.nodes().iter().all(is_trimmed), "{:?}", one.status());

    let four = cluster.start(node(4)).await.unwrap();
    retry(async || one.admin().change_members(add(4), LONG).await).await;
    let data = || four.status().groups.remove(0).member_data;
    until("the data", LONG, data, |data| *data == [(node(2), "zone b".into())].into()).await;
    retry(async || set(2, Vec::new()).await).await;
    until("no data", LONG, data, |data| data.is_empty()).await;
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_campaigns_becomes_the_leader() {
    let cluster = cluster().await;
    let leader = cluster.leader().await;
    let follower = cluster.nodes().into_iter().find(|it| it.status().node != leader).unwrap();
    let mut events = follower.admin().events();
    // A follower whose log lags loses the election.
    retry(async || follower.admin().campaign(GroupId::new(0), LONG).await).await;
    let elected = Some(follower.status().node);
    while !matches!(
        poll_fn(|context| events.as_mut().poll_next(context)).await.unwrap(),
        Event::Leader { leader, .. } if leader == elected
    ) {}
    let error = follower.admin().campaign(GroupId::new(1), LONG).await.unwrap_err();
    assert!(error.to_string().contains("there is no g1"), "{error}");
    cluster.close().await;
}
