//! Subscriptions: start positions, scopes and termination.

use std::sync::Arc;

use quorate_replicator::{
    Cursor, Frame, FrameId, Position, Scope, SubscribeError, SubscriptionEnd,
};

use super::collector::Collector;
use super::factory::ReplicatorFactory;
use super::fixture::{Fixture, WAIT, shard};
use crate::eventually::{eventually, within};

/// A subscription delivers exactly the frames after its cursor: the beginning, now, or a position.
pub async fn subscription_starts_after_its_cursor<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("subscription_starts_after_its_cursor", factory).await;
    let session = fixture.session().await;
    let mut commits = fixture.accept_many(session, 1, 20).await;
    let mut subscribers = Vec::new();
    for node in 0..fixture.nodes().len() {
        // Let the node catch up first, or `Cursor::now` would include frames it has yet to apply.
        let barrier = fixture.node(node);
        let level = quorate_replicator::Consistency::Linearizable;
        let reached = barrier.read_barrier(&fixture.shard, level, WAIT).await;
        assert!(reached.is_ok(), "{}: {reached:?}", fixture.case);
        for skipped in [0, 1, 7, 19, 20] {
            let from = match skipped {
                0 => Cursor::beginning(),
                n => Cursor::after([commits[n - 1].position]),
            };
            let subscriber = fixture.subscribe(node, Scope::All, from).await;
            subscribers.push((skipped, subscriber));
        }
        subscribers.push((20, fixture.subscribe(node, Scope::All, Cursor::now()).await));
    }
    commits.extend(fixture.accept_many(session, 21, 20).await);
    let positions: Vec<_> = (1..)
        .zip(&commits)
        .map(|(serial, commit)| (commit.position, FrameId { session, serial }))
        .collect();
    for (skipped, (subscription, collector)) in subscribers {
        let got = collector.wait(fixture.case, positions.len() - skipped).await;
        assert!(
            got == positions[skipped..],
            "{}: a subscription delivers exactly the frames after its cursor; the one after \
             {skipped} frames gave {got:?}",
            fixture.case
        );
        let last = positions[39].0;
        let clause = fixture.clause("the cursor of a subscription tracks the handled frames");
        let seen = || subscription.cursor().position(last.group);
        eventually(&clause, || seen() >= Some(last)).await;
    }
    fixture.close().await;
}

/// A subscription delivers exactly the frames in its scope.
pub async fn subscription_delivers_only_its_scope<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("subscription_delivers_only_its_scope", factory).await;
    // Names that are prefixes of one another must not be mixed up.
    let shards = [
        shard("acme", "orders"),
        shard("acme", "orders2"),
        shard("acme2", "orders"),
        shard("other", "acme"),
    ];
    let session = fixture.session().await;
    for shard in &shards {
        fixture.accept(0, Frame::open_session(session, shard.clone())).await;
    }
    let group = fixture.node(0).group(&shards[0]);
    let scopes = [
        Scope::All,
        Scope::Group(group),
        Scope::Org("acme".into()),
        Scope::Shard(shards[0].clone()),
        Scope::Shard(shard("acme", "empty")),
    ];
    let mut live = Vec::new();
    for scope in &scopes {
        live.push(fixture.subscribe(0, scope.clone(), Cursor::beginning()).await);
    }
    let mut positions = Vec::new();
    for serial in 1..=40 {
        let shard = &shards[serial as usize % shards.len()];
        let id = FrameId { session, serial };
        let commit = fixture.accept(0, Frame::new(id, shard.clone(), "x")).await;
        positions.push((commit.position, id, shard));
    }
    for (scope, (_, live)) in scopes.iter().zip(&live) {
        let expected: Vec<_> = positions
            .iter()
            .filter(|(position, _, shard)| scope.holds(position.group, shard))
            .map(|(position, id, _)| (*position, *id))
            .collect();
        let (_late, late) = fixture.subscribe(0, scope.clone(), Cursor::beginning()).await;
        for collector in [live, &late] {
            let mut got = collector.wait(fixture.case, expected.len()).await;
            // Frames of different groups are unordered.
            got.sort();
            assert!(
                got == expected,
                "{}: the scope {scope:?} must deliver exactly its frames; got {} \
                 of {}",
                fixture.case,
                got.len(),
                expected.len()
            );
        }
    }
    fixture.close().await;
}

/// A handler error ends the subscription with a cursor after the last handled frame. Resuming from
/// that cursor misses nothing.
pub async fn handler_error_returns_a_resumable_cursor<F: ReplicatorFactory>(factory: &F) {
    fails_at(factory, Cursor::beginning(), 11).await;
    // The final cursor must be a concrete position: resuming from "now" would miss frames.
    fails_at(factory, Cursor::now(), 1).await;
}

async fn fails_at<F: ReplicatorFactory>(factory: &F, from: Cursor, frame: usize) {
    let fixture = Fixture::open("handler_error_returns_a_resumable_cursor", factory).await;
    let session = fixture.session().await;
    let group = fixture.node(0).group(&fixture.shard);
    let failing = Arc::new(Collector::failing_at(frame));
    let subscription = fixture.subscribe_with(0, Scope::All, from, &failing).await;
    let commits = fixture.accept_many(session, 1, 20).await;
    let end =
        within(&fixture.clause("a handler's error ends the subscription"), subscription.ended())
            .await;
    let SubscriptionEnd::Failed { cursor, error } = &end else {
        panic!("{}: a handler's error ends its subscription as Failed; got: {end:?}", fixture.case)
    };
    assert!(
        error.contains("the collector failed on purpose"),
        "{}: the end carries the handler's error message; got: {error}",
        fixture.case
    );
    let handled = failing.count();
    let last = handled.checked_sub(1).map(|last| commits[last].position);
    let at = cursor.position(group);
    let next = commits[handled].position;
    assert!(
        at >= last && at < Some(next),
        "{}: the final cursor covers the handled frames, but not the failed ones; it is {cursor} \
         after {last:?} and before {next}",
        fixture.case
    );
    assert_eq!(subscription.ended().await, end, "{}: ended() is repeatable", fixture.case);
    let calls = failing.calls();
    let (_resumed, rest) = fixture.subscribe(0, Scope::All, cursor.clone()).await;
    let mut got = failing.positions();
    got.extend(rest.wait(fixture.case, 20 - handled).await);
    assert_eq!(
        got.iter().map(|(position, _)| *position).collect::<Vec<_>>(),
        commits.iter().map(|commit| commit.position).collect::<Vec<_>>(),
        "{}: resuming at the final cursor neither repeats nor misses a frame",
        fixture.case
    );
    assert_eq!(failing.calls(), calls, "{}: no call follows the end", fixture.case);
    fixture.close().await;
}

/// Cancelling or dropping a subscription stops handler calls, and its cursor can be used to resume.
pub async fn a_cancelled_subscription_ends<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_cancelled_subscription_ends", factory).await;
    let session = fixture.session().await;
    let (subscription, collector) = fixture.subscribe(0, Scope::All, Cursor::beginning()).await;
    fixture.accept_many(session, 1, 10).await;
    collector.wait(fixture.case, 10).await;
    subscription.cancel();
    subscription.cancel();
    let end = within(&fixture.clause("a cancelled subscription ends"), subscription.ended()).await;
    let SubscriptionEnd::Cancelled { cursor } = end else {
        panic!("{}: a cancelled subscription ends as Cancelled; got: {end:?}", fixture.case)
    };
    let calls = collector.calls();

    let (dropped, of_dropped) = fixture.subscribe(0, Scope::All, Cursor::beginning()).await;
    of_dropped.wait(fixture.case, 10).await;
    drop(dropped);
    let clause = fixture.clause("a dropped subscription releases its handler");
    eventually(&clause, || Arc::strong_count(&of_dropped) == 1).await;

    fixture.accept_many(session, 11, 10).await;
    let (_resumed, rest) = fixture.subscribe(0, Scope::All, cursor).await;
    let serials: Vec<_> =
        rest.wait(fixture.case, 10).await.iter().map(|(_, id)| id.serial).collect();
    assert_eq!(
        serials,
        (11..=20).collect::<Vec<_>>(),
        "{}: resuming at the final cursor neither repeats nor misses a frame",
        fixture.case
    );
    assert_eq!(collector.calls(), calls, "{}: no call begins after the end", fixture.case);
    assert_eq!(of_dropped.count(), 10, "{}: no call begins after the end", fixture.case);
    fixture.close().await;
}

/// A stalled handler blocks neither proposals nor other subscribers, and later receives all frames.
pub async fn a_stalled_handler_blocks_nobody<F: ReplicatorFactory>(factory: &F) {
    const FRAMES: u64 = 500;
    let fixture = Fixture::open("a_stalled_handler_blocks_nobody", factory).await;
    let session = fixture.session().await;
    let stalled = Arc::new(Collector::default());
    stalled.stall(true);
    let _stalled = fixture.subscribe_with(0, Scope::All, Cursor::beginning(), &stalled).await;
    let (_free, free) = fixture.subscribe(0, Scope::All, Cursor::beginning()).await;
    for first in (1..=FRAMES).step_by(100) {
        let frames = (first..first + 100)
            .map(|serial| Frame { settled: first, ..fixture.frame(session, serial, "x") })
            .collect();
        let clause = fixture.clause("a stalled handler must not block proposals");
        let decisions = within(&clause, fixture.node(0).propose_many(frames, WAIT)).await;
        assert!(decisions.is_ok(), "{clause}: {decisions:?}");
    }
    let positions = free.wait(fixture.case, FRAMES as usize).await;
    assert_eq!(positions.len(), FRAMES as usize, "{}: each frame once", fixture.case);
    assert!(
        stalled.count() == 0 && stalled.calls() <= 1,
        "{}: handler calls never overlap",
        fixture.case
    );
    stalled.stall(false);
    let got = stalled.wait(fixture.case, FRAMES as usize).await;
    assert!(got == positions, "{}: a resumed handler receives every frame once", fixture.case);
    fixture.close().await;
}

/// A cursor beyond the group's position is refused, and the error reports both positions.
pub async fn a_cursor_ahead_is_refused<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_cursor_ahead_is_refused", factory).await;
    let session = fixture.session().await;
    let commit = fixture.accept(0, fixture.frame(session, 1, "x")).await;
    for asked in [
        Position { index: commit.position.index + 1_000_000, ..commit.position },
        Position { epoch: commit.position.epoch + 1, ..commit.position },
    ] {
        let handler = Arc::new(Collector::default());
        let ahead = fixture.node(0).subscribe(Scope::All, Cursor::after([asked]), handler).await;
        assert!(
            matches!(
                ahead,
                Err(SubscribeError::Ahead { asked: named, reached })
                    if named == asked && reached >= commit.position && reached < asked
            ),
            "{}: a cursor that the group has not reached is refused as Ahead; got: {ahead:?}",
            fixture.case
        );
    }
    fixture.close().await;
}
