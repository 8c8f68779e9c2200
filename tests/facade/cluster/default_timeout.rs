//! Every call without an explicit timeout has the same one.

use quorate::events::Append;
use quorate::kv::{Op, PutOptions, ReadOptions};
use quorate::limits::DEFAULT_TIMEOUT;
use quorate::{Decision, Proposal};
use tokio::time::Instant;

use super::{id, nodes, raft, shard};

#[tokio::test(start_paused = true)]
async fn calls_without_a_quorum_end_at_the_default_timeout() {
    let cluster = raft("").await;
    let [_, node] = nodes(&cluster);
    cluster.partition(&[id(node)]);
    let (shard, began) = (shard(), Instant::now());
    let ended = |has_timed_out: bool| (has_timed_out, began.elapsed().as_secs());
    let proposal = Proposal::new(&shard, Op::put(b"key", b"").encode());
    let event = Append::default().event("created");
    let calls = tokio::join!(
        async {
            ended(matches!(node.replicator().propose(&proposal).await, Ok(Decision::Timeout)))
        },
        async { ended(node.kv().put(&shard, b"key", b"", PutOptions::default()).await.is_err()) },
        async { ended(node.kv().get(&shard, b"key", ReadOptions::default()).await.is_err()) },
        async { ended(node.event_store().append(&shard, "order", None, &event).await.is_err()) },
    );
    assert_eq!(<[_; 4]>::from(calls), [(true, DEFAULT_TIMEOUT.as_secs()); 4]);
}
