//! Deleting streams and queueing them for the archive, in the state machine.

use bytes::Bytes;
use quorate_services::events::limits::{REMOVALS_KEPT, TRIM_EVENTS_MAX};
use quorate_services::events::protocol::{CLOSED, DELETING, Follow, partition};
use quorate_services::events::{
    Appended, ArchiveJob, ArchiveQueue, Feed, Filter, Head, History, Place, Removed, Saved,
};
use quorate_shard::kv::Op;
use quorate_shard::{Limits, envelope};

use crate::events::support::*;

fn delete(harness: &mut Harness, stream: &str) -> Removed {
    harness.call(DELETE, &(stream, (), ())).unwrap()
}

fn lease(harness: &mut Harness) -> Option<ArchiveJob> {
    harness.call(LEASE, &((), 1000)).unwrap()
}

/// Returns the numbers of the tables that have rows.
fn tables(harness: &Harness) -> Vec<u8> {
    let used =
        |table: &u8| harness.shards.read(&harness.shard, |view| view.len(*table)) != Ok(Some(0));
    (1..40).filter(used).collect()
}

#[test]
fn long_stream_disappears_at_once_and_is_freed_without_its_client() {
    let mut harness = harness();
    for _ in 0..4 {
        let _ = harness.append("a", 700).unwrap();
    }
    assert_eq!(harness.call(SAVE, &("a", 5, Bytes::new())), Ok(Saved::Done));
    assert_eq!(harness.call(DELETE, &("a", 5, ())), Ok(Removed::Conflict { last: 2800 }));
    assert_eq!(delete(&mut harness, "a"), Removed::Done { last: 2800 });
    assert_eq!(delete(&mut harness, "a"), Removed::Missing);
    harness.reopen(builder());

    let history: History = harness.ask(LOAD, &("a", 0, true)).unwrap();
    assert_eq!((history.head, history.snapshot, history.events), (Head::default(), None, vec![]));
    let feed: Feed = harness.ask(FEED, &(Place::default(), 9)).unwrap();
    assert!(feed.events.is_empty() && feed.lost);
    assert_eq!(code(harness.append("a", 1)), DELETING);
    for _ in 0..2800 / TRIM_EVENTS_MAX {
        harness.pass(1);
    }
    assert_eq!(tables(&harness), [14], "only the record of the removal remains");
    assert!(matches!(harness.append("a", 1), Ok(Appended::Done { last: 1, .. })));
}

#[test]
fn stream_can_be_deleted_when_the_state_is_full() {
    let mut limits = Limits::default();
    (limits.state_bytes_max, limits.changes_max) = (4096, 0);
    let mut harness = harness_with(limits);
    let append = ("a", (), [Bytes::new()], (), [(); 0]);
    let _: Appended = harness.call(APPEND, &append).unwrap();
    let fits = |bytes: &usize| {
        let answer = harness.propose(Op::put(b"filler", &vec![0; *bytes]).encode());
        envelope::open_answer(&answer).unwrap().is_ok()
    };
    (0..4096).rev().find(fits).unwrap();
    assert_eq!(delete(&mut harness, "a"), Removed::Done { last: 1 });
}

#[test]
fn writer_that_knew_a_deleted_stream_does_not_change_its_successor() {
    let mut harness = harness();
    let _ = harness.append("a", 1).unwrap();
    let _ = delete(&mut harness, "a");
    let _ = harness.append("a", 1).unwrap();
    let append = |as_of| ("a", 1, as_of, 0, [("", Bytes::new())], (), [(); 0]);
    let conflict = Appended::Conflict { last: 1, missed: Vec::new() };
    assert_eq!(harness.call(APPEND_TIMED, &append(1)), Ok(conflict));
    assert_eq!(harness.call(SAVE_AS_OF, &("a", 1, Bytes::new(), 1)), Ok(Saved::Ahead { last: 1 }));
    assert_eq!(harness.call(APPEND_TIMED, &append(3)), Ok(Appended::Done { last: 2, revision: 4 }));
}

#[test]
fn loss_is_reported_to_the_readers_of_the_stream_while_its_name_is_remembered() {
    let mut harness = harness();
    let _ = harness.append("a", 1).unwrap();
    let _ = delete(&mut harness, "a");
    let is_lost = |harness: &Harness, revision, stream| {
        harness.follow(Place { revision, number: 1 }, Filter::default().stream(stream)).lost
    };
    assert!(is_lost(&harness, 0, "a"));
    assert!(!is_lost(&harness, 1, "a") && !is_lost(&harness, 0, "b"));
    for _ in 0..REMOVALS_KEPT {
        let _ = harness.append("other", 1).unwrap();
        let _ = delete(&mut harness, "other");
    }
    assert!(is_lost(&harness, 0, "a") && is_lost(&harness, 0, "b"));
    assert!(!is_lost(&harness, 1, "a"));
    let kept = harness.shards.read(&harness.shard, |view| view.len(14) as u64);
    assert_eq!(kept, Ok(Some(REMOVALS_KEPT)));
}

#[test]
fn forgotten_removal_of_an_event_from_before_the_subscription_is_reported() {
    let mut harness = harness();
    let _ = harness.append("a", 1).unwrap();
    let is_lost = |harness: &Harness, since| {
        let (after, filter) = (Place::default(), Filter::default().stream("a"));
        let request = Follow { after, max: 1, filter, partitions: u32::MAX, since };
        harness.ask::<(Feed, u64)>(FOLLOW, &request).unwrap().0.lost
    };
    let subscribed = harness.revision();
    let _ = delete(&mut harness, "a");
    for _ in 0..REMOVALS_KEPT {
        let _ = harness.append("other", 1).unwrap();
        let _ = delete(&mut harness, "other");
    }
    assert!(is_lost(&harness, subscribed));
    assert!(!is_lost(&harness, harness.revision()), "a loss is reported once");
}

#[test]
fn trim_records_its_stream_from_protocol_3_on() {
    for (protocol, table) in [(2, 37), (3, 14)] {
        let mut harness = harness();
        harness.protocol = protocol;
        let _ = harness.append("a", 1).unwrap();
        assert_eq!(harness.call(SAVE, &("a", 1, Bytes::new())), Ok(Saved::Done));
        assert_eq!(harness.call::<Trimmed>(TRIM, &("a", Place::END)), Ok((1, false)));
        let records: Vec<_> =
            tables(&harness).into_iter().filter(|it| [14, 37].contains(it)).collect();
        assert_eq!(records, [table]);
        assert!(harness.follow(Place::default(), Filter::default()).lost);
    }
}

#[test]
fn archive_job_is_leased_again_until_it_is_completed() {
    let mut harness = harness();
    let _ = harness.append("a", 2).unwrap();
    assert_eq!(harness.call(CLOSE, &("b", ())), Ok(Removed::Missing));
    assert_eq!(harness.call(CLOSE, &("a", 1)), Ok(Removed::Conflict { last: 2 }));
    for _ in 0..2 {
        assert_eq!(harness.call(CLOSE, &("a", 2)), Ok(Removed::Done { last: 2 }));
    }
    assert_eq!(code(harness.append("a", 1)), CLOSED);
    assert_eq!(code(harness.call::<Saved>(SAVE, &("a", 1, Bytes::new()))), CLOSED);
    assert_eq!(code(harness.call::<Trimmed>(TRIM, &("a", Place::END))), CLOSED);

    let job = Some(ArchiveJob { stream: "a".into(), revision: 2 });
    assert_eq!(lease(&mut harness), job);
    harness.reopen(builder());
    harness.pass(999);
    assert_eq!(lease(&mut harness), None);
    let queue: ArchiveQueue = harness.ask(ARCHIVE_QUEUE, &()).unwrap();
    assert_eq!((queue.streams, queue.leased, queue.is_ready), (1, 1, false));
    harness.pass(1);
    assert_eq!(lease(&mut harness), job);
    assert_eq!(harness.call(DELETE, &("a", (), 2)), Ok(Removed::Done { last: 2 }));
    assert_eq!(tables(&harness), [14]);

    // The first archiver completes its job late.
    let _ = harness.append("a", 1).unwrap();
    assert_eq!(harness.call(DELETE, &("a", (), 2)), Ok(Removed::Missing));
}

#[test]
fn forgotten_removal_concerns_only_its_partition_from_protocol_6() {
    for protocol in [5, 6] {
        let mut harness = harness();
        harness.protocol = protocol;
        for stream in std::iter::once("a").chain(["order-1"; REMOVALS_KEPT as usize]) {
            let _ = (harness.append(stream, 1).unwrap(), delete(&mut harness, stream));
        }
        harness.reopen(builder());
        let is_lost = |stream| {
            let (after, filter, partitions) =
                (Place::default(), Filter::default(), 1 << partition(stream));
            let request = Follow { after, max: 1, filter, partitions, since: 0 };
            harness.ask::<(Feed, u64)>(FOLLOW, &request).unwrap().0.lost
        };
        assert_eq!(["a", "order-2"].map(is_lost), [true, protocol == 5]);
    }
}
