//! Searches, times and statistics.

use quorate_replicator::LogTime;
use quorate_services::lock::limits::{METADATA_BYTES_MAX, WAITERS_MAX};
use quorate_services::lock::{LockFilter, LockPage, protocol};
use quorate_shard::envelope;

use crate::lock::support::{Harness, builder, harness, shard};

fn request(harness: &mut Harness, name: &str, holder: &str, ttl_ms: u64, metadata: &str) {
    let body = (name, holder, ttl_ms, 1000, 0, metadata);
    harness.batch(0, vec![envelope::encode_op(protocol::ACQUIRE, &body)]);
}

fn page(harness: &Harness, filter: &LockFilter, after: Option<&str>, max: u32) -> LockPage {
    harness.ask(protocol::FIND, &(filter, after, max)).unwrap()
}

#[test]
fn search_reports_times_and_waiters() {
    let mut harness = harness();
    harness.pass(5);
    harness.acquire("ann", 100, 0);
    harness.pass(10);
    harness.acquire("bob", 70, 500);
    harness.pass(10);
    harness.acquire("ann", 100, 0);
    assert_eq!(harness.call(protocol::CLOCK, &()), Ok(LogTime::from_ms(25)));
    let first = |harness: &Harness| page(harness, &LockFilter::default(), None, 1).locks.remove(0);
    let ms = |time: Option<LogTime>| time.unwrap().as_ms();
    let info = first(&harness);
    assert_eq!((ms(info.since), info.lock.expires.as_ms()), (5, 125));
    assert_eq!((ms(info.waiters[0].since), info.waiters[0].expires.as_ms()), (15, 515));
    harness.pass(100);
    assert_eq!(ms(first(&harness).since), 125, "the time of the grant");
}

#[test]
fn each_filter_selects_its_locks() {
    let mut harness = harness();
    request(&mut harness, "job/1", "ann", 100, "on host 7");
    request(&mut harness, "job/2", "bob", 200, "");
    request(&mut harness, "job/2", "ann", 100, "on host 7");
    let lease = harness.grant_lease(300);
    harness.acquire_in(lease, "other", "ann");
    let (all, time) = (LockFilter::default, LogTime::from_ms(200));
    let cases: [(_, &[&str]); 9] = [
        (all(), &["job/1", "job/2", "other"]),
        (all().prefix("job/"), &["job/1", "job/2"]),
        (all().holder("ann"), &["job/1", "other"]),
        (all().lease(lease), &["other"]),
        (all().metadata("host"), &["job/1"]),
        (all().contested(), &["job/2"]),
        (all().expires_before(time), &["job/1"]),
        (all().expires_after(time), &["other"]),
        (all().holder("ann").contested(), &[]),
    ];
    for (filter, expected) in cases {
        let (mut names, mut after) = (Vec::new(), None);
        loop {
            let page = page(&harness, &filter, after.as_deref(), 1);
            names.extend(page.locks.into_iter().map(|info| info.lock.name));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(names, expected, "{filter:?}");
    }
}

#[test]
fn search_is_bounded_in_size_and_work() {
    let mut harness = harness();
    let metadata = "m".repeat(METADATA_BYTES_MAX);
    for name in ["a", "b", "c"] {
        for holder in 0..=WAITERS_MAX {
            request(&mut harness, name, &holder.to_string(), 100, &metadata);
        }
    }
    assert_eq!(page(&harness, &LockFilter::default(), None, 9).next.unwrap(), "b");
    for name in 0..4000 {
        request(&mut harness, &format!("d{name}"), "ann", 100, "");
    }
    let page = page(&harness, &LockFilter::default().holder("nobody"), None, 9);
    assert!(page.locks.is_empty() && page.next.is_some());
}

#[test]
fn statistics_count_every_end_of_a_claim() {
    let mut harness = harness();
    harness.acquire("releases", 100, 0);
    harness.acquire("expires", 50, 1000);
    for holder in ["leaves", "gives up", "is silent"] {
        harness.acquire(holder, 100, 20);
    }
    assert_eq!((harness.statistics().held, harness.statistics().waiters), (1, 4));
    assert_eq!(harness.call(protocol::LEAVE, &("a", "leaves")), Ok(true));
    harness.acquire("gives up", 100, 0);
    harness.pass(30);
    assert_eq!(harness.call(protocol::RELEASE, &("a", 1)), Ok(true));
    harness.pass(500);
    harness.checkpoint();
    harness.restart(builder());
    let all = harness.statistics();
    assert_eq!((all.held, all.waiters, all.released, all.expired), (0, 0, 1, 1));
    assert_eq!((all.waiters_cancelled, all.waiters_expired), (2, 1));
    assert_eq!((all.holding.count, all.holding.total_ms, all.holding.max_ms), (2, 80, 50));
    assert_eq!((all.waiting.count, all.waiting.total_ms, all.waiting.max_ms), (1, 30, 30));
    assert_eq!(all.holding.mean().unwrap().as_millis(), 40);
}

#[test]
fn statistics_do_not_grow_with_the_number_of_locks() {
    let mut harness = harness();
    let mut sizes = (0..300).map(|name| {
        request(&mut harness, &name.to_string(), "ann", 1000, "");
        harness.pass(1000);
        harness.shards.read(&shard(), |view| view.state_bytes()).unwrap()
    });
    let first = sizes.next().unwrap();
    assert!(sizes.all(|size| size == first));
}

#[test]
fn rows_have_the_layout_of_the_release_before_protocol_3() {
    let mut harness = harness();
    harness.protocol = 2;
    for holder in ["ann", "bob", "leaves", "waits"] {
        harness.acquire(holder, 100, 1000);
    }
    harness.acquire("leaves", 100, 0);
    harness.pass(100);
    let rows = harness.shards.read(&shard(), |view| {
        let all = std::ops::Bound::Unbounded;
        let rows = [20, 21, 26, 27, 28].into_iter().flat_map(|it| view.range(it, all, all));
        let decode = |bytes| envelope::decode_body::<(u64, String, String)>(bytes).unwrap().1;
        rows.map(|(_, row)| decode(row.bytes())).collect::<Vec<_>>()
    });
    assert_eq!(rows.unwrap().unwrap(), ["bob", "waits"]);
    let since = |harness: &Harness| page(harness, &LockFilter::default(), None, 1).locks[0].since;
    assert_eq!(since(&harness), None);
    harness.protocol = 3;
    harness.pass(100);
    assert_eq!(since(&harness), Some(LogTime::from_ms(200)));
}
