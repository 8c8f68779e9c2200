//! A principal without the right `admin` on all namespaces cannot administer the cluster.

use std::time::Duration;

use fastrand::Rng;
use quorate::access::{Access, Pattern, ROOT, Right};
use quorate::plugin::BackupRequest;
use quorate::testing::Cluster;
use quorate::{Admin, Client, Consistency, Cursor, GroupId, MemberChange, NodeId, ShardKey};

use crate::cluster::runs;
use crate::signed_access;

const MINUTE: Duration = Duration::from_secs(60);

/// Grants any rights but `admin` on all namespaces. Returns the patterns of the new rules.
async fn grant_lesser_rights(access: &Access, random: &mut Rng) -> Vec<&'static str> {
    let mut granted = Vec::new();
    for namespaces in ["*", "acme/*", "quorate/*", "acme/orders"] {
        let is_lesser = |right: &Right| *right != Right::Admin || namespaces != "*";
        let rights = Right::ALL.into_iter().filter(|it| is_lesser(it) && random.bool());
        let rights = Vec::from_iter(rights);
        if !rights.is_empty() {
            access.grant("ann", namespaces.parse().unwrap(), &rights, MINUTE).await.unwrap();
            granted.push(namespaces);
        }
    }
    granted
}

/// Checks whether each request that needs `admin` is denied.
async fn assert_denials(admin: &dyn Admin, is_denied: bool) {
    let (group, node, shard) =
        (GroupId::new(0), NodeId::new(1), ShardKey::new("acme", "orders").unwrap());
    let backup = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    let answers = [
        ("release", format!("{:?}", admin.release(&Cursor::beginning(), MINUTE).await)),
        (
            "change_members",
            format!("{:?}", admin.change_members(MemberChange::Promote { node }, MINUTE).await),
        ),
        ("transfer", format!("{:?}", admin.transfer(group, node, MINUTE).await)),
        ("campaign", format!("{:?}", admin.campaign(group, MINUTE).await)),
        ("compare_state", format!("{:?}", admin.compare_state(group, MINUTE).await)),
        ("checkpoint", format!("{:?}", admin.checkpoint(MINUTE).await)),
        ("backup", format!("{:?}", admin.backup(backup, MINUTE).await.err())),
        ("pinned", format!("{:?}", admin.pinned(&shard).await.err())),
        ("decided", format!("{:?}", admin.decided(group, 1).await.err())),
    ];
    for (method, answer) in answers {
        assert_eq!(answer.contains("access denied"), is_denied, "{method}: {answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn lesser_rights_allow_no_admin_request() {
    for (driver, size, seed) in runs().filter(|(driver, ..)| *driver != "quorum") {
        let cluster = Cluster::builder(driver, size).seed(seed).start().await.unwrap();
        let (access, mut random) = (cluster.node(NodeId::new(1)).access(), Rng::with_seed(seed));
        access.grant("root", Pattern::all(), &Right::ALL, MINUTE).await.unwrap();
        grant_lesser_rights(&access, &mut random).await;
        let node = cluster.node(NodeId::new(random.u64(1..=size)));
        node.ready(MINUTE).await.unwrap();
        let ann = node.authorizer("ann").kv().unwrap();
        assert_denials(ann.session().backend().admin(), true).await;
        access.grant("ann", Pattern::all(), &[Right::Admin], MINUTE).await.unwrap();
        node.ready(MINUTE).await.unwrap();
        assert_denials(ann.session().backend().admin(), false).await;
    }
}

/// Under this driver, only a client with a signing key can change the rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lesser_rights_allow_no_admin_request_under_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let signing = signed_access::SigningNode::open(directory.path()).await;
    let [alice_key, root_key] = ["alice.key", "root.key"].map(|file| {
        String::from(signed_access::keygen(&directory.path().join(file)).public().clone())
    });
    let alice = signing.client("alice", Some("alice.key")).await;
    let access = alice.access();
    access.change(|policy| policy.set_key(ROOT, &root_key), MINUTE).await.unwrap();
    access.change(|policy| policy.set_key("alice", &alice_key), MINUTE).await.unwrap();
    access.grant("alice", Pattern::all(), &[Right::Admin], MINUTE).await.unwrap();
    let ann = signing.node.authorizer("ann").kv().unwrap();
    for (_, _, seed) in runs().filter(|(driver, ..)| *driver == "quorum") {
        let granted = grant_lesser_rights(&access, &mut Rng::with_seed(seed)).await;
        assert_denials(ann.session().backend().admin(), true).await;
        for namespaces in granted {
            access.revoke("ann", namespaces.parse().unwrap(), &Right::ALL, MINUTE).await.unwrap();
        }
    }

    let remote = signing.client("ann", None).await;
    let transfer = async |client: &Client| {
        let (replicator, node) = (client.replicator(), NodeId::new(9));
        replicator.admin().transfer(GroupId::new(0), node, MINUTE).await.unwrap_err().to_string()
    };
    assert!(transfer(&remote).await.contains("access denied"));
    assert!(!transfer(&alice).await.contains("access denied"));
    let refused = alice.release(&Cursor::beginning()).await.unwrap_err().to_string();
    assert!(refused.contains("only `Stateless`"), "{refused}");
    tokio::join!(remote.close(), alice.close());
    signing.node.close().await.unwrap();
}
