//! Kept errors, concurrent writes and dropped sessions never exhaust the sessions of a node.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use quorate::error::ProposeError;
use quorate::kv::{Op, PutOptions, ReadOptions};
use quorate::limits::SESSION_UNSETTLED_MAX;
use quorate::{Attempt, Config, Decision, Node, Session, SessionError, ShardKey};

const TIMEOUT: Duration = Duration::from_secs(600);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

async fn put(node: &Node) -> u64 {
    let options = PutOptions::default().within(TIMEOUT);
    node.kv().put(&shard(), b"key", b"value", options).await.unwrap().revision
}

fn begin(node: &Node, key: &[u8]) -> Attempt {
    node.kv().session().begin(&shard(), Op::put(key, b"value").encode(), None)
}

async fn modified(node: &Node, key: &[u8]) -> u64 {
    let options = ReadOptions::default().within(TIMEOUT);
    node.kv().get(&shard(), key, options).await.unwrap().entry.unwrap().modified
}

/// Fills `count` session ids, each blocked by one of the returned attempts.
fn block_ids(node: &Node, count: usize) -> Vec<Attempt> {
    let attempts = (0..count * SESSION_UNSETTLED_MAX).map(|_| begin(node, b"unused"));
    attempts.filter(|attempt| attempt.frame().id.serial == 1).collect()
}

#[tokio::test]
async fn kept_error_blocks_no_write_and_can_be_resumed() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let session = node.kv().session();
    put(&node).await;
    let attempt = begin(&node, b"kept");
    // The node may answer in time, but the clone holds the serial as the error does.
    let _kept = session.resume(attempt.clone(), Duration::from_nanos(1)).await;
    let writes = SESSION_UNSETTLED_MAX as u64 + 10;
    for _ in 0..writes {
        put(&node).await;
    }
    session.resume(attempt, TIMEOUT).await.unwrap();
    assert_eq!(put(&node).await, writes + 3, "the kept write is applied once");
    node.close().await.unwrap();
}

#[tokio::test]
async fn concurrent_writes_exceed_the_limit_of_one_session_id() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    put(&node).await;
    let count = 3 * SESSION_UNSETTLED_MAX;
    // The oldest write is unanswered until all others are done, however fast the node is.
    let oldest = begin(&node, b"oldest");
    let mut writes = Vec::new();
    for _ in 0..count {
        let mut write = Box::pin(put(&node));
        if poll_fn(|context| Poll::Ready(write.as_mut().poll(context).is_pending())).await {
            writes.push(write);
        }
    }
    for write in writes {
        write.await;
    }
    node.kv().session().resume(oldest, TIMEOUT).await.unwrap();
    assert_eq!(modified(&node, b"oldest").await, count as u64 + 2);
    node.kv().session().close(TIMEOUT).await.unwrap();
    let sessions = || node.status().groups[0].sessions;
    quorate_conformance::until("every id is closed", TIMEOUT, sessions, |open| *open == 0).await;
    node.close().await.unwrap();
}

#[tokio::test]
async fn evicted_attempt_stays_unknown_and_is_not_applied_twice() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let session = node.kv().session();
    let kept = begin(&node, b"kept");
    let id = kept.frame().id;
    session.resume(kept.clone(), TIMEOUT).await.unwrap();
    let _blocking = block_ids(&node, 64);
    put(&node).await;
    match session.resume(kept, TIMEOUT).await {
        Err(SessionError::Unknown { attempt, error: Some(ProposeError::SessionEnded) }) => {
            assert_eq!(attempt.frame().id, id);
        }
        other => panic!("expected an unknown outcome, got {other:?}"),
    }
    assert_eq!(modified(&node, b"kept").await, 1);
    node.close().await.unwrap();
}

#[tokio::test]
async fn evicted_attempt_that_was_never_proposed_is_applied_once() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let session = node.kv().session();
    let kept = begin(&node, b"kept");
    let _blocking = block_ids(&node, 64);
    put(&node).await;
    let id = session.id();
    let first = session.resume(kept.clone(), TIMEOUT).await.unwrap();
    assert_eq!(session.resume(kept, TIMEOUT).await.unwrap(), first);
    assert_eq!(session.id(), id, "the session is still open and stays in use");
    node.close().await.unwrap();
}

#[tokio::test]
async fn dropped_session_ends_unless_the_program_can_still_use_its_id() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let [dropped, attempted, exposed] = [(); 3].map(|()| node.session().unwrap());
    let begin = |session: &Session| session.begin(&shard(), Op::put(b"k", b"v").encode(), None);
    let (kept, shown) = (begin(&attempted), begin(&exposed));
    let frame = shown.frame().clone();
    let first = exposed.resume(shown, TIMEOUT).await.unwrap();
    attempted.resume(kept.clone(), TIMEOUT).await.unwrap();
    dropped.resume(begin(&dropped), TIMEOUT).await.unwrap();
    drop((dropped, attempted, exposed));
    // The put follows the frames that end sessions, and opens the node's own one.
    let others = async || {
        put(&node).await;
        node.status().groups[0].sessions - 1
    };
    assert_eq!(others().await, 2);
    drop(kept);
    assert_eq!(others().await, 1);
    assert_eq!(node.backend().propose(frame, TIMEOUT).await, Ok(Decision::Accept(first)));
    node.close().await.unwrap();
}
