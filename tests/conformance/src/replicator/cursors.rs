//! Subscribers that keep only the cursor that their handler has stored.
//!
//! These cases skip a replicator whose subscriptions do not implement `wait_handled`. It follows
//! the contract of release 0.1.2, which passed no cursors to handlers.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quorate_replicator::{
    Cursor, ErrorKind, Frame, FrameId, GroupId, Position, ReadError, Scope, SubscribeError,
    SubscriptionEnd, WaitError,
};

use super::collector::Collector;
use super::factory::ReplicatorFactory;
use super::fixture::{Fixture, WAIT, shard};
use crate::eventually::{eventually, within};

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

async fn open<F: ReplicatorFactory>(case: &'static str, factory: &F) -> Option<Fixture> {
    let fixture = Fixture::open(case, factory).await;
    let (subscription, _) = fixture.subscribe(0, Scope::All, Cursor::now()).await;
    let never = Position { group: GroupId::new(0), epoch: u32::MAX, index: 1, slot: 0 };
    if poll_once(subscription.wait_handled(never)) == Poll::Ready(Err(WaitError::Unsupported)) {
        fixture.skip("subscriptions with `wait_handled`").await;
        return None;
    }
    Some(fixture)
}

/// A handler gets a complete cursor before its first frame, and with each frame.
pub async fn stored_cursor_resumes_without_a_gap<F: ReplicatorFactory>(factory: &F) {
    let Some(fixture) = open("stored_cursor_resumes_without_a_gap", factory).await else { return };
    let (mut subscription, store) = fixture.subscribe(0, Scope::All, Cursor::now()).await;
    let clause = fixture.clause("a handler gets its cursor before the first frame");
    eventually(&clause, || store.cursor().is_some()).await;
    let (session, mut accepted) = (fixture.session().await, Vec::new());
    for serial in 1..=4 {
        subscription.cancel();
        within(&fixture.clause("a cancelled subscription ends"), subscription.ended()).await;
        let (id, shard) = (FrameId { session, serial }, shard("acme", &serial.to_string()));
        fixture.accept(0, Frame::open_session(session, shard.clone())).await;
        accepted.push((fixture.accept(0, Frame::new(id, shard, "x")).await.position, id));
        let stored = store.cursor().expect("the handler was called");
        assert!(!stored.is_from_now(), "{}: a handler's cursor is never `now`", fixture.case);
        subscription = fixture.subscribe_with(0, Scope::All, stored, &store).await;
        let got = store.wait(fixture.case, accepted.len()).await;
        assert_eq!(got, accepted, "{}: the stored cursor resumes exactly", fixture.case);
    }
    fixture.close().await;
}

/// The cursor of a handler advances although its scope has no frames.
pub async fn quiet_handler_gets_the_cursor<F: ReplicatorFactory>(factory: &F) {
    let Some(fixture) = open("quiet_handler_gets_the_cursor", factory).await else { return };
    let (_subscription, store) =
        fixture.subscribe(0, Scope::Org("quiet".into()), Cursor::now()).await;
    let commits = fixture.accept_many(fixture.session().await, 1, 2).await;
    let clause = fixture.clause("a handler without frames gets the advancing cursor");
    eventually(&clause, || store.cursor().is_some_and(|it| it.covers(commits[1].position))).await;
    assert_eq!(store.calls(), 0, "{}: no frame is in the scope", fixture.case);
    fixture.close().await;
}

/// `wait_handled` returns when the handler has returned, and fails when the handler does.
pub async fn wait_ends_when_the_frame_is_handled<F: ReplicatorFactory>(factory: &F) {
    let Some(fixture) = open("wait_ends_when_the_frame_is_handled", factory).await else { return };
    let (session, store) = (fixture.session().await, Arc::new(Collector::failing_at(2)));
    store.stall(true);
    let subscription = fixture.subscribe_with(0, Scope::All, Cursor::now(), &store).await;
    let first = fixture.accept(0, fixture.frame(session, 1, "x")).await.position;
    eventually(&fixture.clause("the handler is called"), || store.calls() > 0).await;
    let clause = fixture.clause("a wait ends when the handler has returned");
    assert_eq!(poll_once(subscription.wait_handled(first)), Poll::Pending, "{clause}");
    store.stall(false);
    assert_eq!(within(&clause, subscription.wait_handled(first)).await, Ok(()), "{clause}");
    assert_eq!(store.count(), 1, "{clause}");

    let second = fixture.accept(0, fixture.frame(session, 2, "x")).await.position;
    let clause = fixture.clause("after a failure, only a wait for a handled frame succeeds");
    let waited = within(&clause, subscription.wait_handled(second)).await;
    let has_failed = matches!(waited, Err(WaitError::Ended(SubscriptionEnd::Failed { .. })));
    assert!(has_failed, "{clause}; got: {waited:?}");
    assert_eq!(within(&clause, subscription.wait_handled(first)).await, Ok(()), "{clause}");
    fixture.close().await;
}

/// A node that lags behind a cursor catches up, and does not call that cursor invalid.
pub async fn cursor_is_valid_at_every_node<F: ReplicatorFactory>(factory: &F) {
    let Some(fixture) = open("cursor_is_valid_at_every_node", factory).await else { return };
    let session = fixture.session().await;
    for serial in 1..=12 {
        // The next node has had no time to learn of the decision.
        let from = Cursor::after([fixture.accept_many(session, serial, 1).await[0].position]);
        let (next, handler) = (fixture.node(serial as usize + 1), Arc::new(Collector::default()));
        let clause = fixture.clause("a node that lags catches up with a cursor");
        if let Err(error) = within(&clause, next.subscribe(Scope::All, from, handler)).await {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{clause}; got: {error}");
        }
    }
    fixture.close().await;
}

/// A scope or a cursor with a group that does not exist is refused.
pub async fn unknown_group_is_refused<F: ReplicatorFactory>(factory: &F) {
    let Some(fixture) = open("unknown_group_is_refused", factory).await else { return };
    let unknown = GroupId::new(60_000);
    let cursor = Cursor::after([Position { index: 1, ..Position::origin(unknown) }]);
    for (scope, from) in [(Scope::Group(unknown), Cursor::now()), (Scope::All, cursor)] {
        let begun = fixture.node(0).subscribe(scope, from, Arc::new(Collector::default())).await;
        assert!(
            matches!(begun, Err(SubscribeError::NoSuchGroup { group, .. }) if group == unknown),
            "{}: a group that does not exist is refused as NoSuchGroup; got: {begun:?}",
            fixture.case
        );
    }
    fixture.close().await;
}

/// The id of a history is the same on all nodes and after a restart, and differs between clusters.
///
/// The case skips a replicator that has no such id.
pub async fn history_id_tells_clusters_apart<F: ReplicatorFactory>(factory: &F) {
    let mut other = None;
    for _ in 0..2 {
        let fixture = Fixture::open("history_id_tells_clusters_apart", factory).await;
        let id = match fixture.node(0).admin().history_id(WAIT).await {
            Ok(id) => id,
            Err(ReadError::NoHistoryId) => return fixture.skip("id of its history").await,
            Err(error) => panic!("{}: a node reports the id; got: {error}", fixture.case),
        };
        assert_ne!(other.replace(id), Some(id), "{}: each cluster has its own id", fixture.case);
        fixture.accept_many(fixture.session().await, 1, 2).await;
        fixture.cluster.restart(0).await;
        for node in fixture.nodes() {
            fixture.ready(&node).await;
            assert_eq!(
                node.admin().history_id(WAIT).await,
                Ok(id),
                "{}: the id stays",
                fixture.case
            );
        }
        fixture.close().await;
    }
}
