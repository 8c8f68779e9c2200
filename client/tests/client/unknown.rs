//! Unknown outcomes: a refused retry says nothing about an earlier attempt whose answer was lost.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream;
use quorate_client::{Client, ClientConfig, Service};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_conformance::until;
use quorate_replicator::{
    Accepted, AdminError, Backend, Bytes, ClusterId, Commit, Cursor, Decision, Durability,
    EventStream, Frame, FrameId, GroupId, GroupStatus, Handler, HandlerError, Health, MemberChange,
    NodeId, Position, ProposeError, Reply, Resource, Role, Scope, Session, SessionId, ShardKey,
    Status, SubscribeError, Subscription, SubscriptionControl, SubscriptionEnd, Transport as _,
};
use quorate_shard::Shards;
use quorate_transport_quic::{Authority, Issued, NetworkConfig, QuicTransport, Subject, Validity};
use tokio::sync::Notify;

use crate::no_peers::NoPeers;

const CLUSTER: ClusterId = ClusterId::new([7; 16]);
const WITHIN: Duration = Duration::from_secs(20);

/// A node's scripted response to a proposal.
#[derive(Clone, Debug)]
enum Action {
    /// Receives the proposal, and never answers.
    Swallow,
    Answer(Result<Decision, ProposeError>),
}

/// A node that follows a script.
#[derive(Debug)]
struct Scripted {
    node: NodeId,
    actions: Mutex<VecDeque<Action>>,
    /// The leader that all nodes report. A node with a full disk hands over to n2.
    leader: Arc<AtomicU64>,
    /// The errors for the next subscribe requests.
    subscribe_errors: Mutex<VecDeque<SubscribeError>>,
    swallowed: Notify,
    is_stalled: AtomicBool,
    /// Number of client connections so far.
    connected: AtomicUsize,
    /// Number of groups in the reported status.
    groups: AtomicU32,
}

/// A subscription that delivers nothing.
#[derive(Debug)]
struct Silent;

#[async_trait]
impl SubscriptionControl for Silent {
    fn cursor(&self) -> Cursor {
        Cursor::beginning()
    }

    fn cancel(&self) {}

    async fn ended(&self) -> SubscriptionEnd {
        std::future::pending().await
    }
}

#[async_trait]
impl Script for Scripted {
    async fn propose(&self, _: Frame, _: Duration) -> Result<Decision, ProposeError> {
        let action = self.actions.lock().unwrap().pop_front();
        match action.expect("the script has an action for every proposal") {
            Action::Swallow => {
                self.swallowed.notify_one();
                std::future::pending().await
            }
            Action::Answer(answer) => {
                if answer == Err(ProposeError::StorageFull) {
                    self.leader.store(2, Ordering::Relaxed);
                }
                answer
            }
        }
    }

    async fn subscribe(
        &self,
        _: Scope,
        _: Cursor,
        _: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        match self.subscribe_errors.lock().unwrap().pop_front() {
            Some(error) => Err(error),
            None => Ok(Subscription::new(Arc::new(Silent))),
        }
    }

    /// Never answers if the script has an action left. Otherwise refuses the change.
    async fn change_members(&self, _: MemberChange, _: Duration) -> Result<(), AdminError> {
        let action = self.actions.lock().unwrap().pop_front();
        if action.is_some() {
            self.swallowed.notify_one();
            std::future::pending().await
        }
        Err(AdminError::Refused { reason: "n3 is being removed".into() })
    }

    fn status(&self) -> Status {
        let mut status = Status::new(self.node, "scripted", Durability::Memory, Health::Ready);
        if self.is_stalled.load(Ordering::Relaxed) {
            status.health = Health::Waiting { reason: "the disk is stalled".into() };
        }
        for group in 0..self.groups.load(Ordering::Relaxed) {
            let mut group = GroupStatus::new(GroupId::new(group), Role::Follower);
            group.leader = Some(NodeId::new(self.leader.load(Ordering::Relaxed)));
            status.groups.push(group);
        }
        status
    }

    /// Called once per connection.
    fn events(&self) -> EventStream {
        self.connected.fetch_add(1, Ordering::Relaxed);
        Box::pin(stream::pending())
    }
}

fn frame() -> Frame {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    Frame::new(id, ShardKey::new("acme", "orders").unwrap(), "x")
}

fn accepted() -> Decision {
    let position = Position { index: 7, ..Position::origin(GroupId::new(0)) };
    Decision::Accept(Commit { position, reply: Reply::Known("done".into()), proof: None })
}

type Nodes = Vec<(QuicTransport, Arc<FakeReplicator<Scripted>>)>;

/// Starts scripted nodes with a minimal request budget, and connects two clients to the leader, n1.
async fn serve(actions: Vec<Vec<Action>>) -> ([Client; 2], Nodes) {
    let (client, config, nodes) = nodes(actions);
    let connect = async || {
        let client = Client::connect_as(client.identity().unwrap(), config.clone()).await.unwrap();
        // Wait until the client has moved to the leader.
        while client.backend().status().node != NodeId::new(1) {
            tokio::task::yield_now().await;
        }
        client
    };
    ([connect().await, connect().await], nodes)
}

/// Starts scripted nodes, and returns them with credentials and a configuration for clients.
fn nodes(actions: Vec<Vec<Action>>) -> (Issued, ClientConfig, Nodes) {
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    let issue = |subject: &Subject| authority.issue(subject, Validity::days(1)).unwrap();
    let mut nodes = Vec::new();
    // Clients begin with this one.
    let leader = Arc::new(AtomicU64::new(1));
    let mut config = ClientConfig::default();
    for (number, actions) in (1..).zip(actions) {
        let node = NodeId::new(number);
        let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let subject = Subject::node(CLUSTER, node);
        let quic = QuicTransport::bind(
            issue(&subject).identity().unwrap(),
            1,
            NetworkConfig::listening(anywhere),
        );
        let quic = quic.unwrap();
        let (actions, swallowed) = (Mutex::new(actions.into()), Notify::new());
        let (connected, groups) = (AtomicUsize::new(0), AtomicU32::new(1));
        let (subscribe_errors, is_stalled) = (Mutex::default(), AtomicBool::new(false));
        let leader = Arc::clone(&leader);
        let scripted = Scripted {
            node,
            actions,
            leader,
            subscribe_errors,
            swallowed,
            is_stalled,
            connected,
            groups,
        };
        let scripted = FakeReplicator::new(scripted);
        quic.receive(Arc::new(NoPeers));
        let shards = Shards::builder().build().1;
        let service = Service::new(Arc::clone(&scripted) as _, &shards).request_bytes_total(0);
        quic.serve_clients(Arc::new(service));
        config.nodes.insert(node, quic.status().listens_on.to_string());
        nodes.push((quic, scripted));
    }
    (issue(&Subject::client(CLUSTER, "test").unwrap()), config, nodes)
}

/// Proposes a frame to n1 (script `first`). If n1 swallows it, closes n1 so that n2 gets the retry.
async fn propose(first: Vec<Action>, second: Vec<Action>) -> Result<Decision, ProposeError> {
    ask(first, second, async |nodes| nodes.propose(frame(), WITHIN).await).await
}

/// Like `propose`, for any call.
async fn ask<T>(
    first: Vec<Action>,
    second: Vec<Action>,
    asking: impl AsyncFnOnce(Arc<dyn Backend>) -> T,
) -> T {
    let ([client, other], nodes) = serve(vec![first, second]).await;
    other.close().await;
    let (quic, scripted) = &nodes[0];
    let asking = asking(client.backend());
    let losing = async {
        scripted.swallowed.notified().await;
        quic.close().await;
        std::future::pending::<()>().await;
    };
    let outcome = tokio::select! {
        outcome = asking => outcome,
        () = losing => unreachable!("it waits without end"),
    };
    for (_, scripted) in &nodes {
        assert!(scripted.actions.lock().unwrap().is_empty(), "all acts were needed");
    }
    client.close().await;
    outcome
}

#[tokio::test]
async fn refusal_of_the_first_attempt_is_returned() {
    let refused = Action::Answer(Err(ProposeError::SessionEnded));
    assert_eq!(propose(vec![refused], vec![]).await, Err(ProposeError::SessionEnded));
}

#[tokio::test]
async fn decision_after_a_lost_answer_is_returned() {
    let outcome = propose(vec![Action::Swallow], vec![Action::Answer(Ok(accepted()))]).await;
    assert_eq!(outcome, Ok(accepted()));
}

/// The node and the client have the same deadline, so either may notice the timeout first.
#[tokio::test]
async fn client_leaves_a_follower_whose_forward_times_out() {
    for timeout in [Action::Answer(Ok(Decision::Timeout)), Action::Swallow] {
        let (client, config, nodes) = nodes(vec![vec![], vec![]]);
        // The client does not know this leader, so it stays with a follower.
        nodes[0].1.leader.store(3, Ordering::Relaxed);
        let client = Client::connect_as(client.identity().unwrap(), config).await.unwrap();
        let replicator = client.backend();
        for (_, scripted) in &nodes {
            let is_connected = scripted.node == replicator.status().node;
            let action =
                if is_connected { timeout.clone() } else { Action::Answer(Ok(accepted())) };
            scripted.actions.lock().unwrap().extend([action.clone(), action]);
        }
        let soon = Duration::from_secs(1);
        assert_eq!(replicator.propose(frame(), soon).await, Ok(Decision::Timeout));
        assert_eq!(replicator.propose(frame(), WITHIN).await, Ok(accepted()), "{timeout:?}");
        client.close().await;
    }
}

/// At the leader, a repeat would only queue behind the first frame.
#[tokio::test]
async fn session_repeats_an_unanswered_frame_only_if_it_was_forwarded() {
    for (leader, is_repeated) in [(1, false), (3, true)] {
        let (client, config, nodes) = nodes(vec![vec![], vec![]]);
        nodes[0].1.leader.store(leader, Ordering::Relaxed);
        let client = Client::connect_as(client.identity().unwrap(), config).await.unwrap();
        let backend = client.backend();
        let used = || backend.status().node;
        until("the move to a known leader", WITHIN, used, |it| {
            is_repeated || *it == nodes[0].1.node
        })
        .await;
        for (_, scripted) in &nodes {
            let mut actions = scripted.actions.lock().unwrap();
            actions.extend(vec![Action::Answer(Ok(accepted())); 3]);
            if scripted.node == used() {
                // The first answer opens the session.
                actions.insert(1, Action::Swallow);
            }
        }
        let session = Session::new(Arc::clone(&backend)).unwrap();
        let outcome = session.propose(&frame().shard, "x", Duration::from_secs(5)).await;
        assert_eq!(outcome.is_ok(), is_repeated, "{outcome:?}");
        client.close().await;
    }
}

/// After `SessionEnded`, the caller could propose the payload under a new id, and apply it twice.
#[tokio::test]
async fn a_refusal_after_a_lost_answer_leaves_it_unknown() {
    let reason = "it makes no sense".to_owned();
    for refusal in [ProposeError::SessionEnded, ProposeError::Invalid { reason }] {
        let outcome = propose(vec![Action::Swallow], vec![Action::Answer(Err(refusal))]).await;
        assert_eq!(outcome, Ok(Decision::Timeout));
    }
}

#[tokio::test]
async fn change_refused_after_a_lost_answer_is_unfinished() {
    let remove = async |nodes: Arc<dyn Backend>| {
        nodes.admin().change_members(MemberChange::Remove { node: NodeId::new(3) }, WITHIN).await
    };
    let outcome = ask(vec![], vec![], remove).await;
    assert!(matches!(outcome, Err(AdminError::Refused { .. })), "{outcome:?}");
    let outcome = ask(vec![Action::Swallow], vec![], remove).await;
    assert!(matches!(outcome, Err(AdminError::Unfinished { .. })), "{outcome:?}");
}

#[tokio::test]
async fn transient_error_is_retried_after_a_lost_answer() {
    let overloaded = ProposeError::Overloaded { resource: Resource::Frames, limit: 1 };
    let second = vec![Action::Answer(Err(overloaded.clone())), Action::Answer(Ok(accepted()))];
    assert_eq!(propose(vec![Action::Swallow], second).await, Ok(accepted()));
    // Without a lost answer, the error is returned immediately.
    let outcome = propose(vec![Action::Answer(Err(overloaded.clone()))], vec![]).await;
    assert_eq!(outcome, Err(overloaded));
}

#[tokio::test]
async fn a_node_that_stopped_is_left_for_another() {
    for submitted in [false, true] {
        let closed = ProposeError::Closed { submitted };
        let outcome =
            propose(vec![Action::Answer(Err(closed))], vec![Action::Answer(Ok(accepted()))]);
        assert_eq!(outcome.await, Ok(accepted()));
    }
    let closed = ProposeError::Closed { submitted: true };
    let ended = Action::Answer(Err(ProposeError::SessionEnded));
    let outcome = propose(vec![Action::Answer(Err(closed))], vec![ended]).await;
    assert_eq!(outcome, Ok(Decision::Timeout));
}

#[tokio::test]
async fn full_disk_causes_failover_if_possible() {
    let full = Action::Answer(Err(ProposeError::StorageFull));
    let outcome = propose(vec![full.clone()], vec![Action::Answer(Ok(accepted()))]).await;
    assert_eq!(outcome, Ok(accepted()));
    let outcome = propose(vec![full.clone()], vec![full.clone()]).await;
    assert_eq!(outcome, Err(ProposeError::StorageFull), "all disks are full");
    let ([client, other], _nodes) = serve(vec![vec![full]]).await;
    let outcome = client.backend().propose(frame(), WITHIN).await;
    assert_eq!(outcome, Err(ProposeError::StorageFull));
    for client in [client, other] {
        client.close().await;
    }
}

#[derive(Debug)]
struct Ignoring;

#[async_trait]
impl Handler for Ignoring {
    async fn handle_with_cursor(
        &self,
        _: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_subscription_begins_where_its_frames_are() {
    let ([client, other], nodes) = serve(vec![vec![], vec![]]).await;
    let replicator = client.backend();
    let subscribe = async |refusals: [&[SubscribeError]; 2]| {
        for ((_, node), refusals) in nodes.iter().zip(refusals) {
            *node.subscribe_errors.lock().unwrap() = refusals.iter().cloned().collect();
        }
        let handler = Arc::new(Ignoring);
        replicator.subscribe(Scope::All, Cursor::beginning(), handler).await.map(drop)
    };
    let at = Position::origin(GroupId::new(0));
    let ahead = [SubscribeError::Ahead { asked: at, reached: at }];
    let compacted = [SubscribeError::Compacted { oldest: at, snapshot: None }];
    assert_eq!(subscribe([&ahead, &[]]).await.as_ref(), Err(&ahead[0]));
    subscribe([&compacted, &[]]).await.expect("the other one has them");
    subscribe([&[compacted[0].clone(), compacted[0].clone()], &ahead])
        .await
        .expect("the other node catches up");
    assert_eq!(subscribe([&compacted, &compacted]).await.as_ref(), Err(&compacted[0]));
    // A node that never answers does not block the subscriber forever.
    nodes[1].0.close().await;
    let many = vec![compacted[0].clone(); 10];
    assert_eq!(subscribe([&many, &[]]).await.as_ref(), Err(&compacted[0]));
    for client in [client, other] {
        client.close().await;
    }
}

/// All calls report the same connection. Their reports must not close the next one.
#[tokio::test]
async fn a_node_that_stopped_for_many_calls_is_left_once() {
    let closed = Action::Answer(Err(ProposeError::Closed { submitted: false }));
    let calls = 64;
    let actions = [vec![closed; calls], vec![Action::Answer(Ok(accepted())); calls]].concat();
    let ([client, other], nodes) = serve(vec![actions]).await;
    other.close().await;
    let replicator = client.backend();
    let proposing = (0..calls).map(|_| replicator.propose(frame(), WITHIN));
    for outcome in futures_util::future::join_all(proposing).await {
        assert_eq!(outcome, Ok(accepted()));
    }
    let connected = nodes[0].1.connected.load(Ordering::Relaxed);
    assert!(connected <= 4, "{connected} connections of two clients");
    client.close().await;
}

/// The follower keeps naming the leader.
#[tokio::test]
async fn client_stays_with_a_follower_while_the_disk_of_the_leader_is_stalled() {
    let ([client, other], nodes) = serve(vec![vec![], vec![]]).await;
    other.close().await;
    let (leader, follower) = (&nodes[0].1, &nodes[1].1);
    let connections = |node: &Scripted| node.connected.load(Ordering::Relaxed);
    let used = || client.backend().status().node;
    let before = (connections(leader), connections(follower));

    leader.is_stalled.store(true, Ordering::Relaxed);
    let attempts = || connections(leader) - before.0;
    until("three attempts to return", WITHIN, attempts, |it| *it >= 3).await;
    assert_eq!((used(), connections(follower) - before.1), (follower.node, 1));

    leader.is_stalled.store(false, Ordering::Relaxed);
    until("the return to the leader", WITHIN, used, |it| *it == leader.node).await;
    client.close().await;
}

/// Otherwise the first node to answer could make the client reject all others.
#[tokio::test]
async fn configured_group_count_is_enforced() {
    let (client, mut config, nodes) = nodes(vec![vec![], vec![]]);
    nodes[0].1.groups.store(3, Ordering::Relaxed);
    config.groups = Some(1);
    for _ in 0..4 {
        let client = Client::connect_as(client.identity().unwrap(), config.clone()).await.unwrap();
        assert_eq!(client.backend().status().node, NodeId::new(2));
        client.close().await;
    }
}

/// The number of groups determines the group of each frame, and never changes.
#[tokio::test]
async fn client_leaves_a_node_with_a_wrong_group_count() {
    for groups in [0, 3] {
        let (clients, nodes) = serve(vec![vec![], vec![]]).await;
        nodes[0].1.groups.store(groups, Ordering::Relaxed);
        for client in clients {
            let status = || client.backend().status();
            while status().node == NodeId::new(1) {
                assert_eq!(status().groups.len(), 1);
                tokio::task::yield_now().await;
            }
            assert_eq!(status().groups.len(), 1);
            client.close().await;
        }
    }
}

/// A client's first call reserves no more capacity than later ones.
#[tokio::test]
async fn small_calls_that_wait_do_not_keep_others_out() {
    let actions = vec![Action::Swallow, Action::Answer(Ok(accepted()))];
    let ([client, other], nodes) = serve(vec![actions]).await;
    let waiting = client.backend();
    let proposing = async {
        nodes[0].1.swallowed.notified().await;
        other.backend().propose(frame(), WITHIN).await
    };
    let outcome = tokio::select! {
        outcome = proposing => outcome,
        never = waiting.propose(frame(), Duration::MAX) => panic!("unexpected answer: {never:?}"),
    };
    assert_eq!(outcome, Ok(accepted()));
    client.close().await;
    other.close().await;
}
