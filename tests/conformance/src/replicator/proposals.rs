//! Proposals: acceptance, order, exactly once, rejections, refusals, deadlines.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_replicator::limits::{
    FRAME_BYTES_MAX, PROPOSE_MANY_MAX, REPLY_KEPT_BYTES_MAX, SESSION_UNSETTLED_MAX,
};
use quorate_replicator::{
    Consistency, Cursor, Decision, Frame, FrameId, LogTime, ProposeError, ReadError, Rejection,
    Reply, Resource, Scope, SessionId,
};

use super::factory::ReplicatorFactory;
use super::fixture::{Fixture, WAIT};
use super::journal::{count, long_reply, reply};
use crate::eventually::{TIMEOUT, within};

/// The timeout for calls that are expected to time out.
const SHORT: Duration = Duration::from_millis(50);

/// An accepted frame has been applied on the answering node, and carries the state machine's reply.
pub async fn accepted_means_applied<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("accepted_means_applied", factory).await;
    let session = fixture.session().await;
    let mut last = None;
    for serial in 1..=20 {
        let payload = Bytes::from(format!("payload {serial}"));
        let node = serial as usize;
        let frame = fixture.frame(session, serial, payload.clone());
        let id = frame.id;
        let commit = fixture.accept(node, frame).await;
        assert_eq!(
            commit.reply,
            Reply::Known(reply(serial, &payload)),
            "{}: Accept must carry the state machine's reply",
            fixture.case
        );
        assert!(
            fixture.journals.holds(id, commit.position),
            "{}: an accepted frame has been applied at its position",
            fixture.case
        );
        let local = fixture.node(node);
        let reached = local.read_barrier(&fixture.shard, Consistency::Local, WAIT).await;
        let reached = reached.map(|position| (position.epoch, position.index));
        assert!(
            reached.as_ref().is_ok_and(|reached| {
                *reached >= (commit.position.epoch, commit.position.index)
            }),
            "{}: an accepted frame has been applied on the answering node; accepted at {}, \
             applied up to {reached:?}",
            fixture.case,
            commit.position
        );
        assert!(
            last < Some(commit.position),
            "{}: a frame proposed after the answer to another comes after it",
            fixture.case
        );
        assert_eq!(
            commit.position.group,
            fixture.node(0).group(&fixture.shard),
            "{}: a frame is decided by the group of its shard",
            fixture.case
        );
        last = Some(commit.position);
    }
    fixture.close().await;
}

/// With eight concurrent proposers across all nodes, every subscriber sees the same frames in
/// position order.
pub async fn concurrent_proposers_share_one_order<F: ReplicatorFactory>(factory: &F) {
    const PROPOSERS: u64 = 8;
    const FRAMES: u64 = 50;
    let fixture = Fixture::open("concurrent_proposers_share_one_order", factory).await;
    let mut subscribers = Vec::new();
    for node in 0..fixture.nodes().len() {
        subscribers.push(fixture.subscribe(node, Scope::All, Cursor::beginning()).await);
    }
    let mut proposers = tokio::task::JoinSet::new();
    for proposer in 0..PROPOSERS {
        let session = fixture.session().await;
        let node = fixture.node(proposer as usize);
        let frames: Vec<_> = (1..=FRAMES)
            .map(|serial| fixture.frame(session, serial, format!("{proposer} {serial}")))
            .collect();
        proposers.spawn(async move {
            let mut positions = Vec::new();
            for frame in frames {
                let id = frame.id;
                match tokio::time::timeout(TIMEOUT, node.propose(frame, WAIT)).await {
                    Ok(Ok(Decision::Accept(commit))) => positions.push((commit.position, id)),
                    other => return Err(format!("frame {id} got {other:?}")),
                }
            }
            Ok(positions)
        });
    }
    let mut answered = Vec::new();
    let clause = fixture.clause("concurrent proposals are answered");
    while let Some(positions) = proposers.join_next().await {
        match positions.expect("a proposer does not panic") {
            Ok(positions) => {
                assert!(
                    positions.is_sorted_by(|a, b| a.0 < b.0),
                    "{}: a frame proposed after the answer to another comes after it",
                    fixture.case
                );
                answered.extend(positions);
            }
            Err(problem) => panic!("{clause}, accepted: {problem}"),
        }
    }
    answered.sort();
    for (node, (_, collector)) in subscribers.iter().enumerate() {
        let got = collector.wait(fixture.case, answered.len()).await;
        assert!(
            got == answered,
            "{}: subscribers on all nodes see the accepted frames, in the order of positions; \
             node {node} differs",
            fixture.case
        );
    }
    fixture.close().await;
}

/// A retry on any node returns the frame's original position and reply, and has no effect.
pub async fn retried_frame_is_applied_once<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("retried_frame_is_applied_once", factory).await;
    let session = fixture.session().await;
    let (subscription, collector) = fixture.subscribe(0, Scope::All, Cursor::beginning()).await;
    let frame = fixture.frame(session, 1, "once");
    let first = fixture.accept(0, frame.clone()).await;
    for node in 0..4 {
        let again = fixture.accept(node, frame.clone()).await;
        assert_eq!(
            again, first,
            "{}: a repeated frame returns its first position and reply",
            fixture.case
        );
    }
    // Propose the same frame concurrently on all nodes, before any answer exists.
    let frame = fixture.frame(session, 2, "at once");
    let mut proposals = tokio::task::JoinSet::new();
    for node in 0..8 {
        let (node, frame) = (fixture.node(node), frame.clone());
        proposals.spawn(async move { node.propose(frame, WAIT).await });
    }
    let mut commits = Vec::new();
    while let Some(decision) = proposals.join_next().await {
        match decision.expect("a proposer does not panic") {
            Ok(Decision::Accept(commit)) => commits.push(commit),
            other => {
                panic!(
                    "{}: a frame repeated concurrently is accepted; got: {other:?}",
                    fixture.case
                )
            }
        }
    }
    assert!(
        commits.iter().all(|commit| *commit == commits[0]),
        "{}: a repeated frame returns its first position and reply: {commits:?}",
        fixture.case
    );
    // Propose the same frame twice in one call.
    let frame = fixture.frame(session, 3, "twice");
    let node = fixture.node(0);
    let both = node.propose_many(vec![frame.clone(), frame], WAIT).await;
    assert!(
        matches!(both.as_deref(), Ok([Decision::Accept(a), Decision::Accept(b)]) if a == b),
        "{}: a frame that is repeated in one call is applied once: {both:?}",
        fixture.case
    );
    let after = fixture.accept(0, fixture.frame(session, 4, "after")).await;
    assert_eq!(
        count(&after),
        Some(4),
        "{}: the state machine does not apply duplicate frames",
        fixture.case
    );
    let got = collector.wait(fixture.case, 4).await;
    assert_eq!(got.len(), 4, "{}: repetitions are not delivered to subscribers", fixture.case);
    drop(subscription);
    fixture.close().await;
}

/// Reusing an id for a different payload is always rejected, and the original decision stands.
pub async fn a_reused_id_is_rejected<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_reused_id_is_rejected", factory).await;
    let session = fixture.session().await;
    let first = fixture.accept(0, fixture.frame(session, 1, "first")).await;
    for node in 0..3 {
        let decision = fixture.propose(node, fixture.frame(session, 1, "second")).await;
        assert_eq!(
            decision,
            Ok(Decision::Reject(Rejection::IdReused)),
            "{}: an id with another payload is rejected as IdReused",
            fixture.case
        );
        let again = fixture.accept(node, fixture.frame(session, 1, "first")).await;
        assert_eq!(again, first, "{}: the first decision for an id must be final", fixture.case);
    }
    fixture.close().await;
}

/// A frame is refused without effect if its session is unknown or ended, or its serial is settled.
pub async fn frame_of_an_ended_session_is_refused<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("frame_of_an_ended_session_is_refused", factory).await;
    let refused = async |what: &str, frame: Frame| {
        let id = frame.id;
        for node in 0..fixture.nodes().len() {
            let decision = fixture.propose(node, frame.clone()).await;
            assert_eq!(
                decision,
                Err(ProposeError::SessionEnded),
                "{}: {what} is refused as SessionEnded",
                fixture.case
            );
        }
        id
    };
    let unopened = SessionId::new(fastrand::u128(..).to_be_bytes());
    let id = refused("a session that was never opened", fixture.frame(unopened, 1, "x")).await;
    assert!(fixture.journals.lacks(id), "{}: SessionEnded does nothing", fixture.case);

    let session = fixture.session().await;
    for serial in 1..=4 {
        fixture.accept(0, fixture.frame(session, serial, "x")).await;
    }
    // A node that has not applied the settling or closing frame may validly return the original
    // decision, so wait for all nodes.
    let everywhere = async || {
        for node in fixture.nodes() {
            let applied = node.read_barrier(&fixture.shard, Consistency::Linearizable, WAIT).await;
            assert!(applied.is_ok(), "{}: an accepted frame is applied everywhere", fixture.case);
        }
    };
    let settling = Frame { settled: 4, ..fixture.frame(session, 5, "x") };
    fixture.accept(0, settling).await;
    everywhere().await;
    for serial in 1..=3 {
        refused("a serial below settled", fixture.frame(session, serial, "x")).await;
    }
    // A serial that was settled without ever being proposed is refused, too.
    let settling = Frame { settled: 10, ..fixture.frame(session, 10, "x") };
    fixture.accept(0, settling).await;
    everywhere().await;
    let id = refused("a serial below settled", fixture.frame(session, 7, "x")).await;
    assert!(fixture.journals.lacks(id), "{}: SessionEnded does nothing", fixture.case);
    fixture.accept(0, fixture.frame(session, 10, "x")).await;

    let closing = Frame::close_session(session, fixture.shard.clone());
    fixture.accept(0, closing).await;
    everywhere().await;
    let id = refused("a session that was closed", fixture.frame(session, 11, "x")).await;
    assert!(fixture.journals.lacks(id), "{}: SessionEnded does nothing", fixture.case);
    refused("a session that was closed", fixture.frame(session, 10, "x")).await;
    // A duplicate opening frame must not revive the session, or settled frames could apply again.
    let opening = Frame::open_session(session, fixture.shard.clone());
    refused("the opening of a session that was closed", opening).await;
    let again = fixture.frame(session, 1, "x");
    refused("a session that was closed", again).await;
    fixture.close().await;
}

/// A reply that is too long to retain is returned once. A retry gets `Reply::Forgotten`.
pub async fn a_long_reply_is_forgotten<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_long_reply_is_forgotten", factory).await;
    let session = fixture.session().await;
    for (serial, bytes) in [(1, REPLY_KEPT_BYTES_MAX), (2, REPLY_KEPT_BYTES_MAX + 1)] {
        let frame = fixture.frame(session, serial, long_reply(bytes));
        let first = fixture.accept(0, frame.clone()).await;
        assert_eq!(
            first.reply.bytes().map(Bytes::len),
            Some(bytes),
            "{}: the first proposer gets the whole reply, however long",
            fixture.case
        );
        // Wait first: a node that has not applied the frame yet would still return the full reply.
        let applied =
            fixture.node(1).read_barrier(&fixture.shard, Consistency::Linearizable, WAIT).await;
        assert!(applied.is_ok(), "{}: an accepted frame is applied everywhere", fixture.case);
        let again = fixture.accept(1, frame).await;
        assert_eq!(again.position, first.position, "{}: the position is kept", fixture.case);
        let expected = if bytes > REPLY_KEPT_BYTES_MAX { Reply::Forgotten } else { first.reply };
        assert!(
            again.reply == expected,
            "{}: on a retry, replies up to REPLY_KEPT_BYTES_MAX are kept and longer ones are \
             Forgotten; violated for a reply of {bytes} bytes",
            fixture.case
        );
    }
    fixture.close().await;
}

/// A session holds a limited number of decided but unsettled serials. Settling frees room.
pub async fn unsettled_serials_are_bounded<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("unsettled_serials_are_bounded", factory).await;
    let session = fixture.session().await;
    let limit = SESSION_UNSETTLED_MAX as u64;
    let frames = (1..=limit).map(|serial| fixture.frame(session, serial, "x")).collect();
    let decisions = fixture.node(0).propose_many(frames, WAIT).await;
    assert!(
        decisions.as_ref().is_ok_and(|all| {
            all.iter().all(|decision| matches!(decision, Decision::Accept(_)))
        }),
        "{}: SESSION_UNSETTLED_MAX serials of a session may be unsettled",
        fixture.case
    );
    let over = fixture.propose(0, fixture.frame(session, limit + 1, "x")).await;
    assert_eq!(
        over,
        Err(ProposeError::Overloaded { resource: Resource::Unsettled, limit }),
        "{}: one more unsettled serial is refused as Overloaded",
        fixture.case
    );
    fixture.accept(0, fixture.frame(session, 1, "x")).await;
    let settled = Frame { settled: 2, ..fixture.frame(session, limit + 1, "x") };
    fixture.accept(0, settled).await;
    fixture.close().await;
}

/// A frame whose `valid_until` has passed in log time is rejected, and so is every retry.
pub async fn a_late_frame_is_rejected_as_expired<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_late_frame_is_rejected_as_expired", factory).await;
    let session = fixture.session().await;
    // Log time advances with proposals, and must be above zero before a frame can be late.
    let mut serial = 0;
    let clause = fixture.clause("log time advances as batches are decided");
    within(&clause, async {
        loop {
            serial += 1;
            fixture
                .accept(0, Frame { settled: serial, ..fixture.frame(session, serial, "tick") })
                .await;
            let group = fixture.node(0).group(&fixture.shard);
            let status = fixture.node(0).status();
            let status = status.groups.iter().find(|status| status.group == group);
            if status.is_some_and(|status| status.log_time > LogTime::ZERO) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    let late =
        Frame { valid_until: Some(LogTime::ZERO), ..fixture.frame(session, serial + 1, "late") };
    for node in 0..3 {
        let decision = fixture.propose(node, late.clone()).await;
        assert_eq!(
            decision,
            Ok(Decision::Reject(Rejection::Expired)),
            "{}: a frame is rejected as Expired once its valid_until has passed, every time it is \
             proposed",
            fixture.case
        );
    }
    assert!(fixture.journals.lacks(late.id), "{}: a rejected frame is never applied", fixture.case);
    let known = fixture.node(0).decision(&fixture.shard, late.id, WAIT).await;
    assert_eq!(
        known,
        Ok(Decision::Reject(Rejection::Expired)),
        "{}: a rejection is recorded under its id",
        fixture.case
    );
    let in_time = Frame {
        valid_until: Some(LogTime::from_ms(u64::MAX)),
        ..fixture.frame(session, serial + 2, "in time")
    };
    fixture.accept(0, in_time).await;
    fixture.close().await;
}

/// A payload at the size limit is accepted. A larger one is refused, and the error gives its size.
pub async fn a_frame_too_large_is_refused<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_frame_too_large_is_refused", factory).await;
    let session = fixture.session().await;
    for node in 0..fixture.nodes().len() {
        let frame = fixture.frame(session, 1, vec![1; FRAME_BYTES_MAX + 1]);
        let id = frame.id;
        let refused = fixture.propose(node, frame).await;
        assert!(
            matches!(
                refused,
                Err(ProposeError::TooLarge { size, limit, .. })
                    if size > limit && limit >= FRAME_BYTES_MAX
            ),
            "{}: a payload over FRAME_BYTES_MAX is refused as TooLarge with its size; got: \
             {refused:?}",
            fixture.case
        );
        assert!(fixture.journals.lacks(id), "{}: a refused frame does nothing", fixture.case);
    }
    fixture.accept(0, fixture.frame(session, 2, vec![1; FRAME_BYTES_MAX])).await;
    fixture.close().await;
}

/// A frame that settles its own serial is refused as invalid.
pub async fn frame_that_settles_itself_is_refused<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("frame_that_settles_itself_is_refused", factory).await;
    let session = fixture.session().await;
    let frame = Frame { settled: 3, ..fixture.frame(session, 2, "x") };
    let id = frame.id;
    for node in 0..fixture.nodes().len() {
        let refused = fixture.propose(node, frame.clone()).await;
        assert!(
            matches!(refused, Err(ProposeError::Invalid { .. })),
            "{}: a frame that settles its own serial is refused as Invalid; got: {refused:?}",
            fixture.case
        );
    }
    assert!(fixture.journals.lacks(id), "{}: a refused frame does nothing", fixture.case);
    fixture.accept(0, fixture.frame(session, 2, "x")).await;
    fixture.close().await;
}

/// The serials that open and close a session take no payload, because no state machine gets it.
pub async fn payload_on_a_session_serial_is_refused<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("payload_on_a_session_serial_is_refused", factory).await;
    let session = fixture.session().await;
    for serial in [FrameId::OPEN, FrameId::CLOSE] {
        let refused = fixture.propose(0, fixture.frame(session, serial, "x")).await;
        assert!(
            matches!(refused, Err(ProposeError::Invalid { .. })),
            "{}: a payload on serial {serial} is refused as Invalid; got: {refused:?}",
            fixture.case
        );
    }
    fixture.accept(0, fixture.frame(session, 1, "x")).await;
    fixture.close().await;
}

/// The frames of one call are decided and answered in order, each with its own decision.
pub async fn frames_of_one_call_keep_their_order<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("frames_of_one_call_keep_their_order", factory).await;
    let session = fixture.session().await;
    let used = fixture.accept(0, fixture.frame(session, 1, "used")).await;
    let nodes = fixture.nodes().len() as u64;
    // All serials stay unsettled, because serial 1 is reused below.
    let each = 300.min(1000 / nodes);
    let reused = each as usize / 2;
    for node in 0..nodes {
        let first = 2 + node * each;
        let mut frames: Vec<_> = (first..first + each)
            .map(|serial| fixture.frame(session, serial, format!("{serial}")))
            .collect();
        // One frame is rejected, which must not affect the others.
        frames[reused] = fixture.frame(session, 1, "used for something else");
        let proposer = fixture.node(node as usize);
        let proposing = proposer.propose_many(frames, WAIT);
        let decisions = within(&fixture.clause("propose_many returns"), proposing).await;
        let decisions = match decisions {
            Ok(decisions) => decisions,
            Err(error) => panic!("{}: valid frames are admitted: {error}", fixture.case),
        };
        assert_eq!(decisions.len() as u64, each, "{}: each frame is answered", fixture.case);
        let mut last = used.position;
        let mut applied = 1 + node * (each - 1);
        for (i, decision) in decisions.into_iter().enumerate() {
            match decision {
                Decision::Reject(Rejection::IdReused) if i == reused => {}
                Decision::Accept(commit) if i != reused => {
                    applied += 1;
                    assert!(
                        commit.position > last && count(&commit) == Some(applied),
                        "{}: frames of one call are decided and answered in their order; the one \
                         at {i} is not",
                        fixture.case
                    );
                    last = commit.position;
                }
                other => panic!(
                    "{}: each frame of a call is decided by itself; the one at {i} got {other:?}",
                    fixture.case
                ),
            }
        }
    }
    fixture.close().await;
}

/// Independent frames each get the result that a call of their own would get.
pub async fn independent_frames_are_answered_separately<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("independent_frames_are_answered_separately", factory).await;
    let session = fixture.session().await;
    let frame = |serial, payload: &'static str| fixture.frame(session, serial, payload);
    let earlier = fixture.accept(0, frame(1, "earlier")).await;
    let frames = vec![
        frame(2, "good"),
        Frame { settled: 9, ..frame(3, "invalid") },
        frame(1, "earlier"),
        fixture.frame(SessionId::new([0xee; 16]), 1, "of no session"),
        frame(4, "good"),
    ];
    let mut results = fixture.node(0).propose_each(frames, WAIT).concat().await;
    results.sort_by_key(|(index, _)| *index);
    let fits = matches!(
        &results[..],
        [
            (0, Ok(Decision::Accept(_))),
            (1, Err(ProposeError::Invalid { .. })),
            (2, Ok(Decision::Accept(repeated))),
            (3, Err(ProposeError::SessionEnded)),
            (4, Ok(Decision::Accept(_))),
        ] if repeated.position == earlier.position
    );
    assert!(fits, "{}: each frame has its own result; got: {results:?}", fixture.case);
    fixture.close().await;
}

/// A call is refused as a whole if it has too many frames, or any frame that cannot be admitted.
pub async fn a_batch_too_large_is_refused_whole<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("a_batch_too_large_is_refused_whole", factory).await;
    let session = fixture.session().await;
    let good = |serial| fixture.frame(session, serial, "good");
    let bad = fixture.frame(session, 3, vec![0; FRAME_BYTES_MAX + 1]);
    let nonsense = Frame { settled: 9, ..good(3) };
    let too_many = (1..=PROPOSE_MANY_MAX as u64 + 1).map(good).collect();
    for (what, frames) in [
        ("a frame that is too large", vec![good(1), good(2), bad, good(4)]),
        // The suffix "invalid" is matched below and must not change.
        ("a frame that is invalid", vec![good(1), good(2), nonsense, good(4)]),
        ("more than PROPOSE_MANY_MAX frames", too_many),
    ] {
        let refused = fixture.node(0).propose_many(frames, WAIT).await;
        let fits = match &refused {
            Err(ProposeError::Invalid { .. }) => what.ends_with("invalid"),
            Err(ProposeError::TooLarge { .. }) => !what.ends_with("invalid"),
            _ => false,
        };
        assert!(
            fits,
            "{}: a call with {what} is refused with the matching error; got: {:?}",
            fixture.case,
            refused.map(|decisions| decisions.len())
        );
    }
    let after = fixture.accept(0, fixture.frame(session, 5, "after")).await;
    assert_eq!(
        count(&after),
        Some(1),
        "{}: frames of one call are admitted all or none",
        fixture.case
    );
    fixture.close().await;
}

/// On a stalled node a proposal returns `Timeout` by its deadline, and the frame can be retried.
pub async fn stalled_proposal_times_out_by_its_deadline<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("stalled_proposal_times_out_by_its_deadline", factory).await;
    let session = fixture.session().await;
    if !fixture.cluster.stall(0, true).await {
        return fixture.skip("stall").await;
    }
    let node = fixture.node(0);
    let frame = fixture.frame(session, 1, "waits");
    let clause = fixture.clause("a call returns by its deadline when nothing can be decided");
    let timeout = within(&clause, node.propose(frame.clone(), SHORT)).await;
    assert_eq!(timeout, Ok(Decision::Timeout), "{clause}, with Timeout");
    let many = vec![frame.clone(), fixture.frame(session, 2, "waits as well")];
    let timeouts = within(&clause, node.propose_many(many.clone(), SHORT)).await;
    assert_eq!(timeouts, Ok(vec![Decision::Timeout; 2]), "{clause}, with Timeout");
    let decision = within(&clause, node.decision(&fixture.shard, frame.id, SHORT)).await;
    assert_eq!(decision, Err(ReadError::Timeout), "{clause}: decision");
    let barrier = node.read_barrier(&fixture.shard, Consistency::Linearizable, SHORT);
    assert_eq!(within(&clause, barrier).await, Err(ReadError::Timeout), "{clause}: read_barrier");
    let local = node.read_barrier(&fixture.shard, Consistency::Local, SHORT);
    let local = within(&clause, local).await;
    assert!(local.is_ok(), "{}: a local read needs no other node; got: {local:?}", fixture.case);
    // A cancelled proposal must not block later ones.
    {
        let abandoned = node.propose(fixture.frame(session, 3, "abandoned"), WAIT);
        let abandoned = tokio::time::timeout(Duration::from_millis(1), abandoned).await;
        assert!(abandoned.is_err(), "{}: nothing is decided while stalled", fixture.case);
    }

    fixture.cluster.stall(0, false).await;
    for frame in many {
        fixture.accept(0, frame).await;
    }
    fixture.accept(0, fixture.frame(session, 3, "abandoned")).await;
    let after = fixture.accept(0, fixture.frame(session, 4, "after")).await;
    assert_eq!(
        count(&after),
        Some(4),
        "{}: a frame that timed out and is proposed again is applied once",
        fixture.case
    );
    let id = FrameId { session, serial: 1 };
    let known = node.decision(&fixture.shard, id, WAIT).await;
    assert!(
        matches!(known, Ok(Decision::Accept(_))),
        "{}: a frame that timed out can be queried later; got: {known:?}",
        fixture.case
    );
    fixture.close().await;
}
