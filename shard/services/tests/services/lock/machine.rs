//! The rules of the state machine, one at a time.

use quorate_services::lock::limits::{MS_MAX, NAME_BYTES_MAX, PAGE_LOCKS_MAX, WAITERS_MAX};
use quorate_services::lock::protocol::{self, Acquired};
use quorate_services::lock::{Lock, Waiter};
use quorate_shard::kv::{Op, Reply};
use quorate_shard::limits::DUE_MAX;
use quorate_shard::{Refusal, envelope};

use crate::lock::support::{builder, harness, harness_of};

fn waits(place: u32, left_ms: u64) -> Acquired {
    Acquired::Waiting { place, left_ms }
}

fn granted(token: u64, left_ms: u64) -> Acquired {
    Acquired::Granted { token, left_ms }
}

#[test]
fn a_holder_renews_and_never_shortens() {
    let mut harness = harness();
    assert_eq!(harness.acquire("one", 100, 0), granted(1, 100));
    assert_eq!(harness.acquire("two", 100, 0), Acquired::Held { by: "one".into(), left_ms: 100 });
    harness.pass(10);
    assert_eq!(harness.acquire("one", 50, 0), granted(1, 90));
    assert_eq!(harness.call(protocol::RENEW, &("a", 1, 10)), Ok(true));
    assert_eq!(harness.acquire("two", 100, 0), Acquired::Held { by: "one".into(), left_ms: 90 });
    assert_eq!(harness.call(protocol::RENEW, &("a", 1, 200)), Ok(true));
    harness.pass(199);
    assert_eq!(harness.acquire("two", 100, 0), Acquired::Held { by: "one".into(), left_ms: 1 });
    harness.pass(1);
    assert_eq!(harness.holder(), None);
    assert_eq!(harness.call(protocol::RENEW, &("a", 1, 100)), Ok(false));
    assert_eq!(harness.call(protocol::RELEASE, &("a", 1)), Ok(false));
    assert_eq!(harness.rows(), 0);
}

#[test]
fn lock_is_handed_over_by_priority_and_arrival() {
    let mut harness = harness();
    assert_eq!(harness.acquire("first", 10, 0), granted(1, 10));
    let mut wait = |holder, priority| -> Acquired {
        harness.call(protocol::ACQUIRE, &("a", holder, 20, 1000, priority, "note")).unwrap()
    };
    assert_eq!(wait("low", -1), waits(1, 10));
    assert_eq!(wait("early", 0), waits(1, 10));
    assert_eq!(wait("late", 0), waits(2, 10));
    assert_eq!(wait("high", 7), waits(1, 10));
    assert_eq!(wait("low", 9), waits(4, 10), "a waiter keeps its position");
    let (lock, waiters): (Lock, Vec<Waiter>) =
        harness.ask::<Option<_>>(protocol::LOCK, &"a").unwrap().unwrap();
    assert_eq!((lock.holder.as_str(), lock.token, lock.expires.as_ms()), ("first", 1, 10));
    let names: Vec<_> = waiters.iter().map(|one| (one.holder.as_str(), one.priority)).collect();
    assert_eq!(names, [("high", 7), ("early", 0), ("late", 0), ("low", -1)]);

    harness.pass(10);
    let (holder, token) = harness.holder().unwrap();
    assert_eq!((holder.as_str(), token > 1), ("high", true), "the first holder expired");
    assert_eq!(harness.call(protocol::RELEASE, &("a", 1)), Ok(false), "an old token");
    assert_eq!(harness.call(protocol::RELEASE, &("a", token)), Ok(true));
    let (holder, later) = harness.holder().unwrap();
    assert_eq!((holder.as_str(), later > token), ("early", true));
    let lock = harness.ask::<Option<(Lock, Vec<Waiter>)>>(protocol::LOCK, &"a").unwrap().unwrap().0;
    assert_eq!((lock.expires.as_ms(), lock.metadata.as_str()), (10 + 20, "note"), "as asked for");
    // A request with a wait of zero leaves the queue. The remaining holders then expire.
    assert!(matches!(harness.acquire("late", 20, 0), Acquired::Held { .. }));
    harness.pass(20);
    assert_eq!(harness.holder().unwrap().0, "low");
    harness.pass(20);
    assert_eq!(harness.rows(), 0);
}

#[test]
fn expired_waiters_are_skipped() {
    let mut harness = harness();
    harness.acquire("first", 100, 0);
    assert_eq!(harness.acquire("dead", 100, 50), waits(1, 100));
    assert_eq!(harness.acquire("silent", 100, 100), waits(2, 100));
    assert_eq!(harness.acquire("alive", 100, 50), waits(3, 100));
    harness.pass(40);
    assert_eq!(harness.acquire("alive", 100, 61), waits(3, 60));
    // The lock and two waiters expire in the same batch.
    harness.pass(60);
    assert_eq!(harness.holder().unwrap().0, "alive");
    assert_eq!(harness.rows(), 1);
}

#[test]
fn unconfirmed_grant_expires_with_the_queue_entry() {
    let mut harness = harness();
    harness.acquire("first", 90, 0);
    assert_eq!(harness.acquire("dead", 100, 100), waits(1, 90));
    assert_eq!(harness.acquire("alive", 100, 150), waits(2, 90));
    harness.pass(90);
    assert_eq!(harness.holder().unwrap().0, "dead");
    harness.pass(9);
    assert_eq!(harness.holder().unwrap().0, "dead");
    harness.pass(1);
    let (holder, token) = harness.holder().unwrap();
    assert_eq!(holder, "alive", "100 ms after the dead waiter's last request");
    assert_eq!(
        harness.acquire("alive", 100, 0),
        granted(token, 100),
        "the holder gets its full TTL"
    );
}

/// A batch handles at most `DUE_MAX` due rows before its operations.
#[test]
fn lock_expires_even_if_its_row_is_not_yet_removed() {
    let mut harness = harness();
    let acquire = |name: usize, holder, wait_ms: u64| {
        let body = (format!("{name:06}"), holder, 10, wait_ms, 0, "");
        envelope::encode_op(protocol::ACQUIRE, &body)
    };
    harness.batch(0, (0..DUE_MAX + 3).map(|name| acquire(name, "one", 0)));
    harness.batch(0, vec![acquire(DUE_MAX + 2, "two", 20)]);
    let token = |name: usize| name as u64 + 1;
    let name = |name: usize| format!("{name:06}");
    let renewal = (name(DUE_MAX), token(DUE_MAX), 10);
    let answers = harness.batch(
        10,
        vec![
            envelope::encode_op(protocol::RENEW, &renewal),
            acquire(DUE_MAX + 1, "two", 0),
            acquire(DUE_MAX + 2, "three", 10),
        ],
    );
    let read = |answer: &[u8]| {
        envelope::decode_body::<Acquired>(envelope::open_answer(answer).unwrap().unwrap())
    };
    let renewed = envelope::open_answer(&answers[0]).unwrap().unwrap();
    assert_eq!(envelope::decode_body(renewed), Ok(false));
    let taken_over = read(&answers[1]);
    assert!(
        matches!(taken_over, Ok(Acquired::Granted { token: new, .. }) if new > token(DUE_MAX + 2))
    );
    assert_eq!(read(&answers[2]), Ok(waits(1, 10)), "the earlier waiter holds the lock");
    let holder: Option<(String, u64)> = harness.ask(protocol::HOLDER, &name(DUE_MAX + 2)).unwrap();
    assert_eq!(holder.unwrap().0, "two");
}

#[test]
fn handover_succeeds_when_the_state_is_full() {
    let mut harness = harness_of(builder().limit(|limits| limits.state_bytes_max = 20_000));
    harness.acquire("1", 10, 0);
    let body = ("a", "a longer name", MS_MAX, 1000, 0, "m".repeat(1000));
    assert_eq!(harness.call(protocol::ACQUIRE, &body), Ok(waits(1, 10)));
    let mut keys = 0_u32..;
    for size in [1000, 100, 1, 0] {
        loop {
            let key = keys.next().unwrap().to_be_bytes();
            let answer = harness.batch(0, vec![Op::put(&key, &vec![0; size]).encode()]).remove(0);
            match Reply::decode(&answer).unwrap() {
                Reply::Put { .. } => {}
                Reply::Refused(Refusal::StateFull { .. }) => break,
                reply => panic!("{reply:?}"),
            }
        }
    }
    harness.pass(10);
    assert_eq!(harness.holder().unwrap().0, "a longer name");
}

#[test]
fn limits_are_enforced() {
    let mut harness = harness();
    harness.acquire("first", 100, 0);
    for number in 0..WAITERS_MAX {
        let place = number as u32 + 1;
        assert_eq!(harness.acquire(&format!("waiter {number}"), 100, 100), waits(place, 100));
    }
    assert_eq!(harness.acquire("one more", 100, 100), Acquired::QueueFull);
    assert_eq!(harness.acquire("waiter 7", 100, 100), waits(8, 100));

    let long = "n".repeat(NAME_BYTES_MAX + 1);
    let mut refusal = |name: &str, holder: &str, ttl_ms: u64, wait_ms: u64, metadata: &str| {
        let body = (name, holder, ttl_ms, wait_ms, 0, metadata);
        harness.call::<Acquired>(protocol::ACQUIRE, &body).unwrap_err().to_string()
    };
    let refusals = [
        refusal("", "h", 1, 0, ""),
        refusal("b", "", 1, 0, ""),
        refusal("b", "h", 0, 0, ""),
        refusal(&long, "h", 1, 0, ""),
        refusal("b", &long, 1, 0, ""),
        refusal("b", "h", MS_MAX + 1, 0, ""),
        refusal("b", "h", 1, MS_MAX + 1, ""),
        refusal("b", "h", 1, 0, &long.repeat(3)),
    ];
    assert_eq!(
        refusals,
        [
            "operation is malformed: the lock has no name",
            "operation is malformed: the holder has no name",
            "operation is malformed: a time to live is at least one millisecond",
            "length of the lock's name is 513, at most 512 are allowed",
            "length of the holder's name is 513, at most 256 are allowed",
            "time to live in milliseconds is 86400001, at most 86400000 are allowed",
            "time to wait in milliseconds is 86400001, at most 86400000 are allowed",
            "length of the metadata is 1539, at most 1024 are allowed",
        ]
    );
    assert!(harness.call::<bool>(protocol::RENEW, &("a", 1, MS_MAX + 1)).is_err());
}

#[test]
fn pages_of_locks_are_in_order_and_bounded() {
    let mut harness = harness();
    let names: Vec<_> = (0..PAGE_LOCKS_MAX + 10).map(|number| format!("job/{number:04}")).collect();
    let all = names.iter().map(String::as_str).chain(["jobs", "a"]);
    for name in all {
        let _: Acquired = harness.call(protocol::ACQUIRE, &(name, "h", 9, 0, 0, "")).unwrap();
    }
    let page = |after: Option<&str>, max: u32| -> Vec<String> {
        let locks: Vec<Lock> = harness.ask(protocol::LOCKS, &("job/", after, max)).unwrap();
        locks.into_iter().map(|lock| lock.name).collect()
    };
    assert_eq!(page(None, u32::MAX), names[..PAGE_LOCKS_MAX]);
    assert_eq!(page(Some(&names[PAGE_LOCKS_MAX - 1]), u32::MAX), names[PAGE_LOCKS_MAX..]);
    assert_eq!(page(Some("a"), 2), names[..2]);
    assert_eq!(page(Some("job0"), 2), [""; 0]);
}
