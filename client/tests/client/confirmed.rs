//! A client that confirms answers, beside a validator that falsifies each kind of answer.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate_client::{Client, Service};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_conformance::until_async;
use quorate_driver_quorum::QuorumDriver;
use quorate_replicator::{
    Backend, Consistency, Decision, ErrorKind, Frame, FrameId, FrameRole, GroupId, NodeId,
    Position, ProposeError, ReadError, Rejection, Resource, SessionId, ShardKey, Status,
};
use quorate_services::lock::{LockError, LockExtension, LockOptions};
use quorate_services::watch::{WatchEvent, WatchOptions};
use quorate_shard::kv::{KvReadError, Op, OrgReadOptions, PutOptions, ReadOptions, Scan};
use quorate_shard::state::{Context, Replicated};
use quorate_shard::{Shards, ShardsBuilder};
use serde::{Deserialize, Serialize};

use crate::proofs::{found, trusting, validating, was_sent};
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

/// Its hash table has another order on each node.
#[derive(Default, Serialize, Deserialize)]
struct Seats(HashMap<u32, bool>);

impl Replicated for Seats {
    const NAME: &'static str = "seats";
    type Command = u32;
    type Reply = u32;

    fn apply(&mut self, more: u32, _: &Context) -> u32 {
        let before = self.0.len() as u32;
        self.0.extend((before..before + more).map(|seat| (seat, true)));
        before + more
    }
}

/// No test activates this type.
#[derive(Default, Serialize, Deserialize)]
struct Late;

impl Replicated for Late {
    const NAME: &'static str = "late";
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): (), _: &Context) {}
}

#[derive(Clone, Debug)]
enum Lie {
    /// Answers truly, and keeps the id of each frame, which it could propose later.
    Hoarding(Arc<Mutex<Vec<FrameId>>>),
    /// Has the right proofs, but takes replies and reads from another history.
    OtherHistory,
    /// Gives this answer at once, and proposes the write nevertheless.
    Denial(Result<Decision, ProposeError>),
    /// Fails each barrier.
    Failure(ReadError),
    Silence,
}

#[derive(Debug)]
struct Liar {
    real: Arc<dyn Backend>,
    other: Arc<dyn Backend>,
    lie: Mutex<Lie>,
}

impl Liar {
    fn lie(&self) -> Lie {
        self.lie.lock().unwrap().clone()
    }
}

#[async_trait]
impl Script for Liar {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.real)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        match self.lie() {
            Lie::OtherHistory | Lie::Failure(_) => {
                let both = tokio::join!(
                    self.real.propose(frame.clone(), within),
                    self.other.propose(frame, within)
                );
                let (Ok(Decision::Accept(mut real)), Ok(Decision::Accept(other))) = both else {
                    return Ok(Decision::Timeout);
                };
                real.reply = other.reply;
                Ok(Decision::Accept(real))
            }
            Lie::Hoarding(ids) => {
                ids.lock()
                    .unwrap()
                    .extend((frame.role() == FrameRole::Mutation).then_some(frame.id));
                self.real.propose(frame, within).await
            }
            Lie::Denial(answer) => {
                let real = Arc::clone(&self.real);
                tokio::spawn(async move { real.propose(frame, within).await });
                answer
            }
            Lie::Silence => std::future::pending().await,
        }
    }

    async fn decision(&self, _: &ShardKey, _: FrameId, _: Duration) -> Result<Decision, ReadError> {
        Ok(Decision::Reject(Rejection::Expired))
    }

    async fn read_barrier(
        &self,
        _: &ShardKey,
        _: Consistency,
        _: Duration,
    ) -> Result<Position, ReadError> {
        match self.lie() {
            Lie::OtherHistory | Lie::Denial(_) | Lie::Hoarding(_) => {
                Ok(Position::origin(GroupId::new(0)))
            }
            Lie::Failure(error) => Err(error),
            Lie::Silence => std::future::pending().await,
        }
    }

    fn status(&self) -> Status {
        let mut status = self.real.status();
        status.groups[0].leader = Some(status.node);
        let mut invented = status.groups[0].clone();
        (invented.group, status.added_groups) = (GroupId::new(1), 1);
        status.groups.push(invented);
        status
    }
}

/// Four validators, of which the first lies.
struct Consortium {
    served: Served<QuorumDriver>,
    other: Served<QuorumDriver>,
    liar: Arc<FakeReplicator<Liar>>,
}

impl Consortium {
    /// In the real history, the key `owner` has the value `ann`, who holds the lock `door`.
    async fn open() -> Self {
        let builder = |_| -> ShardsBuilder {
            Shards::builder().extension(LockExtension).register::<Seats>().register::<Late>()
        };
        let (served, other) = (
            Served::open_shards(found, 4, builder).await,
            Served::open_shards(found, 1, builder).await,
        );
        for (served, owner, lock, seats) in
            [(&served, "ann", "door", 50), (&other, "eve", "window", 7)]
        {
            let client = served.client(&[0]).await;
            client.kv().put(&shard(), b"owner", owner.as_bytes(), put()).await.unwrap();
            client.kv().put(&ShardKey::new(owner, "own").unwrap(), b"k", b"", put()).await.unwrap();
            let options = LockOptions::default().holder(owner).ttl(Duration::from_secs(3600));
            client
                .locks()
                .clone()
                .within(WITHIN)
                .acquire(&shard(), lock, options)
                .await
                .unwrap()
                .detach();
            client.types().within(WITHIN).activate(Seats::NAME).await.unwrap();
            client.state::<Seats>(&shard()).within(WITHIN).propose(seats).await.unwrap();
            client.close().await;
        }
        let [real, false_one] = [&served, &other].map(|it| it.cluster.node(NodeId::new(1)));
        let liar =
            FakeReplicator::new(Liar { real, other: false_one, lie: Lie::OtherHistory.into() });
        served.close_endpoint(0).await;
        served.open_endpoint(0, Arc::new(Service::new(Arc::clone(&liar) as _, &other.shards(0))));
        Self { served, other, liar }
    }

    async fn client(&self, confirms: bool, nodes: &[usize]) -> Client {
        let (mut config, _directory) = trusting(&validating(4).0);
        (config.confirm_answers, config.groups, config.connect_within) =
            (confirms, Some(1), WITHIN);
        self.served.client_with(config, nodes).await
    }

    async fn close(self) {
        self.served.close().await;
        self.other.close().await;
    }
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "house").unwrap()
}

fn put() -> PutOptions<'static> {
    PutOptions::default().within(WITHIN)
}

fn read() -> ReadOptions {
    ReadOptions::default().within(WITHIN)
}

async fn gets_lock(client: &Client) -> bool {
    let (locks, options) =
        (client.locks().clone().within(WITHIN), LockOptions::default().wait(Duration::ZERO));
    match locks.acquire(&shard(), "door", options).await {
        Err(LockError::Held { by, .. }) => by != "ann",
        granted => granted.unwrap().release().await.is_ok(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn liar_fools_only_a_client_that_does_not_confirm() {
    let consortium = Consortium::open().await;
    let fooled = consortium.client(false, &[0]).await;
    assert_eq!(
        fooled.kv().get(&shard(), b"owner", read()).await.unwrap().entry.unwrap().value,
        "eve"
    );
    assert!(gets_lock(&fooled).await);
    assert_eq!(fooled.backend().status().groups.len(), 1);

    let (resource, cause) = (Resource::Frames, || "trust me".to_owned());
    let lies = [
        Lie::OtherHistory,
        Lie::Denial(Ok(Decision::Reject(Rejection::Expired))),
        Lie::Failure(ReadError::Forgotten),
        Lie::Denial(Ok(Decision::Timeout)),
        Lie::Failure(ReadError::Timeout),
        Lie::Denial(Err(ProposeError::SessionEnded)),
        Lie::Failure(ReadError::Closed),
        Lie::Denial(Err(ProposeError::Invalid { reason: cause() })),
        Lie::Failure(ReadError::Faulted { cause: cause() }),
        Lie::Denial(Err(ProposeError::Overloaded { resource, limit: 1 })),
        Lie::Failure(ReadError::Overloaded { resource, limit: 1 }),
        Lie::Silence,
    ];
    let client = consortium.client(true, &[0, 1, 2, 3]).await;
    let (kv, shard, seats) = (client.kv(), shard(), client.state::<Seats>(&shard()).within(WITHIN));
    for (count, lie) in (51..).zip(lies) {
        println!("{lie:?}");
        *consortium.liar.lie.lock().unwrap() = lie;
        assert!(!gets_lock(&client).await);
        assert_eq!(
            client.locks().get(&shard, "door", read()).await.unwrap().unwrap().0.holder,
            "ann"
        );
        assert_eq!(seats.propose(1).await.unwrap(), count);
        assert_eq!(seats.read(|it| it.0.len() as u32).await.unwrap(), count);
        let types = client.types().within(WITHIN).list().await.unwrap();
        assert_eq!(types.iter().find(|it| it.name == Seats::NAME).unwrap().values, 1);
        for options in [read(), read().consistency(Consistency::Local)] {
            assert_eq!(
                kv.get(&shard, b"owner", options).await.unwrap().entry.unwrap().value,
                "ann"
            );
            assert_eq!(
                kv.scan(&shard, &Scan::prefix(b"o"), options).await.unwrap().entries[0].value,
                "ann"
            );
        }
        assert_eq!(
            kv.orgs(None, 9, OrgReadOptions::default().within(WITHIN)).await.unwrap(),
            ["acme", "ann"]
        );
        kv.log_time(&shard, read()).await.unwrap();

        let mut watch = client.watch(&shard, WatchOptions::default()).await.unwrap();
        let attempt = kv.session().begin(&shard, Op::put(b"bell", b"ring").encode(), None);
        let commit = kv.session().resume(attempt.clone(), WITHIN).await.unwrap();
        assert!(commit.proof.is_some());
        let barrier =
            client.backend().read_barrier(&shard, Consistency::Linearizable, WITHIN).await;
        assert!(barrier.unwrap().index >= commit.position.index);
        let decision = client.backend().decision(&shard, attempt.frame().id, WITHIN).await;
        assert_eq!(decision, Ok(Decision::Accept(commit)));
        let change = loop {
            if let WatchEvent::Change { change, .. } = watch.next().await.unwrap() {
                break change;
            }
        };
        assert_eq!(change.entry, kv.get(&shard, b"bell", read()).await.unwrap().entry);

        let never_opened = FrameId { session: SessionId::new([3; 16]), serial: 1 };
        let frame = Frame::new(never_opened, shard.clone(), Op::put(b"k", b"").encode());
        assert_eq!(client.backend().propose(frame, WITHIN).await, Err(ProposeError::SessionEnded));
    }
    consortium.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_beside_writes_are_confirmed_and_fresh() {
    let consortium = Consortium::open().await;
    let client = consortium.client(true, &[0, 1, 2, 3]).await;
    let count_up = async |key: u8| {
        for value in 0..10 {
            let written = client.kv().put(&shard(), &[key], &[value], put()).await.unwrap();
            let entry = client.kv().get(&shard(), &[key], read()).await.unwrap().entry.unwrap();
            assert_eq!((entry.modified, entry.value[0]), (written.revision, value));
        }
    };
    futures_util::future::join_all((0..8).map(count_up)).await;
    consortium.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_frame_that_a_node_may_still_propose_is_neither_reported_nor_renumbered() {
    let consortium = Consortium::open().await;
    let (client, short) = (consortium.client(true, &[0, 1, 2, 3]).await, Duration::from_secs(2));
    let ids = Arc::default();
    *consortium.liar.lie.lock().unwrap() = Lie::Hoarding(Arc::clone(&ids));
    client.kv().put(&shard(), b"opens", b"the session", put()).await.unwrap();
    let late = client.state::<Late>(&shard()).within(short);
    let is_repeated = async || {
        ids.lock().unwrap().clear();
        assert_ne!(late.propose(()).await.unwrap_err().kind(), ErrorKind::Invalid);
        // The first id may be a late copy of an earlier call.
        Vec::from_iter(ids.lock().unwrap().iter().skip(1).copied())
    };
    let seen = until_async("a repeat", WITHIN, is_repeated, |seen| seen.len() > 1).await;
    assert!(seen.iter().all(|id| *id == seen[0]), "{seen:?}");

    let session = client.kv().session();
    let invalid = || session.begin(&shard(), "no operation", None);
    assert!(!session.resume(invalid(), WITHIN).await.unwrap_err().may_commit());
    *consortium.liar.lie.lock().unwrap() = Lie::Silence;
    assert!(session.resume(invalid(), short).await.unwrap_err().may_commit());
    consortium.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disagreement_is_never_a_refusal() {
    let consortium = Consortium::open().await;
    consortium.served.close_endpoint(2).await;
    consortium.served.close_endpoint(3).await;
    let (client, short) =
        (consortium.client(true, &[0, 1, 2, 3]).await, Duration::from_millis(500));
    let got = client.kv().get(&shard(), b"owner", read().within(short)).await;
    assert!(
        matches!(&got, Err(KvReadError::Read(it)) if it.kind() == ErrorKind::Unavailable),
        "{got:?}"
    );

    let refusals = [Ok(Decision::Reject(Rejection::Expired)), Err(ProposeError::SessionEnded)];
    for refusal in refusals {
        *consortium.liar.lie.lock().unwrap() = Lie::Denial(refusal);
        let open = Frame::open_session(SessionId::new([3; 16]), shard());
        let replicator = client.backend();
        let answer =
            until_async("a call", WITHIN, || replicator.propose(open.clone(), short), was_sent);
        assert_eq!(answer.await, Ok(Decision::Timeout));
    }
    consortium.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_gets_the_changes_that_only_two_validators_retain() {
    let builder = |node| {
        Shards::builder().limit(|it| it.changes_max = 1).history_bytes(if node < 2 {
            0
        } else {
            1 << 20
        })
    };
    let served = Served::open_shards(found, 4, builder).await;
    let (mut config, _directory) = trusting(&validating(4).0);
    (config.confirm_answers, config.groups, config.connect_within) = (true, Some(1), WITHIN);
    let client = served.client_with(config, &[0, 1, 2, 3]).await;
    let mut watches = Vec::new();
    // The order of the answers varies.
    for _ in 0..16 {
        watches.push(client.watch(&shard(), WatchOptions::default()).await.unwrap());
    }
    for key in [b"a", b"b", b"c"] {
        client.kv().put(&shard(), key, b"", put()).await.unwrap();
    }
    for mut watch in watches {
        let first = loop {
            if let WatchEvent::Change { change, .. } = watch.next().await.unwrap() {
                break change;
            }
        };
        assert_eq!(first.key, "a");
    }
    client.close().await;
    served.close().await;
}
