//! Locks and events beside puts, through the clients of the library.
//!
//! Each client has its own key, lock or stream in one namespace, and one call in flight. An acquire
//! and a release count as two frames. A pushed event counts once a subscriber has received it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{Durability, Session, ShardKey};
use quorate_services::events::{Append, Appended, EventStore, Events, Filter, Start, Subscription};
use quorate_services::lock::{LockExtension, LockOptions, Locks};
use quorate_shard::kv::PutOptions;
use quorate_shard::{Kv, Shards};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::common::cluster::{Cluster, Kind, Spec, target_directory};
use crate::common::contest::{self, Load, Running, Sample, Schedule};
use crate::common::keys::BYTES;
use crate::common::network::Network;
use crate::table;

const SYSTEMS: [(&str, Kind, Network, Durability); 3] = [
    ("local", Kind::Local, Network::None, Durability::Memory),
    ("local", Kind::Local, Network::None, Durability::Disk),
    ("raft", Kind::Raft, Network::Quic, Durability::Disk),
];

const IN_FLIGHT: [usize; 2] = [1, 64];

/// The timeout of a call, generous enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

static DATA: [u8; BYTES] = [7; BYTES];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    /// The baseline of the others.
    Put,
    AcquireRelease,
    Append,
    PushedEvent,
}

impl Call {
    const ALL: [Self; 4] = [Self::Put, Self::AcquireRelease, Self::Append, Self::PushedEvent];

    const fn frames(self) -> u64 {
        match self {
            Self::AcquireRelease => 2,
            Self::Put | Self::Append | Self::PushedEvent => 1,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::AcquireRelease => "acquire and release",
            Self::Append => "append",
            Self::PushedEvent => "pushed event",
        }
    }
}

/// Measures the `wanted` rows. The calls of a row take turns, each on a cluster of its own.
pub(crate) fn measure(runtime: &Runtime, schedule: Schedule, wanted: impl Fn(&str) -> bool) {
    for (driver, kind, network, durability) in SYSTEMS {
        let spec = Spec { network, ..Spec::new(kind, durability) };
        for in_flight in IN_FLIGHT {
            let id = format!(
                "services driver={driver} transport={network} durability={durability} \
                 in_flight={in_flight} bytes={BYTES}"
            );
            if wanted(&id) {
                table::print(&id, &row(runtime, schedule, spec, in_flight));
            }
        }
    }
}

fn row(
    runtime: &Runtime,
    schedule: Schedule,
    spec: Spec,
    in_flight: usize,
) -> Vec<(&'static str, Vec<Sample>)> {
    let (mut entrants, mut clusters) = (Vec::new(), Vec::new());
    for call in Call::ALL {
        let (cluster, clients) = runtime.block_on(open(spec, in_flight));
        let per_round = in_flight as u64 * call.frames();
        entrants.push(cluster.entrant_with(call.name(), per_round, Workload { clients, call }));
        clusters.push(cluster);
    }
    let samples = contest::measure(runtime, schedule, entrants);
    clusters.into_iter().for_each(|cluster| runtime.block_on(cluster.close()));
    samples
}

/// Opens a cluster, and `count` clients of its leader.
async fn open(spec: Spec, count: usize) -> (Cluster, Vec<Client>) {
    let mut states = Vec::new();
    let cluster = Cluster::open_with(spec, &target_directory(), || {
        let (machine, shards) =
            Shards::builder().extension(LockExtension).extension(Events).build();
        states.push(shards);
        Box::new(machine)
    })
    .await;
    let (index, leader) = cluster.first_leader().await;
    let client = |number| {
        let session = Session::new(Arc::clone(&leader)).expect("the system has a random source");
        let kv = Kv::new(Arc::new(session), &states[index]);
        Client {
            shard: ShardKey::new("org", "services").expect("the shard key is valid"),
            name: format!("client-{number}"),
            locks: Locks::new(kv.clone()).expect("the system has a random source").within(WITHIN),
            store: EventStore::new(kv.clone()).within(WITHIN),
            kv,
        }
    };
    (cluster, (0..count).map(client).collect())
}

/// Clients that all make the same kind of call.
struct Workload {
    clients: Vec<Client>,
    call: Call,
}

impl Load for Workload {
    fn run(&mut self, rounds: u64) -> Running<'_> {
        Box::pin(async move {
            let (call, mut running) = (self.call, JoinSet::new());
            if let Some(mut subscription) = self.clients[0].subscribe(call).await {
                let mut left = rounds as usize * self.clients.len();
                running.spawn(async move {
                    while left > 0 {
                        left -= subscription.next().await.expect("events arrive").events.len();
                    }
                });
            }
            for client in self.clients.clone() {
                running.spawn(async move {
                    for _ in 0..rounds {
                        client.call(call).await;
                    }
                });
            }
            running.join_all().await;
        })
    }
}

#[derive(Clone, Debug)]
struct Client {
    shard: ShardKey,
    /// The name of its key, lock or stream.
    name: String,
    kv: Kv,
    locks: Locks,
    store: EventStore,
}

impl Client {
    async fn subscribe(&self, call: Call) -> Option<Subscription> {
        if call != Call::PushedEvent {
            return None;
        }
        let subscribing = self.store.subscribe(&self.shard, Filter::default(), Start::Now);
        Some(subscribing.await.expect("a subscription begins"))
    }

    async fn call(&self, call: Call) {
        let Self { shard, name, kv, locks, store, .. } = self;
        match call {
            Call::Put => {
                let options = PutOptions::default().within(WITHIN);
                kv.put(shard, name.as_bytes(), &DATA, options).await.expect("the call succeeds");
            }
            Call::AcquireRelease => {
                let guard = locks.acquire(shard, name, LockOptions::default()).await;
                guard.expect("the lock is free").release().await.expect("the call succeeds");
            }
            Call::Append | Call::PushedEvent => {
                let append = Append::default().event(Bytes::from_static(&DATA));
                let appended = store.append(shard, name, None, &append).await;
                assert!(matches!(appended, Ok(Appended::Done { .. })), "{appended:?}");
            }
        }
    }
}
