//! Tokens, tenants, and the rights and limits of principals.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use quorate::access::{Limit, Right};
use quorate_etcd_gateway::messages::*;
use quorate_http::axum::body::Body;
use tempfile::TempDir;
use tonic::Code;

use crate::harness::*;

fn token(name: &str) -> String {
    name.repeat(11)
}

/// Starts a gateway with one key space for each of `ann` and `bob`.
async fn tenants() -> (Served, Client, TempDir) {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("tokens");
    fs::write(&file, format!("ann {}\nbob {}\n", token("ann"), token("bob"))).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let (served, stranger) = Served::with(|config| {
        config.http.tokens_file = file;
        config.etcd.anonymous_principal.clear();
        config.etcd.namespace = "etcd/{principal}".into();
    })
    .await;
    (served, stranger, dir)
}

#[tokio::test]
async fn token_names_the_principal_until_it_is_removed() {
    let (served, stranger, dir) = tenants().await;
    assert_fails(stranger.range(all()).await, Code::InvalidArgument, "user name is empty");
    let guess = stranger.with("token", "guess").range(all()).await;
    assert_fails(guess, Code::Unauthenticated, "invalid auth token");
    let log_in = |name: &str| {
        let request = Authenticate { name: name.into(), password: token("ann") };
        stranger.call::<Authenticated>("Auth/Authenticate", request)
    };
    assert_fails(log_in("bob").await, Code::InvalidArgument, "invalid user ID or password");
    let ann = stranger.with("token", &log_in("ann").await.unwrap().token);
    let mut watch = ann.watch(watch_all(0)).await;
    fs::write(dir.path().join("tokens"), "").unwrap();
    served.server.reload().unwrap();
    assert_fails(next(&mut watch.responses).await, Code::Unauthenticated, "invalid auth token");
}

/// A client would repeat a write that fails with `invalid auth token`.
#[tokio::test]
async fn write_in_flight_outlives_its_token() {
    let (served, stranger, dir) = tenants().await;
    let (arrive, arrived) = tokio::sync::oneshot::channel();
    let body = Body::from_stream(stream::once(arrived));
    let ann = stranger.with("token", &token("ann"));
    let write =
        tokio::spawn(async move { ann.open::<PutResponse>("KV/Put", body).await.map(drop) });
    // The counter rises just before the gateway checks the token, and on the same thread.
    served.until_metric("requests", 1).await;
    assert!(stranger.range(all()).await.is_err());
    fs::write(dir.path().join("tokens"), "").unwrap();
    served.server.reload().unwrap();
    arrive.send(framed(&prost::Message::encode_to_vec(&put("a", "1")))).unwrap();
    write.await.unwrap().unwrap();
}

#[tokio::test]
async fn stranger_loses_its_connection_after_many_requests() {
    let (_served, stranger, _dir) = tenants().await;
    for _ in 0..256 {
        assert_fails(stranger.range(all()).await, Code::InvalidArgument, "user name is empty");
    }
    let code = || async { stranger.range(all()).await.unwrap_err().code() };
    quorate_conformance::until_async("the end", PATIENCE, code, |it| *it == Code::Aborted).await;
}

#[tokio::test]
async fn connection_beyond_the_limit_is_refused_and_counted() {
    let (served, first) = Served::with(|config| config.http.connections_max = 1).await;
    first.put("a", "").await.unwrap();
    let refused = served.connect().await.put("a", "").await;
    assert_fails(refused, Code::ResourceExhausted, "too many requests");
    let of_port =
        served.node.measurements().into_iter().filter(|it| it.labels == [("port", "etcd")]);
    assert_eq!(
        Vec::from_iter(of_port.map(|it| (it.name, it.value))),
        [
            ("quorate_port_connections", 1),
            ("quorate_port_evictions", 0),
            ("quorate_port_refusals", 1)
        ]
    );
}

#[tokio::test]
async fn tenants_have_their_own_revisions_compaction_and_quota() {
    let [mut of_namespace, mut of_pattern] = [Limit::default(); 2];
    (of_namespace.stored_bytes, of_pattern.total_bytes) = (Some(100_000), Some(100_000));
    fill_one_of_two_tenants(of_namespace).await;
    fill_one_of_two_tenants(of_pattern).await;
}

async fn fill_one_of_two_tenants(limit: Limit) {
    let (served, stranger, _dir) = tenants().await;
    let [ann, bob] = ["ann", "bob"].map(|name| stranger.with("token", &token(name)));
    let rules = |policy: &mut quorate::access::Policy| {
        policy.grant("ann", "etcd/ann".parse().unwrap(), &[Right::Read, Right::Write])?;
        policy.grant("bob", "etcd/bob".parse().unwrap(), &[Right::Read, Right::Write])?;
        policy.limit_namespaces("etcd/ann".parse().unwrap(), Some(limit))
    };
    served.node.access().change(rules, PATIENCE).await.unwrap();
    for _ in 0..2 {
        bob.put("a", vec![0; 100_000]).await.unwrap();
    }

    // The history gives way, and then live keys fill the quota.
    let mut puts = 0;
    while puts < 300 {
        puts += usize::from(ann.put("a", vec![0; 1000]).await.is_ok());
        assert!(served.metric("failures") < 1000, "the history stays");
    }
    assert_fails(
        ann.range(RangeRequest { revision: 2, ..all() }).await,
        Code::OutOfRange,
        "compacted",
    );
    let full = loop {
        puts += 1;
        if let failed @ Err(_) = ann.put(&puts.to_string(), "").await {
            break failed;
        }
    };
    assert_fails(full, Code::ResourceExhausted, "database space exceeded");
    let revision = ann.delete_all().await.unwrap().header.unwrap().revision;
    // The key space may have compacted itself already.
    let _ = ann.compact(revision).await;
    let put = || async { ann.put("a", "").await.is_ok() };
    quorate_conformance::until_async("room", PATIENCE, put, |is_ok| *is_ok).await;

    let old = bob.range(RangeRequest { revision: 2, ..all() }).await.unwrap();
    assert_eq!((old.header.unwrap().revision, old.count), (3, 1));
}

#[tokio::test]
async fn unread_responses_give_way_to_those_of_a_client_that_reads() {
    let (served, stranger, _dir) = tenants().await;
    let ann = stranger.with("token", &token("ann"));
    for number in 0..25 {
        ann.put(&number.to_string(), vec![0; 1_000_000]).await.unwrap();
    }
    let mut watch = ann.watch(watch_all(0)).await;
    // Each connection leaves its response unread. Together, they exceed the budget.
    let mut unread = Vec::new();
    for _ in 0..12 {
        let client = served.connect().await.with("token", &token("ann"));
        unread.push(client.stream::<Empty>("KV/Range", all()).await.unwrap());
    }
    served.until_problem("clients_stalled", true).await;
    ann.put("large", vec![0; 1_000_000]).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
    assert_eq!(ann.range(all()).await.unwrap().kvs.len(), 26);
    assert!(unread[11].message().await.is_ok() && unread[0].message().await.is_err());
}

#[tokio::test]
async fn stalled_watchers_hold_up_neither_a_lease_nor_a_watcher_that_reads() {
    let ((served, client), mut stalled) = (Served::start().await, Vec::new());
    for _ in 0..5 {
        let client = served.connect().await;
        stalled.extend(
            futures_util::future::join_all((0..700).map(|_| client.watch(watch_all(0)))).await,
        );
    }
    client.grant(7).await;
    client.put("config", vec![0; 30_000]).await.unwrap();
    served.until_problem("clients_stalled", true).await;
    client.call::<Lease>("Lease/LeaseKeepAlive", LeaseId { id: 7 }).await.unwrap();
    assert_eq!(client.watch(watch_all(1)).await.next().await.events.len(), 1);
    drop(stalled);
}

#[tokio::test]
async fn each_right_is_checked_and_a_revocation_ends_a_watch() {
    let (served, client) = Served::start().await;
    let (access, space) = (served.node.access(), || "etcd/default".parse().unwrap());
    let denied = "etcdserver: permission denied";
    client.put("a", "1").await.unwrap();
    access.grant("other", space(), &[Right::Read], PATIENCE).await.unwrap();
    assert_fails(client.range(all()).await, Code::PermissionDenied, denied);
    assert_fails(
        client.call::<Empty>("Maintenance/Status", Empty {}).await,
        Code::PermissionDenied,
        denied,
    );

    access.grant("tester", space(), &[Right::Read], PATIENCE).await.unwrap();
    assert_eq!(client.range(all()).await.unwrap().count, 1);
    let status: StatusResponse = client.call("Maintenance/Status", Empty {}).await.unwrap();
    assert_eq!((status.leader, status.raft_index), (1, 0), "indexes show when others write");
    assert_fails(client.put("a", "2").await, Code::PermissionDenied, denied);
    assert_fails(client.compact(2).await, Code::PermissionDenied, denied);
    let mut watches = client.watches().await;
    watches.create(watch_all(0));
    assert_eq!(watches.next().await.cancel_reason, denied);

    access.grant("tester", space(), &[Right::Watch, Right::Write], PATIENCE).await.unwrap();
    let mut watch = client.watch(watch_all(0)).await;
    access.revoke("tester", space(), &[Right::Watch], PATIENCE).await.unwrap();
    client.put("a", "secret").await.unwrap();
    let end = watch.next().await;
    assert_eq!((end.events.len(), end.canceled, &*end.cancel_reason), (0, true, denied));
}

fn waits(served: &Served) -> u64 {
    let mut all = served.node.measurements().into_iter();
    all.find(|it| it.name == "quorate_account_waits").map_or(0, |it| it.value)
}

#[tokio::test]
async fn unread_small_responses_make_only_their_principal_wait() {
    let (served, stranger, _dir) = tenants().await;
    let ann = served.connect().await.with("token", &token("ann"));
    ann.put("a", vec![0; 32_000]).await.unwrap();
    // Responses alone cannot fill the account on a slow machine: the node evicts their connection
    // once three quarters are used. So they stay below that, and the test reserves the rest.
    let budget = served.node.authorizer("ann").account().calls.clone();
    let reserve_rest = || std::iter::from_fn(|| budget.try_take(32_000)).collect::<Vec<_>>();
    let room = reserve_rest().len();
    assert!(room < 2500, "the node would hold {room} responses");
    let mut unread = Vec::new();
    for _ in 0..500 {
        unread.push(ann.stream::<Empty>("KV/Range", all()).await.unwrap());
    }
    let mut reserved = reserve_rest();
    // The client's window of 5 MiB has taken fewer than 200 responses.
    assert!(reserved.len() + 300 < room, "room for {} of {room} responses", reserved.len());
    assert_eq!(waits(&served), 0);

    let ann = served.connect().await.with("token", &token("ann"));
    let calls = async {
        // The eviction makes room again.
        while waits(&served) == 0 {
            let _ = ann.range(all()).await;
            reserved.extend(reserve_rest());
        }
    };
    tokio::time::timeout(PATIENCE, calls).await.expect("ann waits");
    let waited = waits(&served);
    stranger.with("token", &token("bob")).put("a", "").await.unwrap();
    assert_eq!(waits(&served), waited, "bob does not wait");
}

#[tokio::test]
async fn unfinished_logins_give_way_to_later_ones() {
    let (served, stranger, _dir) = tenants().await;
    let clients = futures_util::future::join_all([(); 5].map(|()| served.connect())).await;
    let endless = || Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
    let begun = clients
        .iter()
        .cycle()
        .take(1025)
        .map(|it| it.open::<Empty>("Auth/Authenticate", endless()));
    let mut unfinished = FuturesUnordered::from_iter(begun);
    unfinished.next().await.unwrap().unwrap_err();
    let login = Authenticate { name: "ann".into(), password: token("ann") };
    stranger.call::<Authenticated>("Auth/Authenticate", login).await.unwrap();
}

#[tokio::test]
async fn rate_limit_leaves_keep_alives_alone_and_status_has_the_quota() {
    let (served, client) = Served::start().await;
    client.grant(7).await;
    let mut limit = Limit::default();
    (limit.bytes_per_second, limit.stored_bytes) = (1.try_into().ok(), Some(20_000));
    let pattern = || "etcd/*".parse().unwrap();
    served
        .node
        .access()
        .change(|it| it.limit_namespaces(pattern(), Some(limit)), PATIENCE)
        .await
        .unwrap();
    client.put("a", vec![0; 1000]).await.unwrap();
    assert_fails(client.put("a", "").await, Code::ResourceExhausted, "too many requests");
    let lease: Lease = client.call("Lease/LeaseKeepAlive", LeaseId { id: 7 }).await.unwrap();
    let status: StatusResponse = client.call("Maintenance/Status", Empty {}).await.unwrap();
    assert_eq!((lease.ttl, status.db_size_quota), (3600, 20_000));
}

#[tokio::test]
async fn costly_write_makes_the_next_one_of_its_principal_wait() {
    let (served, stranger, _dir) = tenants().await;
    let [ann, bob] = ["ann", "bob"].map(|name| stranger.with("token", &token(name)));
    let grant = |policy: &mut quorate::access::Policy| {
        policy.grant("root", "*".parse().unwrap(), &[Right::Admin])?;
        let rights = [Right::Read, Right::Write];
        ["ann", "bob"]
            .iter()
            .try_for_each(|it| policy.grant(it, "etcd/*".parse().unwrap(), &rights))
    };
    served.node.access().change(grant, PATIENCE).await.unwrap();
    ann.fill(1000, |_| Vec::new()).await;
    let count = RequestOp {
        request_range: Some(RangeRequest { count_only: true, ..all() }),
        ..Default::default()
    };
    let costly = [vec![count; 127], vec![put_op("a", "")]].concat();
    let write = || async {
        bob.range(all()).await.unwrap();
        ann.txn(costly.clone()).await.map(|_| waits(&served)).unwrap()
    };
    let waited = quorate_conformance::until_async("ann waits", PATIENCE, write, |it| *it > 0).await;
    bob.put("a", "").await.unwrap();
    assert_eq!(waits(&served), waited);
}
