//! Idempotency keys on a Raft cluster.

use std::sync::Arc;

use quorate::kv::{Op, PutDone, PutOptions, Reply};
use quorate::shard::IdempotencyKey;
use quorate::{Accepted, Bytes, Cursor, GroupId, Handler, HandlerError, Node, Scope};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{MINUTE, nodes, raft, shard};

/// Makes an attempt of the same request, and returns whether it was a repeat.
async fn attempt(node: &Node) -> (PutDone, bool) {
    let kv = node.kv().idempotent(IdempotencyKey::new("ann", b"k", [7; 32], MINUTE).unwrap());
    let done = kv.put(&shard(), b"key", b"value", PutOptions::default().within(MINUTE)).await;
    (done.unwrap(), kv.idempotency_key().unwrap().is_repeat())
}

#[tokio::test(start_paused = true)]
async fn key_moves_with_its_namespace_and_expires_there() {
    let cluster = raft("shard = { groups = 1, added_groups = 1 }").await;
    let [one, two, three] = nodes(&cluster);
    let (first, _) = attempt(one).await;
    two.moves().move_to(&shard(), GroupId::new(1), MINUTE).await.unwrap();
    assert_eq!(attempt(three).await, (first, true));
    tokio::time::sleep(2 * MINUTE).await;
    assert!(!attempt(two).await.1);
}

#[tokio::test(start_paused = true)]
async fn subscriber_gets_the_plain_operation_and_no_repeat() {
    #[derive(Debug)]
    struct Recorder(UnboundedSender<(Bytes, Bytes)>);

    #[async_trait::async_trait]
    impl Handler for Recorder {
        fn wants_replies(&self) -> bool {
            true
        }
        async fn handle_with_cursor(
            &self,
            batch: &[Accepted],
            replies: Option<&[Bytes]>,
            _: &Cursor,
        ) -> Result<(), HandlerError> {
            let replies = replies.unwrap_or_default();
            let mut pairs = batch.iter().map(|it| it.frame.payload.clone()).zip(replies.to_vec());
            pairs.try_for_each(|pair| self.0.send(pair).map_err(HandlerError::new))
        }
    }

    let cluster = raft("").await;
    let [node] = nodes(&cluster);
    // The first write raises the protocol version.
    node.kv().put(&shard(), b"other", b"", PutOptions::default().within(MINUTE)).await.unwrap();
    let (sender, mut frames) = unbounded_channel();
    let handler = Arc::new(Recorder(sender));
    let _subscription = node.backend().subscribe(Scope::All, Cursor::now(), handler).await.unwrap();
    attempt(node).await;
    attempt(node).await;
    node.kv().put(&shard(), b"last", b"", PutOptions::default()).await.unwrap();
    for put in [Op::put(b"key", b"value"), Op::put(b"last", b"")] {
        let (payload, reply) = frames.recv().await.unwrap();
        assert_eq!(payload, put.encode());
        assert!(matches!(Reply::decode(&reply), Ok(Reply::Put { .. })));
    }
}
