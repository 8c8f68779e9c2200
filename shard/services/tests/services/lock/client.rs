//! Client behaviour, timing and request counts, in virtual time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_services::lock::{LockError, LockOptions};
use quorate_shard::kv::{KvError, ReadOptions};
use tokio::time::{Instant, sleep, timeout};

use crate::lock::support::{Delivery, clients, shard};

const TTL: Duration = Duration::from_secs(1);

fn options() -> LockOptions {
    LockOptions::default().ttl(TTL)
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_handed_over_soon_and_waiting_for_it_costs_little() {
    let [(one, _), (other, link)] = clients();
    let shard = shard();
    let guard = one.acquire(&shard, "a", options()).await.unwrap();
    let waiting = tokio::spawn({
        let (other, shard) = (other.clone(), shard.clone());
        async move {
            let acquired = other.acquire(&shard, "a", options()).await;
            acquired.map(|guard| (guard, Instant::now()))
        }
    });
    for _ in 0..300 {
        sleep(TTL / 10).await;
        assert_eq!(link.harness().rows(), 2, "it keeps its place");
    }
    assert!(!guard.is_lost() && !waiting.is_finished());
    let proposed = link.proposed.load(Ordering::Relaxed);
    assert!(proposed <= 95, "{proposed} frames keep the place for thirty times ttl");

    let released = Instant::now();
    let token = guard.token();
    assert!(guard.release().await.unwrap());
    let (next, granted) = waiting.await.unwrap().unwrap();
    assert!(next.token() > token);
    assert!(granted - released < ms(5), "{:?}", granted - released);
    assert!(!other.check(&shard, "a", token).await.unwrap());
    assert!(other.check(&shard, "a", next.token()).await.unwrap());

    // Dropping the guard also releases the lock.
    drop(next);
    let third = one.acquire(&shard, "a", options()).await.unwrap();
    assert!(granted.elapsed() < ms(60), "{:?}", granted.elapsed());
    assert!(third.release().await.unwrap());
    assert_eq!(link.harness().rows(), 0);
}

/// Holds for any moment of the partition, and whether renewals are lost or answered late.
#[tokio::test(start_paused = true)]
async fn a_guard_is_lost_before_another_is_granted() {
    let [soon, late, too_late, never] =
        [ms(0), ms(300), ms(700), Duration::MAX].map(Delivery::Answered);
    for (before, then) in
        [(soon, Delivery::Lost), (late, Delivery::Lost), (soon, too_late), (soon, never)]
    {
        for after in (0..2 * TTL.as_millis() as u64).step_by(173) {
            let [(one, link), (other, _)] = clients();
            let shard = shard();
            link.set(before);
            let guard = one.acquire(&shard, "a", options()).await.unwrap();
            sleep(ms(after)).await;
            assert!(!guard.is_lost());
            link.set(then);
            let (lost, next) = tokio::join!(
                async {
                    guard.lost().await;
                    let holder = link.harness().holder().map(|(_, token)| token);
                    assert_eq!(holder, Some(guard.token()), "cut off after {after} ms");
                    Instant::now()
                },
                async {
                    let next = other.acquire(&shard, "a", options()).await.unwrap();
                    (next.token(), Instant::now())
                },
            );
            assert!(next.0 > guard.token());
            assert!(next.1 - lost >= TTL / 6, "{:?} to stop", next.1 - lost);
            link.set(soon);
            assert!(guard.is_lost(), "it stays lost");
            assert!(!guard.release().await.unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holder_notices_a_forced_release() {
    let day = Duration::from_secs(24 * 3600);
    let shard = shard();
    for (ttl, within) in [(TTL, TTL / 2), (day, ms(10_100))] {
        let [(one, _), (operator, _)] = clients();
        let guard = one.acquire(&shard, "a", options().ttl(ttl)).await.unwrap();
        assert!(!operator.release_token(&shard, "a", guard.token() + 1).await.unwrap());
        assert!(operator.release_token(&shard, "a", guard.token()).await.unwrap());
        timeout(within, guard.lost()).await.expect("with the next renewal");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_or_cancelled_acquire_leaves_no_rows() {
    let [(one, link), (other, _)] = clients();
    let shard = shard();
    let guard = one.acquire(&shard, "a", options()).await.unwrap();
    let error = other.acquire(&shard, "a", options().ttl(ms(0))).await.unwrap_err();
    assert!(matches!(&error, LockError::Kv(KvError::Refused(_))), "{error}");
    let error = other.try_acquire(&shard, "a", options()).await.unwrap_err();
    assert!(matches!(error, LockError::Held { left, .. } if left <= TTL), "{error}");
    // The call fails after the configured wait.
    let began = Instant::now();
    let error = other.acquire(&shard, "a", options().wait(ms(500))).await.unwrap_err();
    assert!(matches!(error, LockError::Held { .. }), "{error}");
    assert!((ms(500)..ms(510)).contains(&began.elapsed()), "{:?}", began.elapsed());
    assert_eq!(link.harness().rows(), 1);
    // Cancel at every moment, including while a request is in flight.
    for after in 0..50 {
        let cancelled = timeout(ms(after), other.acquire(&shard, "a", options())).await;
        assert!(cancelled.is_err());
        sleep(ms(5)).await;
        assert_eq!(link.harness().rows(), 1, "after {after} ms");
    }
    let held = one.get(&shard, "a", ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!((held.0.token, held.1.len()), (guard.token(), 0));
    assert!(guard.release().await.unwrap());
    for after in 0..5 {
        let _ = timeout(ms(after), other.acquire(&shard, "a", options())).await;
        sleep(ms(5)).await;
        assert_eq!(link.harness().rows(), 0, "granted and released after {after} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlives_a_cluster_that_does_not_answer() {
    let [(one, link)] = clients();
    link.set(Delivery::Answered(Duration::MAX));
    let heals = async {
        sleep(ms(2500)).await;
        link.set(Delivery::Answered(Duration::ZERO));
    };
    let shard = shard();
    let (guard, ()) = tokio::join!(one.acquire(&shard, "a", options()), heals);
    let guard = guard.unwrap();
    assert!(!guard.is_lost());
    assert_eq!(link.harness().holder().map(|(_, token)| token), Some(guard.token()));
    link.set(Delivery::Lost);
    let error = one.try_acquire(&shard, "b", options()).await.unwrap_err();
    assert!(matches!(error, LockError::Unanswered(None)), "{error}");
}

/// The ways in which the cluster can be unavailable for longer than one request timeout.
const OUTAGES: [Delivery; 3] =
    [Delivery::Lost, Delivery::Answered(Duration::MAX), Delivery::Refused];

#[tokio::test(start_paused = true)]
async fn lock_is_released_after_an_outage() {
    let hour = options().ttl(Duration::from_secs(3600));
    for outage in OUTAGES {
        for is_dropped in [false, true] {
            let [(one, link)] = clients();
            let guard = one.acquire(&shard(), "a", hour.clone()).await.unwrap();
            link.set(outage);
            let heals = async {
                sleep(ms(5000)).await;
                link.set(Delivery::Answered(ms(0)));
            };
            if is_dropped {
                drop(guard);
                heals.await;
            } else {
                let (released, ()) = tokio::join!(guard.release(), heals);
                assert!(released.unwrap(), "{outage:?}: it was held until then");
            }
            sleep(ms(2100)).await;
            assert_eq!(link.harness().rows(), 0, "{outage:?}, {is_dropped}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn release_times_out_and_continues_in_the_background() {
    let [(one, link)] = clients();
    let hour = options().ttl(Duration::from_secs(3600));
    let guard = one.acquire(&shard(), "a", hour).await.unwrap();
    link.set(Delivery::Lost);
    let began = Instant::now();
    let error = guard.release().await.unwrap_err();
    assert!(matches!(error, LockError::Unanswered(None)), "{error}");
    assert!(began.elapsed() < ms(12_100), "{:?}", began.elapsed());
    sleep(ms(60_000)).await;
    link.set(Delivery::Answered(ms(0)));
    sleep(ms(2100)).await;
    assert_eq!(link.harness().rows(), 0, "the release continues in the background");
}

#[tokio::test(start_paused = true)]
async fn waiter_leaves_the_queue_after_an_outage() {
    let hour = options().ttl(Duration::from_secs(3600));
    for outage in OUTAGES {
        for is_cancelled in [false, true] {
            let [(one, link), (other, others)] = clients();
            let shard = shard();
            let guard = one.acquire(&shard, "a", hour.clone()).await.unwrap();
            let wait = hour.clone().wait(if is_cancelled { ms(60_000) } else { ms(1000) });
            let waits = timeout(ms(4000), other.acquire(&shard, "a", wait));
            let fails = async {
                sleep(ms(500)).await;
                assert_eq!(link.harness().rows(), 2, "it waits");
                others.set(outage);
            };
            let (ended, ()) = tokio::join!(waits, fails);
            assert_eq!(ended.is_err(), is_cancelled, "{outage:?}");
            // The lock passes to the departed waiter, until its request to leave gets through.
            assert!(guard.release().await.unwrap());
            others.set(Delivery::Answered(ms(0)));
            sleep(ms(2100)).await;
            assert_eq!(link.harness().rows(), 0, "{outage:?}, {is_cancelled}");
        }
    }
}
