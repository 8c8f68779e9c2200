//! Clients of a real node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::limits::SESSION_UNSETTLED_MAX;
use quorate_replicator::{Backend, Driver, Durability, Env, MonotonicClock, NodeId, Session};
use quorate_services::lock::{LockOptions, Locks};
use quorate_shard::{Kv, Shards};

use crate::lock::support::{builder, shard};

async fn open() -> (Arc<dyn Backend>, Shards) {
    let (machine, shards) = builder().build();
    let mut env = Env::new(NodeId::new(1), "unused", Arc::new(MonotonicClock::new()), 1);
    env.durability = Durability::Memory;
    let hosted = Hosted::new(Local, HostConfig::default());
    (hosted.open(LocalConfig::default(), env, Box::new(machine)).await.unwrap(), shards)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_node_hand_a_lock_over() {
    const TASKS: usize = 4;
    const ROUNDS: usize = 5;

    let (node, shards) = open().await;
    let (held, last) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| {
            let session = Session::new(Arc::clone(&node)).unwrap();
            let locks = Locks::new(Kv::new(Arc::new(session), &shards)).unwrap();
            let (held, last) = (Arc::clone(&held), Arc::clone(&last));
            tokio::spawn(async move {
                for _ in 0..ROUNDS {
                    let guard = locks.acquire(&shard(), "a", LockOptions::default()).await.unwrap();
                    assert!(!held.swap(true, Ordering::SeqCst), "two hold it");
                    assert!(last.swap(guard.token(), Ordering::SeqCst) < guard.token());
                    tokio::task::yield_now().await;
                    assert!(held.swap(false, Ordering::SeqCst));
                    assert!(guard.release().await.unwrap());
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let rows = shards.read(&shard(), |view| view.len(20) + view.len(21)).unwrap();
    assert_eq!(rows, Some(0));
    node.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unsettled_application_attempt_does_not_block_locks() {
    let (node, shards) = open().await;
    let kv = Kv::new(Arc::new(Session::new(Arc::clone(&node)).unwrap()), &shards);
    let locks = Locks::new(kv.clone()).unwrap();
    let _kept = kv.session().begin(&shard(), "", None);
    // Two operations each.
    for _ in 0..=SESSION_UNSETTLED_MAX / 2 {
        let guard = locks.try_acquire(&shard(), "a", LockOptions::default()).await.unwrap();
        assert!(guard.release().await.unwrap());
    }
    node.close().await.unwrap();
}
