//! The cases of [`Replicator`], the layer that applications use above a driver's backend.

use std::sync::{Arc, mpsc};

use quorate_replicator::{Cursor, Decision, Proposal, Replicator, ReplicatorExt as _, Scope};

use super::factory::ReplicatorFactory;
use super::fixture::{Fixture, WAIT};
use crate::eventually::within;

fn replicator(fixture: &Fixture, node: usize) -> Arc<dyn Replicator> {
    <dyn Replicator>::over(fixture.node(node)).expect("the system has a random source")
}

/// A proposal has the same decision on every node, and an equal proposal has its own.
pub async fn repeated_proposal_is_applied_once<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("repeated_proposal_is_applied_once", factory).await;
    let decide = async |node, proposal: &Proposal| match replicator(&fixture, node)
        .propose(proposal)
        .await
    {
        Ok(Decision::Accept(commit)) => commit.position,
        other => panic!("{}: a proposal is accepted; got: {other:?}", fixture.case),
    };
    let [proposal, equal] = [(); 2].map(|()| Proposal::new(&fixture.shard, "x").within(WAIT));
    let first = decide(0, &proposal).await;
    for node in 0..fixture.nodes().len() {
        let again = decide(node, &proposal).await;
        assert_eq!(again, first, "{}: a repeat gets the first decision", fixture.case);
    }
    assert_ne!(decide(0, &equal).await, first, "{}: each proposal has its own id", fixture.case);
    fixture.close().await;
}

/// A handler gets a last call without frames when its node closes.
pub async fn handler_gets_a_last_call_at_a_close<F: ReplicatorFactory>(factory: &F) {
    let fixture = Fixture::open("handler_gets_a_last_call_at_a_close", factory).await;
    let (replicator, (sender, calls)) = (replicator(&fixture, 0), mpsc::channel());
    let proposal = Proposal::new(&fixture.shard, "x").within(WAIT);
    let decision = replicator.propose(&proposal).await.ok().and_then(Decision::accepted);
    let position = decision.expect("a proposal is accepted").position;
    let record = move |_: &[_], cursor: &Cursor| Ok(sender.send(cursor.clone())?);
    let subscribed = replicator.subscribe_fn(Scope::All, Cursor::beginning(), record).await;
    let subscription = subscribed.expect("a new node has all its frames");
    let clause = fixture.clause("a frame is handled");
    within(&clause, subscription.wait_handled(position)).await.expect("the subscription runs");
    calls.try_iter().for_each(drop);
    replicator.close().await.expect("a healthy node closes");
    within(&fixture.clause("a close ends subscriptions"), subscription.ended()).await;
    let is_called = calls.try_iter().last().is_some_and(|cursor| cursor.covers(position));
    assert!(is_called, "{}: a handler gets its cursor when the node closes", fixture.case);
    fixture.close().await;
}
