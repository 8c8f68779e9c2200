//! A node and its client offer the same `Replicator`.

use std::sync::{Arc, mpsc};

use quorate::kv::Op;
use quorate::{
    Config, Cursor, Decision, ErrorKind, Health, Node, Proposal, ReplicatorExt as _, Scope,
    ShardKey,
};

use crate::signed_access::SigningNode;

fn proposal(operation: &Op<'_>) -> Proposal {
    let proposal = Proposal::new(&ShardKey::new("acme", "orders").unwrap(), operation.encode());
    proposal.within(std::time::Duration::from_secs(60))
}

#[tokio::test]
async fn replicator_keeps_a_dropped_node_running_until_it_is_closed() {
    let replicator = Arc::clone(Node::open(Config::in_memory()).await.unwrap().replicator());
    let put = proposal(&Op::put(b"key", b""));
    replicator.propose(&put).await.unwrap().into_result().unwrap();
    replicator.close().await.unwrap();
    assert_eq!(replicator.status().health, Health::Closed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_and_client_agree_on_decisions_and_call_handlers_at_their_close() {
    let directory = tempfile::tempdir().unwrap();
    let signing = SigningNode::open(directory.path()).await;
    let remote = signing.client("alice", None).await.replicator();
    let both = [remote, Arc::clone(signing.node.replicator())];
    let create = Op::compare_and_swap(b"key", 0, b"");
    let (winner, loser) = (proposal(&create), proposal(&create));
    let mut positions = Vec::new();
    for replicator in &both {
        positions.push(replicator.propose(&winner).await.unwrap().into_result().unwrap().position);
        let lost = replicator.propose(&loser).await.unwrap();
        assert!(
            matches!(&lost, Decision::Reject(why) if why.kind() == ErrorKind::Conflict),
            "{lost:?}"
        );
    }
    assert_eq!(positions[0], positions[1]);

    for (replicator, count) in both.iter().zip([2, 3]) {
        let (sender, calls) = mpsc::channel();
        let record = move |frames: &[_], _: &_| Ok(sender.send(frames.len())?);
        let subscribed = replicator.subscribe_fn(Scope::All, Cursor::beginning(), record);
        let subscription = subscribed.await.unwrap();
        let last = replicator.propose(&proposal(&Op::delete(b"key"))).await.unwrap();
        subscription.wait_handled(last.into_result().unwrap().position).await.unwrap();
        assert_eq!(calls.try_iter().sum::<usize>(), count, "the loser reaches no subscriber");
        replicator.close().await.unwrap();
        subscription.ended().await;
        assert_eq!(calls.try_iter().last(), Some(0));
    }
}
