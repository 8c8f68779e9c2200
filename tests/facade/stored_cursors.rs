//! A subscriber that resumes from its stored cursor gets each frame once, or an error that
//! correctly reports lost frames.
//!
//! A seed draws writes, trims, restarts and pauses of subscribers. One node first switches between
//! the drivers. It then grows into a Raft cluster, whose members catch up from snapshots. At
//! protocol version 6 only the log has the frames, as with any state machine but `Stateless`.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use quorate::builtin::SwitchOptions;
use quorate::error::WaitError;
use quorate::status::MemberRole;
use quorate::{
    Config, Cursor, HistoryId, MemberChange, Node, NodeBuilder, NodeId, Position, Scope, ShardKey,
    Stateless, SubscribeError, Subscription, SubscriptionEnd,
};
use quorate_conformance::{budget, until, until_async};
use quorate_transport_memory::MemoryHub;
use tokio::time::timeout;

use crate::frames::accept;

const MINUTE: Duration = Duration::from_secs(60);

const SETTINGS: &str = "
    shard.groups = 3
    node = { founders = [1], open_within = '0s' }
    log = { segment_bytes = 8_388_608, spares = 1 }
    retain.bytes = 65536
    checkpoint.log_bytes = 65536
    driver.raft.catch_up_bytes = 65536";

struct Subscriber {
    scope: Scope,
    /// The cursor and the handled frames: all that survives the subscription.
    store: Arc<Mutex<(Cursor, Vec<Position>)>>,
    subscription: Option<Subscription>,
    /// Whether it has not followed all frames, so that the log may be trimmed past its cursor.
    was_away: bool,
    /// The frames that an error has reported as lost.
    lost: BTreeSet<Position>,
}

impl Subscriber {
    /// Subscribes unless it runs, and waits until it has all `accepted` frames that remain.
    async fn catch_up(&mut self, node: &Node<()>, accepted: &[(Position, ShardKey)]) {
        while let Err(oldest) = self.follow(node, accepted).await {
            assert!(self.was_away, "{:?} has missed nothing, but lacks {oldest}", self.scope);
            let cursor = &mut self.store.lock().unwrap().0;
            let unread = accepted.iter().map(|it| it.0).filter(|it| !cursor.covers(*it));
            let unread = Vec::from_iter(unread.filter(|it| it.group == oldest.group));
            assert!(!unread.is_empty(), "no frame follows {cursor}, but it lacks {oldest}");
            self.lost.extend(unread.into_iter().filter(|it| *it < oldest));
            cursor.advance(Position { index: oldest.index - 1, slot: u32::MAX, ..oldest });
        }
        let wanted = accepted.iter().filter(|(at, shard)| self.scope.holds(at.group, shard));
        let wanted = BTreeSet::from_iter(wanted.map(|it| it.0));
        let mut handled = self.store.lock().unwrap().1.clone();
        handled.sort_by_key(|position| position.group);
        assert_eq!(handled, Vec::from_iter(&wanted - &self.lost), "{:?}", self.scope);
        self.was_away = false;
    }

    /// Fails with the oldest position of a group that was compacted.
    async fn follow(
        &mut self,
        node: &Node<()>,
        accepted: &[(Position, ShardKey)],
    ) -> Result<(), Position> {
        let subscription = match self.subscription.take() {
            Some(running) => running,
            None => self.subscribe(node).await?,
        };
        for (position, _) in accepted {
            match timeout(MINUTE, subscription.wait_handled(*position)).await.unwrap() {
                Ok(()) | Err(WaitError::OtherGroup(_)) => {}
                Err(WaitError::Ended(SubscriptionEnd::Compacted { oldest, .. })) => {
                    return Err(oldest);
                }
                Err(error) => panic!("{error}"),
            }
        }
        self.subscription = Some(subscription);
        Ok(())
    }

    async fn subscribe(&self, node: &Node<()>) -> Result<Subscription, Position> {
        let (store, stored) = (Arc::clone(&self.store), || self.store.lock().unwrap().0.clone());
        let subscribed = node.subscribe(self.scope.clone(), stored(), move |frames, cursor| {
            let mut store = store.lock().unwrap();
            store.0 = cursor.clone();
            store.1.extend(frames.iter().map(|it| it.position));
            Ok(())
        });
        let subscription = subscribed.await.map_err(|error| match error {
            SubscribeError::Compacted { oldest, .. } => oldest,
            error => panic!("{error}"),
        })?;
        until("the first cursor is stored", MINUTE, stored, |it| !it.is_from_now()).await;
        Ok(subscription)
    }

    /// Stops as a crash does: without a last call of the handler.
    async fn crash(&mut self) {
        self.subscription.iter().for_each(Subscription::cancel);
        self.wait_for_end().await;
        self.was_away = true;
    }

    async fn wait_for_end(&mut self) {
        if let Some(subscription) = self.subscription.take() {
            subscription.ended().await;
        }
    }
}

struct Run {
    rng: Rng,
    directory: tempfile::TempDir,
    driver: &'static str,
    protocol: u8,
    /// `None` while there is one node.
    hub: Option<MemoryHub>,
    history: Option<HistoryId>,
    accepted: Vec<(Position, ShardKey)>,
    subscribers: Vec<Subscriber>,
}

impl Run {
    fn new(seed: u64, protocol: u8) -> Self {
        let quiet = Scope::Shard(ShardKey::new("quiet", "0").unwrap());
        let scopes = [Scope::All, Scope::All, Scope::Org("quiet".into()), quiet];
        let subscribers = scopes.map(|scope| Subscriber {
            scope,
            store: Arc::new(Mutex::new((Cursor::now(), Vec::new()))),
            subscription: None,
            was_away: false,
            lost: BTreeSet::new(),
        });
        Self {
            rng: Rng::with_seed(seed),
            directory: tempfile::tempdir().unwrap(),
            driver: "local",
            protocol,
            hub: None,
            history: None,
            accepted: Vec::new(),
            subscribers: subscribers.into(),
        }
    }

    fn config(&self, id: u64) -> Config {
        let mut config = Config::from_toml(SETTINGS).unwrap();
        (config.node.id, config.driver.kind) = (id, self.driver.into());
        config.node.protocol_max = self.protocol;
        config.node.data_dir = self.directory.path().join(id.to_string());
        config
    }

    async fn open(&self, id: u64) -> Node<()> {
        let mut builder = NodeBuilder::new(self.config(id));
        if let Some(hub) = &self.hub {
            builder = builder.transport(hub.connect(NodeId::new(id)));
        }
        builder.open_with(Stateless).await.unwrap()
    }

    /// Moves the subscribers to `node`, writes through it, and closes it.
    async fn serve_at(&mut self, node: &Node<()>) {
        node.ready(MINUTE).await.unwrap();
        let history = node.backend().admin().history_id(MINUTE).await.unwrap();
        assert_eq!(*self.history.get_or_insert(history), history);
        for _ in 0..self.rng.usize(1..4) {
            for subscriber in &mut self.subscribers {
                subscriber.catch_up(node, &self.accepted).await;
                if self.rng.u8(..3) == 0 {
                    subscriber.crash().await;
                }
            }
            self.write(node).await;
        }
        for subscriber in self.subscribers.iter_mut().filter(|it| !it.was_away) {
            subscriber.catch_up(node, &self.accepted).await;
        }
        node.close().await.unwrap();
        for subscriber in &mut self.subscribers {
            subscriber.wait_for_end().await;
        }
    }

    /// Writes a few small frames, or so many large ones that the log is trimmed.
    async fn write(&mut self, node: &Node<()>) {
        let (frames, bytes) =
            if self.rng.bool() { (self.rng.usize(1..4), 1) } else { (20, 40_000) };
        for _ in 0..frames {
            let org = if self.rng.u8(..8) == 0 { "quiet" } else { "busy" };
            let shard = ShardKey::new(org, &self.rng.u8(..6).to_string()).unwrap();
            self.accepted.push((accept(node, &shard, &vec![7; bytes]).await, shard));
        }
        node.checkpoint(MINUTE).await.unwrap();
    }

    async fn switch_drivers(&mut self) {
        let mut kinds = ["local", "quorum", "quorum", "raft"];
        self.rng.shuffle(&mut kinds);
        for next in kinds.into_iter().chain(["raft"]) {
            self.serve_at(&self.open(1).await).await;
            if next != self.driver {
                let options = SwitchOptions::default();
                quorate::builtin::drivers()
                    .switch(&self.config(1), next, &options, Some(&|_| Box::new(Stateless)))
                    .unwrap();
                self.driver = next;
            }
        }
    }

    /// Returns the number of snapshots that the nodes have installed.
    async fn grow_and_restart(&mut self) -> u64 {
        self.hub = Some(MemoryHub::new(self.rng.u64(..)));
        let mut nodes = vec![self.open(1).await];
        nodes[0].ready(MINUTE).await.unwrap();
        for id in 2..=3 {
            nodes.push(self.open(id).await);
            let (node, address) = (NodeId::new(id), format!("memory:{id}"));
            let add = MemberChange::Add { node, address, role: MemberRole::Voter };
            // Retry, because the leader may change meanwhile on a slow machine.
            let add = || nodes[0].backend().admin().change_members(add.clone(), MINUTE);
            until_async("the node is added", MINUTE, add, Result::is_ok).await.unwrap();
        }
        let mut snapshots = 0;
        for at in [1, self.rng.usize(..3), self.rng.usize(..3), self.rng.usize(..3)] {
            self.serve_at(&nodes[at]).await;
            snapshots += nodes[at].metrics().snapshots_installed;
            if self.rng.bool() {
                self.subscribers.iter_mut().for_each(|it| it.was_away = true);
                self.write(&nodes[(at + 1) % 3]).await;
            }
            nodes[at] = self.open(at as u64 + 1).await;
            nodes[at].ready(MINUTE).await.unwrap();
        }
        for subscriber in &mut self.subscribers {
            subscriber.catch_up(&nodes[0], &self.accepted).await;
        }
        for node in nodes {
            node.close().await.unwrap();
        }
        snapshots
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_cursor_yields_each_frame_once_or_a_true_error() {
    let mut all_lost = 0;
    for seed in 0..budget(1, 4, 40) {
        println!("seed {seed}");
        let mut run = Run::new(seed, 6);
        run.switch_drivers().await;
        let snapshots = run.grow_and_restart().await;
        let lost: usize = run.subscribers.iter().map(|it| it.lost.len()).sum();
        println!("{} frames, {snapshots} snapshots, {lost} reported as lost", run.accepted.len());
        assert!(snapshots > 0);
        all_lost += lost;
    }
    assert!(all_lost > 0, "no subscriber has met a trimmed log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_cursor_yields_each_kept_frame_once() {
    for seed in 0..budget(1, 2, 20) {
        println!("seed {seed}");
        let mut run = Run::new(seed, 7);
        run.switch_drivers().await;
        assert!(run.grow_and_restart().await > 0);
        assert!(run.subscribers.iter().all(|it| it.lost.is_empty()));
    }
}
