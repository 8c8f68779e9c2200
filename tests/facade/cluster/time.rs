//! Log time counts quiet periods across restarts, and validators bound the dates of batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use quorate::frame::CalendarTime;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::plugin::Clock;
use quorate::testing::{Cluster, TokioClock};
use quorate::{Consistency, NodeId, ShardKey};
use quorate_driver_api::batch_date;
use tokio::time::{Instant, sleep};

use super::{GROUP, MINUTE, has_key, nodes, put, start};

const SECOND: Duration = Duration::from_secs(1);

const FIRST: NodeId = NodeId::new(1);

#[tokio::test(start_paused = true)]
async fn ttl_counts_quiet_time_across_a_rolling_restart() {
    let mut cluster = start(Cluster::builder("raft", 3)).await;
    let began = Instant::now();
    put(cluster.node(FIRST), PutOptions::default().ttl_ms(600_000)).await;
    sleep(9 * MINUTE).await;
    for id in cluster.ids() {
        cluster.node(id).close().await.unwrap();
        cluster.restart(id).await.unwrap();
        cluster.node(id).ready(MINUTE).await.unwrap();
    }
    while has_key(cluster.node(FIRST), ReadOptions::default()).await {
        sleep(SECOND).await;
    }
    assert!((10 * MINUTE..11 * MINUTE).contains(&began.elapsed()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn long_ttl_ends_on_a_node_that_keeps_restarting() {
    let mut cluster = start(Cluster::builder("raft", 1)).await;
    let mut restarts = 0;
    loop {
        let node = cluster.node(FIRST);
        node.ready(MINUTE).await.unwrap();
        if restarts == 0 {
            // A sixteenth of this TTL is longer than the node runs.
            put(node, PutOptions::default().ttl_ms(100_000)).await;
        }
        sleep(5 * SECOND).await;
        let is_alive = has_key(node, ReadOptions::local()).await;
        node.close().await.unwrap();
        cluster.restart(FIRST).await.unwrap();
        restarts += 1;
        if !is_alive {
            break;
        }
        assert!(restarts < 40, "a restart costs at most half of the uptime");
    }
    assert!(restarts >= 20, "the key expired after {restarts} times 5 s");
}

#[cfg(feature = "quorum")]
#[tokio::test(start_paused = true)]
async fn ttl_stands_still_without_a_quorum_of_validators_but_not_without_one_of_them() {
    let cluster = start(Cluster::builder("quorum", 4)).await;
    put(cluster.node(FIRST), PutOptions::default().ttl_ms(30_000)).await;
    for (cut_off, stays) in [(&[3, 4].map(NodeId::new)[..], true), (&[NodeId::new(4)], false)] {
        cluster.partition(cut_off);
        sleep(MINUTE).await;
        cluster.heal();
        sleep(5 * SECOND).await;
        assert_eq!(has_key(cluster.node(FIRST), ReadOptions::default()).await, stays);
    }
}

/// Paused time, with a wall clock that stands at a fixed date.
#[derive(Debug)]
struct Dated(TokioClock, SystemTime);

impl Clock for Dated {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn calendar(&self) -> SystemTime {
        self.1
    }

    fn follows_runtime(&self) -> bool {
        true
    }
}

/// Paused time on a machine that was suspended for this many seconds.
#[derive(Debug)]
struct Suspended(TokioClock, Arc<AtomicU64>);

impl Clock for Suspended {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn suspended(&self) -> Duration {
        Duration::from_secs(self.1.load(Ordering::SeqCst))
    }

    fn follows_runtime(&self) -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn bounded_read_counts_the_time_of_a_suspend() {
    let seconds = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&seconds);
    let clock = move |_| Arc::new(Suspended(TokioClock::new(), Arc::clone(&shared))) as _;
    let cluster = start(Cluster::builder("raft", 3).clock(clock)).await;
    let (backend, shard) = (cluster.node(FIRST).backend(), ShardKey::new("a", "b").unwrap());
    let read = || backend.read_barrier(&shard, Consistency::Bounded(MINUTE), 5 * SECOND);
    read().await.unwrap();
    cluster.partition(&[FIRST]);
    read().await.unwrap();
    seconds.store(3600, Ordering::SeqCst);
    assert!(read().await.is_err(), "the state may be an hour old");
    cluster.heal();
    sleep(10 * SECOND).await;
    read().await.unwrap();
}

fn hour(number: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(3600 * number)
}

/// Writes through validators whose wall clocks show these hours. Returns the dates of all batches.
async fn dates(hours: [u64; 4]) -> Vec<Option<CalendarTime>> {
    let builder = Cluster::builder("quorum", 4)
        .clock(move |id| Arc::new(Dated(TokioClock::new(), hour(hours[id.number() as usize - 1]))));
    let cluster = start(builder).await;
    let nodes: [_; 4] = nodes(&cluster);
    for node in nodes.iter().cycle().take(12) {
        put(node, PutOptions::default().within(MINUTE)).await;
    }
    let mut dates = Vec::new();
    for index in 1..=nodes[3].status().groups[0].applied {
        dates.push(batch_date(
            &nodes[3].backend().admin().decided(GROUP, index).await.unwrap().body,
        ));
    }
    dates
}

#[tokio::test(start_paused = true)]
async fn date_of_one_wrong_validator_is_never_decided() {
    // One of the four is the first proposer.
    for (wrong, wrong_hour) in [(0, 9), (1, 11), (2, 9), (3, 11)] {
        let mut hours = [10; 4];
        hours[wrong] = wrong_hour;
        let dates: Vec<_> = dates(hours).await.into_iter().flatten().collect();
        let is_right = dates.iter().all(|date| *date == hour(10).into());
        assert!(dates.len() >= 10 && is_right, "{hours:?}: {dates:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn validators_whose_clocks_all_differ_decide_undated_batches() {
    assert_eq!(dates([1, 2, 3, 4]).await.last(), Some(&None));
}
