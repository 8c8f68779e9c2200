//! Lock and Election.

use quorate_conformance::until_async;
use quorate_etcd_gateway::messages::*;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::harness::*;

async fn until_claims(client: &Client, count: i64) {
    let claims = || async { client.range(all()).await.unwrap().count };
    until_async("the number of claims", PATIENCE, claims, |it| *it == count).await;
}

/// Starts the request of the lease `number`, and returns once it is that many in the queue.
async fn contend<T: prost::Message + Default + 'static>(
    client: &Client,
    method: &'static str,
    number: i64,
) -> JoinHandle<Result<T, Status>> {
    client.grant(number).await;
    let request = Campaign { name: "job".into(), lease: number, value: number.to_string().into() };
    let own = client.clone();
    let task = tokio::spawn(async move { own.call(method, request).await });
    until_claims(client, number).await;
    task
}

#[tokio::test]
async fn lock_passes_in_order_over_cancelled_and_expired_waiters() {
    let (_served, client) = Served::start().await;
    let lock = |number| contend::<Locked>(&client, "Lock/Lock", number);
    let held = lock(1).await.await.unwrap().unwrap();
    let [cancelled, expired, last] = [lock(2).await, lock(3).await, lock(4).await];
    cancelled.abort();
    client.call::<HeaderOnly>("Lease/LeaseRevoke", LeaseId { id: 3 }).await.unwrap();
    until_claims(&client, 2).await;
    assert!(held.key == "job/1" && !last.is_finished());
    let freed: HeaderOnly = client.call("Lock/Unlock", Unlock { key: held.key }).await.unwrap();
    let next = last.await.unwrap().unwrap();
    assert_eq!(
        (next.key, next.header.unwrap().revision),
        ("job/4".into(), freed.header.unwrap().revision)
    );
    assert_fails(expired.await.unwrap(), Code::Unknown, "session is expired");
}

#[tokio::test]
async fn observer_sees_each_leader_and_each_proclaimed_value() {
    let (_served, client) = Served::start().await;
    let name = || LeaderRequest { name: "job".into() };
    let leader = async || client.call::<LeaderResponse>("Election/Leader", name()).await;
    assert_fails(leader().await, Code::Unknown, "election: no leader");
    let mut observed = client.stream::<LeaderResponse>("Election/Observe", name()).await.unwrap();
    let campaign = |number| contend::<Elected>(&client, "Election/Campaign", number);
    let first = campaign(1).await.await.unwrap().unwrap().leader;
    let second = campaign(2).await;
    let proclaim = |value: &'static str| Proclaim { leader: first.clone(), value: value.into() };
    for (method, value) in [("Proclaim", "x"), ("Proclaim", "y"), ("Resign", "")] {
        client.call::<HeaderOnly>(&format!("Election/{method}"), proclaim(value)).await.unwrap();
    }
    assert_eq!(second.await.unwrap().unwrap().leader.unwrap().key, "job/2");
    let late = client.call::<HeaderOnly>("Election/Proclaim", proclaim("z")).await;
    assert_fails(late, Code::Unknown, "election: not leader");
    for value in ["1", "x", "y", "2"] {
        assert_eq!(next(&mut observed).await.unwrap().kv.unwrap().value, value);
    }
    assert_eq!(leader().await.unwrap().kv.unwrap().value, "2");
}

#[tokio::test]
async fn cancelled_copy_of_a_request_leaves_the_claim() {
    let (served, client) = Served::start().await;
    let held = contend::<Locked>(&client, "Lock/Lock", 1).await.await.unwrap().unwrap();
    let waiting = contend::<Locked>(&client, "Lock/Lock", 2).await;
    let (copy, request) =
        (client.clone(), Campaign { name: "job".into(), lease: 2, ..Default::default() });
    let copy = tokio::spawn(async move { copy.call::<Locked>("Lock/Lock", request).await });
    served.until_metric("watches", 2).await;
    copy.abort();
    served.until_metric("watches", 1).await;
    client.call::<HeaderOnly>("Lock/Unlock", Unlock { key: held.key }).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().key, "job/2");
}
