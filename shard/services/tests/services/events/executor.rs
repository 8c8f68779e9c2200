//! The executor against an in-memory node.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use quorate_replicator::ShardKey;
use quorate_services::events::{
    Aggregate, Append, Changes, EventStore, ExecuteError, Executor, ExecutorOptions, MessagePack,
    Place, Saved,
};
use serde::{Deserialize, Serialize};

use crate::events::client::{done, open, reads};

thread_local! {
    /// The number of events that were folded on this thread.
    static FOLDED: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

impl Aggregate for Account {
    type Event = i64;
    type Codec = MessagePack;

    fn event_type(amount: &i64) -> &str {
        if *amount < 0 { "withdrawn" } else { "deposited" }
    }

    fn apply(&mut self, amount: &i64) {
        FOLDED.set(FOLDED.get() + 1);
        self.balance += amount;
    }
}

fn executor(store: &EventStore, shard: &ShardKey, options: ExecutorOptions) -> Executor<Account> {
    Executor::new(store.clone(), shard.clone(), options)
}

fn book(amount: i64) -> impl Fn(&mut Changes<Account>) -> Result<(), &'static str> {
    move |account| {
        if account.state().balance + amount < 0 {
            return Err("overdrawn");
        }
        account.raise(amount);
        Ok(())
    }
}

async fn balance_after(executor: &Executor<Account>, amount: i64) -> i64 {
    executor.execute("a", book(amount)).await.unwrap().state.balance
}

#[tokio::test]
async fn cached_state_folds_only_new_events_and_is_confirmed_before_a_rejection() {
    let (store, shard) = open().await;
    let [one, other] = [(); 2].map(|()| executor(&store, &shard, ExecutorOptions::default()));
    for _ in 0..10 {
        balance_after(&one, 1).await;
    }
    assert_eq!(FOLDED.replace(0), 10);
    assert_eq!(balance_after(&other, 5).await, 15);
    FOLDED.set(0);
    assert_eq!(balance_after(&one, -15).await, 0, "the cached balance was 10");
    assert_eq!(FOLDED.get(), 2);
    let rejected = other.execute("a", book(-1)).await;
    assert!(matches!(rejected, Err(ExecuteError::Rejected("overdrawn"))), "{rejected:?}");
    balance_after(&one, 7).await;
    assert_eq!(other.get("a").await.unwrap().state.balance, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_executors_count_exactly_once_while_they_snapshot_and_trim() {
    let (store, shard) = open().await;
    let options = ExecutorOptions::default().snapshot_every(7).trim(true).attempts_max(1000);
    let writers = [(); 4].map(|()| {
        let executor = executor(&store, &shard, options);
        tokio::spawn(async move {
            for _ in 0..25 {
                let executed = executor.execute("a", book(1)).await.unwrap();
                assert_eq!(executed.state.balance as u64, executed.last);
            }
        })
    });
    for writer in writers {
        writer.await.unwrap();
    }
    assert_eq!(executor(&store, &shard, options).get("a").await.unwrap().state.balance, 100);
    let history = store.events(&shard, "a", 0, reads()).await.unwrap();
    assert!(history.snapshot.is_some() && history.events.len() < 7, "{history:?}");
}

#[tokio::test]
async fn hooks_run_once_after_success_and_a_panic_in_one_is_contained() {
    let (store, shard) = open().await;
    let [one, other] = [(); 2].map(|()| executor(&store, &shard, ExecutorOptions::default()));
    balance_after(&one, 1).await;
    balance_after(&other, 2).await;
    let (calls, mut attempts) = (Arc::new(Mutex::new(Vec::new())), 0);
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(17);
    let command = |account: &mut Changes<Account>| {
        attempts += 1;
        let calls = Arc::clone(&calls);
        account.on_success(|_, _| panic!("a hook fails"));
        account.on_success(move |state, events| {
            calls.lock().unwrap().push((state.balance, events.to_vec()));
        });
        account.set_status("open");
        account.set_label("owner", "ann");
        account.set_time(time);
        book(-1)(account)
    };
    one.execute("a", command).await.unwrap();
    assert_eq!((attempts, &*calls.lock().unwrap()), (2, &vec![(2, vec![-1])]));
    let history = store.load(&shard, "a", reads()).await.unwrap();
    let (event, status) = (&history.events[2], history.head.status.unwrap());
    assert_eq!((event.event_type.as_deref(), event.time()), (Some("withdrawn"), Some(time)));
    assert_eq!((status.time(), &*history.head.labels["owner"]), (Some(time), "ann"));

    let impatient = executor(&store, &shard, ExecutorOptions::default().attempts_max(1));
    impatient.get("a").await.unwrap();
    balance_after(&one, 1).await;
    let contended = impatient.execute("a", book(1)).await;
    assert!(matches!(contended, Err(ExecuteError::Contended { attempts: 1 })), "{contended:?}");
}

#[tokio::test]
async fn cached_state_of_a_deleted_stream_is_dropped() {
    let (store, shard) = open().await;
    let [one, other, reader] =
        [(); 3].map(|()| executor(&store, &shard, ExecutorOptions::default()));
    balance_after(&one, 100).await;
    reader.get("a").await.unwrap();
    let _ = store.delete(&shard, "a", None).await.unwrap();
    // The new stream has as many events as the old one.
    balance_after(&other, 5).await;
    assert_eq!(reader.get("a").await.unwrap().state.balance, 5);
    assert_eq!(balance_after(&one, 1).await, 6);
    let _ = store.delete(&shard, "a", None).await.unwrap();
    assert_eq!(balance_after(&one, 1).await, 1);
}

#[tokio::test]
async fn snapshot_spares_the_events_unless_it_cannot_be_decoded() {
    let (store, shard) = open().await;
    let fresh = || executor(&store, &shard, ExecutorOptions::default());
    balance_after(&fresh(), 3).await;
    fresh().save_snapshot("a").await.unwrap();
    FOLDED.set(0);
    assert_eq!((fresh().get("a").await.unwrap().state.balance, FOLDED.get()), (3, 0));
    assert_eq!(store.save(&shard, "a", 1, b"\xc1").await.unwrap(), Saved::Done);
    assert_eq!(fresh().get("a").await.unwrap().state.balance, 3);
    store.trim(&shard, "a", Place::END).await.unwrap();
    assert!(matches!(fresh().get("a").await, Err(ExecuteError::Decode { number: 1, .. })));

    done(store.append(&shard, "b", None, &Append::default().event(&b"\xc1"[..])).await);
    assert!(matches!(fresh().get("b").await, Err(ExecuteError::Decode { number: 1, .. })));
}
