//! Campaigns and observers, in virtual time.

use std::time::Duration;

use quorate_services::lock::{LockOptions, Observer};
use quorate_shard::kv::ReadOptions;
use tokio::time::{sleep, timeout};

use crate::lock::support::{Delivery, clients, shard};

/// Shorter than any interval at which a client repeats a query.
const AT_ONCE: Duration = Duration::from_millis(10);

/// Runs `change` while the observer waits, and returns the value that it then reports.
async fn observed(observer: &mut Observer, change: impl Future<Output = ()>) -> Option<String> {
    let (leader, ()) = tokio::join!(timeout(2 * AT_ONCE, observer.next()), async {
        sleep(AT_ONCE).await;
        change.await;
    });
    leader.expect("the change wakes the observer").unwrap().map(|leader| leader.value)
}

#[tokio::test(start_paused = true)]
async fn observer_follows_campaign_proclaim_and_resign() {
    let [one, other, outsider] = clients().map(|(locks, _)| locks.election(&shard(), "a"));
    let mut observer = outsider.observe();
    assert_eq!(observer.next().await.unwrap(), None);
    let guard = one.campaign("one", LockOptions::default()).await.unwrap();
    let leader = observer.next().await.unwrap().unwrap();
    assert_eq!((leader.value.as_str(), leader.token), ("one", guard.token()));
    assert_eq!(outsider.leader(ReadOptions::default()).await.unwrap(), Some(leader));

    let candidate = other.clone();
    let campaign =
        tokio::spawn(async move { candidate.campaign("other", LockOptions::default()).await });
    let longer_than_a_wait = 2 * LockOptions::default().wait;
    timeout(longer_than_a_wait, observer.next()).await.expect_err("a renewal is no change");
    let proclaim = async { assert!(one.proclaim(&guard, "moved").await.unwrap()) };
    assert_eq!(observed(&mut observer, proclaim).await.unwrap(), "moved");
    let resign = async { assert!(one.resign(guard).await.unwrap()) };
    assert_eq!(observed(&mut observer, resign).await.unwrap(), "other");
    let guard = timeout(AT_ONCE, campaign).await.unwrap().unwrap().unwrap();
    assert_eq!(observed(&mut observer, async { drop(guard) }).await, None);
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_cut_off_is_replaced_and_cannot_proclaim() {
    let [(one, link), (other, _)] = clients();
    let lease = one.grant_lease(&shard(), Duration::from_secs(1), "").await.unwrap();
    let (one, other) = (lease.election("a"), other.election(&shard(), "a"));
    let deposed = one.campaign("one", LockOptions::default()).await.unwrap();
    link.set(Delivery::Lost);
    let guard = other.campaign("other", LockOptions::default()).await.unwrap();
    assert!(deposed.is_lost() && guard.token() > deposed.token());
    link.set(Delivery::Answered(Duration::ZERO));
    assert!(!one.proclaim(&deposed, "again").await.unwrap());
    assert_eq!(one.leader(ReadOptions::default()).await.unwrap().unwrap().value, "other");
}
