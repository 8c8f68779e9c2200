//! Calls that are abandoned or cannot be answered.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use quorate_host::HostConfig;
use quorate_replicator::{
    Backend, Consistency, Decision, Frame, Health, ProposeError, ReadError, SessionId,
};

use crate::counter::{Counter, frame, shard};
use crate::single::{Storage, open_single};
use crate::stallable::Stallable;

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

/// The timeout of calls that are expected to time out.
const SHORT: Duration = Duration::from_millis(50);

const SESSION: SessionId = SessionId::new([1; 16]);

/// Returns a node in memory with an open session, and the switch that stalls it.
async fn open(config: HostConfig) -> (Arc<dyn Backend>, Stallable) {
    let driver = Stallable::default();
    let node = open_single(driver.clone(), Storage::Memory, config, Counter::default()).await;
    let opened = node.propose(Frame::open_session(SESSION, shard()), LONG).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    (node, driver)
}

fn in_flight(node: &dyn Backend) -> u64 {
    node.status().groups[0].in_flight
}

/// Polls a call once, then drops it.
async fn poll_once<F: Future>(call: F) -> Poll<F::Output> {
    let mut call = Box::pin(call);
    poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await
}

async fn abandon<F: Future>(call: F) {
    assert!(poll_once(call).await.is_pending(), "nothing is answered yet");
}

#[tokio::test]
async fn abandoned_proposals_are_decided_and_leave_nothing() {
    let (node, driver) = open(HostConfig::default()).await;
    driver.0.store(true, Ordering::SeqCst);
    for serial in 1..=100 {
        abandon(node.propose(frame(SESSION, serial, 0, vec![1]), LONG)).await;
    }
    let many = (101..=200).map(|serial| frame(SESSION, serial, 0, vec![1])).collect();
    abandon(node.propose_many(many, LONG)).await;
    // By the time this call returns, the engine thread has dequeued all earlier ones.
    let timeout = node.propose(frame(SESSION, 201, 0, vec![1]), SHORT).await;
    assert_eq!(timeout, Ok(Decision::Timeout));
    assert_eq!(in_flight(&*node), 200, "they wait, and the one that timed out does not");

    driver.0.store(false, Ordering::SeqCst);
    let last = node.propose(frame(SESSION, 202, 0, vec![1]), LONG).await.unwrap();
    let Decision::Accept(commit) = last else { panic!("{last:?}") };
    assert_eq!(commit.reply.bytes().unwrap().as_ref(), 201u64.to_le_bytes(), "each happened once");
    assert_eq!(in_flight(&*node), 0);
}

#[tokio::test]
async fn abandoned_proposals_expire_when_nothing_is_decided() {
    let (node, driver) = open(HostConfig::default()).await;
    driver.0.store(true, Ordering::SeqCst);
    let before = node.status().groups[0].timeouts;
    for serial in 1..=100 {
        // On a busy machine, the call can time out during its first poll.
        let polled = poll_once(node.propose(frame(SESSION, serial, 0, vec![1]), SHORT / 2)).await;
        assert!(matches!(polled, Poll::Pending | Poll::Ready(Ok(Decision::Timeout))), "{polled:?}");
    }
    let timeout = node.propose(frame(SESSION, 101, 0, vec![1]), SHORT).await;
    assert_eq!(timeout, Ok(Decision::Timeout));
    assert_eq!(in_flight(&*node), 0);
    assert_eq!(node.status().groups[0].timeouts - before, 101);
    // The capacity is available again.
    driver.0.store(false, Ordering::SeqCst);
    let accepted = node.propose(frame(SESSION, 102, 0, vec![1]), LONG).await;
    assert!(matches!(accepted, Ok(Decision::Accept(_))), "{accepted:?}");
}

#[tokio::test]
async fn frames_over_the_limit_are_refused_until_the_queue_drains() {
    let mut config = HostConfig::default();
    config.frames_in_flight_max = 10;
    let (node, driver) = open(config).await;
    driver.0.store(true, Ordering::SeqCst);
    for serial in 1..=10 {
        abandon(node.propose(frame(SESSION, serial, 0, vec![1]), LONG)).await;
    }
    let refused = node.propose(frame(SESSION, 11, 0, vec![1]), LONG).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Overloaded { limit: 10, .. }), "{refused:?}");
    assert!(!refused.may_commit());
    driver.0.store(false, Ordering::SeqCst);
    // The read is answered only after the turn that answers the earlier frames.
    node.read_barrier(&shard(), Consistency::Linearizable, LONG).await.unwrap();
    let accepted = node.propose(frame(SESSION, 11, 0, vec![1]), LONG).await;
    assert!(matches!(accepted, Ok(Decision::Accept(_))), "{accepted:?}");
}

#[tokio::test]
async fn closing_fails_all_pending_calls() {
    let (node, driver) = open(HostConfig::default()).await;
    driver.0.store(true, Ordering::SeqCst);
    let mut proposals = Vec::new();
    for serial in 1..=1000 {
        let node = Arc::clone(&node);
        proposals.push(tokio::spawn(async move {
            node.propose(frame(SESSION, serial, 0, vec![1]), LONG).await.map(|one| vec![one])
        }));
    }
    for first in (1001..2000).step_by(100) {
        let node = Arc::clone(&node);
        let many = (first..first + 100).map(|serial| frame(SESSION, serial, 0, vec![1])).collect();
        proposals.push(tokio::spawn(async move { node.propose_many(many, LONG).await }));
    }
    let reader = Arc::clone(&node);
    let read = tokio::spawn(async move {
        reader.read_barrier(&shard(), Consistency::Linearizable, LONG).await
    });
    let timeout = node.propose(frame(SESSION, 2001, 0, vec![1]), SHORT).await;
    assert_eq!(timeout, Ok(Decision::Timeout));
    // Nothing is decided meanwhile, so the count only rises until all calls have begun.
    while in_flight(&*node) < 2000 {
        tokio::task::yield_now().await;
    }

    node.close().await.unwrap();
    for proposal in proposals {
        let ended = proposal.await.unwrap();
        assert_eq!(ended, Err(ProposeError::Closed { submitted: false }));
    }
    assert_eq!(read.await.unwrap(), Err(ReadError::Closed));
    assert_eq!(in_flight(&*node), 0);
    assert_eq!(node.status().health, Health::Closed);
    let late = node.propose(frame(SESSION, 2002, 0, vec![1]), LONG).await;
    assert_eq!(late, Err(ProposeError::Closed { submitted: false }));
}
