//! Gateways on the nodes of a Raft cluster.

use std::path::Path;
use std::time::Duration;

use quorate::config::Durability;
use quorate::testing::MemoryHub;
use quorate::{NodeBuilder, NodeId};
use quorate_conformance::until_async;
use quorate_etcd_gateway::messages::*;
use tonic::Code;

use crate::harness::*;

async fn member(hub: &MemoryHub, id: u64, disk: Option<&Path>) -> (Served, Client) {
    let mut config = open_config();
    if let Some(dir) = disk {
        (config.node.durability, config.node.data_dir) =
            (Durability::Disk, dir.join(id.to_string()));
        config.log.segment_bytes = 8 << 20;
    }
    (config.node.id, config.node.founders) = (id, vec![1, 2, 3]);
    config.driver.kind = "raft".into();
    config.node.open_within = Duration::ZERO;
    config.etcd.client_urls = vec!["n3=https://three:2379".into()];
    let builder = NodeBuilder::new(config.clone()).transport(hub.connect(NodeId::new(id)));
    Served::of(builder.open().await.unwrap(), &config).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_cut_off_ends_the_streams_that_require_a_leader() {
    let hub = MemoryHub::new(1);
    let ((_one, cut_off), (_two, second), (_three, third)) =
        tokio::join!(member(&hub, 1, None), member(&hub, 2, None), member(&hub, 3, None));
    // An election may let a call time out.
    until_async("a put", PATIENCE, || async { second.put("a", "1").await.is_ok() }, |it| *it).await;
    let read = || async { cut_off.range(all()).await.map(|it| it.header.unwrap().revision).ok() };
    let revision = until_async("a read", PATIENCE, read, Option::is_some).await.unwrap();
    let hash = async |client: &Client| {
        client.call::<HashResponse>("Maintenance/HashKV", HashRequest { revision }).await.ok()
    };
    let expected = hash(&cut_off).await.unwrap().hash;
    until_async(
        "the hash",
        PATIENCE,
        || hash(&third),
        |it| it.as_ref().is_some_and(|it| it.hash == expected),
    )
    .await;

    let strict = cut_off.with("hasleader", "true");
    let (mut ending, mut staying) =
        (strict.watch(watch_all(0)).await, cut_off.watch(watch_all(0)).await);
    hub.disconnect(NodeId::new(1));
    assert_fails(next(&mut ending.responses).await, Code::Unavailable, "etcdserver: no leader");
    let local = RangeRequest { serializable: true, ..all() };
    assert_fails(strict.range(local.clone()).await, Code::Unavailable, "etcdserver: no leader");
    assert_eq!(cut_off.range(local).await.unwrap().count, 1);
    assert_eq!(staying.drain().await.0, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_call_that_requires_a_leader_fails_before_it_writes() {
    let hub = MemoryHub::new(1);
    let ((one, cut_off), (_two, second), _three) =
        tokio::join!(member(&hub, 1, None), member(&hub, 2, None), member(&hub, 3, None));
    until_async("a put", PATIENCE, || async { cut_off.put("a", "1").await.is_ok() }, |it| *it)
        .await;
    // The gateway writes its URL in the background, which would be a frame in flight, too.
    let is_announced = || async {
        let list = second.call::<MemberList>("Cluster/MemberList", Empty {}).await;
        let members = list.unwrap_or_default().members;
        members.iter().any(|it| it.client_urls.iter().any(|url| url == one.server.url()))
    };
    until_async("the URL of n1", PATIENCE, is_announced, |it| *it).await;
    let in_flight = || async { one.node.status().groups[0].in_flight };
    until_async("no frame in flight", PATIENCE, in_flight, |it| *it == 0).await;
    hub.disconnect(NodeId::new(1));
    let leader = || async { one.node.status().groups[0].leader };
    until_async("no leader", PATIENCE, leader, Option::is_none).await;
    // A background write may have begun meanwhile.
    let before = in_flight().await;
    let put = cut_off.with("hasleader", "true").put("b", "2").await;
    assert_fails(put, Code::Unavailable, "etcdserver: no leader");
    assert!(in_flight().await <= before);
}

/// A restarted node would otherwise show an older revision than before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starting_node_answers_no_serializable_read_before_it_has_caught_up() {
    let (hub, dir) = (MemoryHub::new(1), tempfile::tempdir().unwrap());
    let start = |id| member(&hub, id, Some(dir.path()));
    let members = <[_; 3]>::from(tokio::join!(start(1), start(2), start(3)));
    let put = || async { members[0].1.put("a", "1").await.is_ok() };
    until_async("a put", PATIENCE, put, |it| *it).await;
    for (served, _) in members {
        served.server.close().await;
        served.node.close().await.unwrap();
    }

    let (served, client) = member(&MemoryHub::new(1), 1, Some(dir.path())).await;
    assert!(client.range(RangeRequest { serializable: true, ..all() }).await.is_err());
    let put = client.with("hasleader", "true").put("b", "2").await;
    assert_fails(put, Code::Unavailable, "etcdserver: no leader");
    served.server.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_announce_their_urls() {
    let hub = MemoryHub::new(1);
    let ((_one, client), (two, _), _three) =
        tokio::join!(member(&hub, 1, None), member(&hub, 2, None), member(&hub, 3, None));
    let urls = || async {
        let list = client.call::<MemberList>("Cluster/MemberList", Empty {}).await;
        Vec::from_iter(list.unwrap_or_default().members.into_iter().flat_map(|it| it.client_urls))
    };
    let all = ["http://gateway:2379", two.server.url(), "https://three:2379"];
    until_async("three URLs", PATIENCE, urls, |it| *it == all).await;
}
