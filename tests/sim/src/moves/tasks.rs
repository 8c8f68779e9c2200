//! The clients and movers of a run. Each checks its answers against the oracle.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{Session, SessionError, ShardKey};
use quorate_shard::kv::{Changes, Condition, LongPoll, Op, ReadOptions};
use quorate_shard::moves::{MoveError, Moves};
use quorate_shard::{Kv, envelope};
use tokio::task::JoinSet;

use super::link::{Link, WITHIN};
use super::world::{Endpoint, Shared, lock, pause};
use crate::violation::{Checked, violation};

const WRITERS: usize = 4;
const READERS: usize = 6;

/// A batch with several copies of such a write must fit in half a segment.
const FILLER_BYTES: usize = 48 << 10;

const KEYS: [&[u8]; 4] = [b"a", b"b", b"watched", b"watched too"];

/// The prefix of the watched keys, and the key of the last write.
const WATCHED: &[u8] = b"watched";

/// The value of the last write, which ends the watchers.
const LAST_VALUE: &[u8] = b"last";

/// Starts the writers, the readers, and a watcher for each namespace.
pub(super) fn spawn_clients(world: &Shared, tasks: &mut JoinSet<Checked>) {
    // Writers share a session, whose windows and known moves they then use concurrently.
    let connect = || try_connect(world).expect("all nodes are running");
    let shared = connect();
    lock(world).writers = WRITERS;
    for number in 0..WRITERS {
        let kv = if number == 0 { connect() } else { shared.clone() };
        tasks.spawn(writer(Arc::clone(world), kv, number));
    }
    for _ in 0..READERS {
        tasks.spawn(reader(Arc::clone(world)));
    }
    for namespace in 0..lock(world).history.oracles.len() {
        tasks.spawn(watcher(Arc::clone(world), namespace));
    }
}

/// Returns a client with a new session, which reads from a random node.
fn try_connect(world: &Shared) -> Option<Kv> {
    let node = lock(world).any_node()?;
    Some(client_of(world, node))
}

fn client_of(world: &Shared, node: Endpoint) -> Kv {
    let link = Link::open(world, node.backend);
    let session = Session::new(link).expect("the system has a random source");
    Kv::new(Arc::new(session), &node.shards)
}

/// Like [`try_connect`], but takes some time, and waits until a node runs.
async fn connect(world: &Shared) -> Kv {
    loop {
        pause(world, 1..4).await;
        if let Some(kv) = try_connect(world) {
            return kv;
        }
    }
}

fn any_namespace(world: &Shared) -> (usize, ShardKey) {
    let world = &mut *lock(world);
    let namespace = world.rng.usize(..world.history.oracles.len());
    (namespace, world.history.oracles[namespace].shard.clone())
}

/// Draws an operation that contains `unique`.
fn operation(rng: &mut fastrand::Rng, unique: &str) -> Bytes {
    let (key, ms) = (KEYS[rng.usize(..KEYS.len())], rng.u64(1..300));
    let value = unique.repeat(if rng.u32(..8) == 0 { 60 } else { 1 }).into_bytes();
    let put = |ttl_ms, condition| Op::Put { key, value: &value, ttl_ms, condition }.encode();
    match rng.u32(..8) {
        0..3 => put(None, None),
        3..5 => put(Some(ms), None),
        5 => put(None, Some(Condition::Missing)),
        6 => {
            let acquire = ("lock", unique, 100 + ms, ms, 0, "");
            envelope::encode_op(quorate_services::lock::protocol::ACQUIRE, &acquire)
        }
        _ => {
            let (events, labels) = ([Bytes::from(value)], Vec::<(&str, &str)>::new());
            let append = ("stream", None::<u64>, &events[..], Some(unique), labels);
            envelope::encode_op(quorate_services::events::protocol::APPEND, &append)
        }
    }
}

/// Returns a large write that changes nothing. It makes the nodes rotate and trim their logs.
fn filler(unique: &str) -> Bytes {
    let (key, condition) = (unique.as_bytes(), Some(Condition::Exists));
    Op::Put { key, value: &[0; FILLER_BYTES], ttl_ms: None, condition }.encode()
}

async fn writer(world: Shared, kv: Kv, number: usize) -> Checked {
    for count in 0.. {
        if lock(&world).is_healed {
            break;
        }
        let unique = format!("w{number}-{count}");
        let payload = match (number, count % 3) {
            (0, 0) => filler(&unique),
            _ => operation(&mut lock(&world).rng, &unique),
        };
        write(&world, &kv, any_namespace(&world), payload).await?;
    }
    lock(&world).writers -= 1;
    Ok(())
}

/// Resumes an operation until it is accepted. No move may make it fail.
async fn write(
    world: &Shared,
    kv: &Kv,
    (namespace, shard): (usize, ShardKey),
    payload: Bytes,
) -> Checked {
    let mut attempt = kv.session().begin(&shard, payload.clone(), None);
    loop {
        match kv.session().commit(attempt, WITHIN).await {
            Ok(_) if lock(world).history.oracles[namespace].applied.contains(&payload) => {
                return Ok(());
            }
            Ok(_) => return violation(format!("a write to {shard} was accepted but not applied")),
            Err(SessionError::Unknown { attempt: again, error: None }) => attempt = *again,
            Err(error) => return violation(format!("a write to {shard} failed: {error}")),
        }
        // A retry may come long after its namespace has moved.
        if lock(world).rng.u32(..4) == 0 {
            pause(world, 1..400).await;
        }
    }
}

/// Checks that each read returns a state that existed, and a linearizable one the newest.
async fn reader(world: Shared) -> Checked {
    while !lock(&world).is_healed {
        pause(&world, 1..8).await;
        let Some(node) = lock(&world).node_for_reads() else { continue };
        let kv = client_of(&world, node);
        let (namespace, shard) = any_namespace(&world);
        let key = KEYS[lock(&world).rng.usize(..KEYS.len())];
        let is_local = lock(&world).rng.u32(..4) == 0;
        let (options, at_least) = match is_local {
            true => (ReadOptions::local(), 0),
            false => (ReadOptions::default(), lock(&world).history.oracles[namespace].revision()),
        };
        let Ok(got) = kv.get(&shard, key, options.within(WITHIN)).await else {
            continue;
        };
        let world = &mut *lock(&world);
        world.report.reads += 1;
        if got.revision < at_least {
            return violation(format!("a read of {shard} at {at_least} returned {got:?}"));
        }
        let changes = world.history.oracles[namespace].changes(1..got.revision + 1);
        let expected = changes.iter().rfind(|it| it.key == key).and_then(|it| it.entry.clone());
        if got.entry != expected {
            return violation(format!("a read of {shard} returned {got:?}, not {expected:?}"));
        }
    }
    Ok(())
}

/// Follows the changes with long polls that never time out, until the last write.
async fn watcher(world: Shared, namespace: usize) -> Checked {
    let shard = lock(&world).history.oracles[namespace].shard.clone();
    let mut from = 1;
    loop {
        let kv = connect(&world).await;
        let poll = LongPoll::new(from, WATCHED.into(), WITHIN, |_| Box::pin(pending()));
        let options = ReadOptions::default().at_least(from - 1).within(WITHIN);
        let Ok(page) = kv.reads().next_changes(&shard, &poll, options).await else {
            continue;
        };
        let world = &mut *lock(&world);
        let oracle = &world.history.oracles[namespace];
        let watched =
            |next| oracle.changes(from..next).iter().filter(|it| it.key.starts_with(WATCHED));
        match page {
            Changes::Compacted { oldest } if from < oracle.listed_from() => from = oldest,
            Changes::Changes { changes, next, .. } if changes.iter().eq(watched(next)) => {
                world.report.watched += changes.len() as u64;
                from = next;
                if changes.iter().flat_map(|it| &it.entry).any(|entry| entry.value == LAST_VALUE) {
                    return Ok(());
                }
            }
            page => return violation(format!("a watch of {shard} from {from} got {page:?}")),
        }
    }
}

/// Has each group apply a batch, which raises its protocol version while all nodes are up.
pub(super) async fn upgrader(world: Shared) -> Checked {
    let moves = Moves::new(connect(&world).await);
    while moves.locations(WITHIN).await.is_err() {}
    Ok(())
}

/// Moves namespaces to random groups, and cancels moves, without regard for other movers.
pub(super) async fn mover(world: Shared) -> Checked {
    let page_bytes = 400 << lock(&world).rng.u32(..8);
    // The validators of a run crash, but do not lie.
    let moves = Moves::new(connect(&world).await).page_bytes(page_bytes).trusting_node();
    loop {
        pause(&world, 1..100).await;
        let (_, shard) = any_namespace(&world);
        let to = lock(&world).any_group();
        let cancels = lock(&world).rng.u32(..4) == 0;
        let is_upgraded = lock(&world).history.is_upgraded(to);
        // A mover repeats a call that a fault has interrupted, unless it gives up.
        loop {
            let result = match cancels {
                true => moves.cancel(&shard, WITHIN).await.map(drop),
                false => moves.move_to(&shard, to, WITHIN).await,
            };
            match result {
                Err(MoveError::Refused { .. }) if !is_upgraded && !cancels => break,
                Err(error @ (MoveError::Inconsistent { .. } | MoveError::Refused { .. })) => {
                    return violation(error.to_string());
                }
                Err(MoveError::Step(_) | MoveError::Policy(_))
                    if lock(&world).rng.u32(..16) > 0 => {}
                Ok(()) | Err(_) => break,
            }
        }
    }
}

/// After the faults: cancels the unfinished moves, and writes a last value to each namespace.
pub(super) async fn operator(world: Shared) -> Checked {
    let kv = connect(&world).await;
    let moves = Moves::new(kv.clone()).trusting_node();
    let shards: Vec<_> = lock(&world).history.oracles.iter().map(|it| it.shard.clone()).collect();
    for shard in &shards {
        while let Err(MoveError::Step(_)) = moves.cancel(shard, WITHIN).await {}
    }
    while lock(&world).writers > 0 {
        pause(&world, 1..20).await;
    }
    for namespace in shards.into_iter().enumerate() {
        write(&world, &kv, namespace, Op::put(WATCHED, LAST_VALUE).encode()).await?;
    }
    loop {
        match moves.locations(WITHIN).await {
            Ok(locations) if locations.iter().all(|it| it.moving_to.is_none()) => return Ok(()),
            Ok(locations) => return violation(format!("moves remain unfinished: {locations:?}")),
            Err(_) => pause(&world, 1..20).await,
        }
    }
}
