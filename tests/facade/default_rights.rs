//! Until the first access rule, only the administrators of a generated cluster have rights.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::access::{Limit, Pattern, Right};
use quorate::kv::{Op, PutOptions, ReadOptions};
use quorate::status::ProblemKind;
use quorate::tls::{Authority, Subject, Validity};
use quorate::{
    Client, ClientConfig, Cursor, ErrorKind, FoundedCluster, GroupId, MemberChange, Node, NodeId,
    ReplicatorExt as _, Scope, ShardKey, Stateless, found_cluster,
};

const MINUTE: Duration = Duration::from_secs(60);

fn found(directory: &Path, driver: &str, size: usize, admin: Option<&str>) -> FoundedCluster {
    let mut cluster = found_cluster(directory, driver, &vec!["127.0.0.1:0"; size]).unwrap();
    for config in &mut cluster.nodes {
        (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
        admin.inspect(|admin| config.cluster.admin = (*admin).into());
    }
    cluster
}

pub(crate) async fn connect(directory: &Path, config: &ClientConfig, name: &str) -> Client {
    let [certificate, key] = ["authority.pem", "authority.key"].map(|it| directory.join(it));
    let own = quorate::tls::CertificateInfo::read(&config.certificate_file).unwrap().remove(0);
    let subject = Subject::client(own.subject.unwrap().cluster(), name).unwrap();
    let issued = Authority::load(&certificate, &key).unwrap().issue(&subject, Validity::days(1));
    Client::connect_as(issued.unwrap().identity().unwrap(), config.clone()).await.unwrap()
}

fn cards() -> ShardKey {
    ShardKey::new("shop", "cards").unwrap()
}

async fn put(client: &Client) -> Result<(), ErrorKind> {
    let put =
        client.kv().put(&cards(), b"ada", b"4111", PutOptions::default().within(MINUTE)).await;
    put.map(drop).map_err(|error| error.kind())
}

fn monitors(client: &Client) -> bool {
    client.replicator().status().groups[0].log_first > 0
}

/// Checks that each kind of request is denied with this advice, whatever the state machine is.
async fn assert_denied(client: &Client, advice: &str) {
    let text = |answer: &dyn Debug| format!("{answer:?}");
    let (replicator, node) = (client.replicator(), NodeId::new(1));
    let frame = client.frame(&cards(), Op::put(b"eve", b"").encode());
    let promotion = MemberChange::Promote { node };
    let subscribe = async |scope| {
        text(&replicator.subscribe_fn(scope, Cursor::beginning(), |_, _| Ok(())).await.err())
    };
    for answer in [
        text(&client.propose(&frame).await),
        subscribe(Scope::All).await,
        subscribe(Scope::Shard(cards())).await,
        text(&replicator.admin().change_members(promotion, MINUTE).await),
        text(&replicator.admin().transfer(GroupId::new(0), node, MINUTE).await),
        text(&replicator.admin().campaign(GroupId::new(0), MINUTE).await),
    ] {
        assert!(answer.contains("access denied") && answer.contains(advice), "{answer}");
    }
    assert!(monitors(client));
}

#[tokio::test(flavor = "multi_thread")]
async fn further_client_only_monitors_and_learns_how_it_gets_rights() {
    for (driver, size, advice) in [
        ("local", 1, "access grant eve"),
        ("raft", 3, "access grant eve"),
        ("quorum", 4, "add eve"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let cluster = found(directory.path(), driver, size, None);
        let nodes = try_join_all(cluster.nodes.into_iter().map(Node::open)).await.unwrap();
        nodes.iter().try_for_each(Node::serve_clients).unwrap();
        let eve = connect(directory.path(), &cluster.client, "eve").await;
        let owner = Client::connect(cluster.client).await.unwrap();
        assert_eq!((put(&owner).await, put(&eve).await), (Ok(()), Err(ErrorKind::Denied)));
        assert_denied(&eve, advice).await;
        for options in [ReadOptions::default(), ReadOptions::local()] {
            let got = eve.kv().get(&cards(), b"ada", options.within(MINUTE)).await;
            assert_eq!(got.unwrap_err().kind(), ErrorKind::Denied);
        }
        let takeover = eve.access().grant("eve", Pattern::all(), &[Right::Admin], MINUTE).await;
        assert_eq!(takeover.unwrap_err().kind(), ErrorKind::Denied);
        // The program that embeds a node needs no right, under any driver.
        nodes[0]
            .kv()
            .put(&cards(), b"bob", b"", PutOptions::default().within(MINUTE))
            .await
            .unwrap();
        assert!(nodes[0].status().problems.iter().all(|it| it.kind != "access_open"));
        tokio::join!(eve.close(), owner.close());
        try_join_all(nodes.iter().map(Node::close)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn low_level_machine_serves_only_its_administrators() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = found(directory.path(), "raft", 1, None);
    let node = Node::open_with(cluster.nodes.remove(0), Stateless).await.unwrap();
    node.serve_clients().unwrap();
    let eve = connect(directory.path(), &cluster.client, "eve").await;
    let owner = Client::connect(cluster.client).await.unwrap();
    assert!(owner.propose(&owner.frame(&cards(), "any")).await.unwrap().accepted().is_some());
    assert_denied(&eve, "add eve").await;
    assert_eq!(eve.release(&Cursor::beginning()).await.unwrap_err().kind(), ErrorKind::Denied);
    tokio::join!(eve.close(), owner.close());
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn first_rule_keeps_the_default_rules_and_other_changes_store_none() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = found(directory.path(), "raft", 1, Some("client, bob"));
    let node = Node::open(cluster.nodes.remove(0)).await.unwrap();
    node.serve_clients().unwrap();
    let connect = async |name| connect(directory.path(), &cluster.client, name).await;
    let (owner, bob, eve) = (connect("client").await, connect("bob").await, connect("eve").await);
    let access = owner.access();

    let limit = |policy: &mut quorate::access::Policy| {
        policy.limit_principal("bob", Some(Limit::default()))
    };
    assert!(!access.change(limit, MINUTE).await.unwrap().is_enforced());
    assert_eq!((put(&bob).await, put(&eve).await), (Ok(()), Err(ErrorKind::Denied)));

    access.grant("eve", "shop/*".parse().unwrap(), &[Right::Write], MINUTE).await.unwrap();
    assert_eq!([put(&owner).await, put(&bob).await, put(&eve).await], [Ok(()); 3]);
    assert!(monitors(&connect("prometheus").await));

    access.disable(MINUTE).await.unwrap();
    assert_eq!((put(&bob).await, put(&eve).await), (Ok(()), Err(ErrorKind::Denied)));

    // Removing the limit alone would leave bob an administrator.
    access.change(limit, MINUTE).await.unwrap();
    access.change(|policy| policy.remove("bob"), MINUTE).await.unwrap();
    assert_eq!((put(&owner).await, put(&bob).await), (Ok(()), Err(ErrorKind::Denied)));
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_the_setting_stays_open_and_says_so_until_it_has_a_rule() {
    for (admin, is_reported) in [("", true), ("*", false)] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = found(directory.path(), "raft", 1, Some(admin));
        let node = Node::open(cluster.nodes.remove(0)).await.unwrap();
        let has_problem =
            || node.status().problems.iter().any(|it| it.kind == ProblemKind::AccessOpen.name());
        assert!(!has_problem(), "the node has no clients");
        node.serve_clients().unwrap();
        let eve = connect(directory.path(), &cluster.client, "eve").await;
        assert_eq!((put(&eve).await, has_problem()), (Ok(()), is_reported));
        node.access().grant("client", Pattern::all(), &[Right::Admin], MINUTE).await.unwrap();
        assert_eq!((put(&eve).await, has_problem()), (Err(ErrorKind::Denied), false));
        node.close().await.unwrap();
    }
}
