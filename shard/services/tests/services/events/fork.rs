//! Positions and cached states after a restore, and after the removal of their namespace.

use bytes::Bytes;
use quorate_services::events::protocol::Follow;
use quorate_services::events::{Appended, Feed, Filter, Place, Removed, Saved};
use quorate_shard::envelope;
use serde::de::IgnoredAny;

use crate::events::support::*;

const NOW: u64 = 1_800_000_000;
const REMOVE_NAMESPACE: u16 = 131;

/// Returns a namespace that was restored at revision 2, and has two new events since.
fn restored() -> Harness {
    let mut harness = harness();
    for _ in 0..2 {
        let _ = harness.append("a", 1).unwrap();
    }
    harness.restore_events(NOW);
    let _ = harness.append("a", 2).unwrap();
    harness
}

#[test]
fn only_a_position_of_a_lost_timeline_is_reported() {
    let mut harness = restored();
    // The first jump must still be known after a second one.
    harness.restore_events(NOW + 1);
    let read = |revision| {
        let feed = harness.follow(Place { revision, number: revision }, Filter::default());
        (feed.lost, feed.events.len())
    };
    assert_eq!([0, 1, 2, 3].map(read), [(false, 4), (false, 3), (false, 2), (true, 2)]);

    // A consumer reads again from the same position, with the revision of the report.
    let (after, since) = (Place { revision: 3, number: 3 }, harness.revision());
    let request = Follow { after, max: 9, filter: Filter::default(), partitions: u32::MAX, since };
    assert!(!harness.ask::<(Feed, u64)>(FOLLOW, &request).unwrap().0.lost);
}

#[test]
fn state_of_a_lost_timeline_is_neither_extended_nor_saved() {
    let mut harness = restored();
    let mut append = |as_of: u64| {
        let events = [("", Bytes::new())];
        harness.call(APPEND_TIMED, &("a", 4, as_of, 0, events, (), [(); 0]))
    };
    assert_eq!(append(4), Ok(Appended::Conflict { last: 4, missed: Vec::new() }));
    assert!(matches!(append(NOW * 1_000_000 + 1), Ok(Appended::Done { last: 5, .. })));
    assert_eq!(harness.call(SAVE_AS_OF, &("a", 4, Bytes::new(), 4)), Ok(Saved::Ahead { last: 5 }));
}

/// An executor reloads a stream that was created after the revision of its cached state.
#[test]
fn stream_counts_as_created_at_the_jump() {
    type Head = (u64, IgnoredAny, IgnoredAny, (u64, ()));
    let mut load = Vec::new();
    envelope::write_body(&mut load, &("a", 4, false));
    let (_, (.., (created, ())), (), _): (u64, Head, (), IgnoredAny) =
        restored().ask(FULL, &(LOAD, Bytes::from(load))).unwrap();
    assert_eq!(created, NOW * 1_000_000);
}

#[test]
fn position_in_a_removed_namespace_is_reported_once() {
    let mut harness = harness();
    let _ = harness.append("a", 1).unwrap();
    let position = harness.follow(Place::default(), Filter::default()).next;
    assert!(harness.call::<bool>(REMOVE_NAMESPACE, &()).is_err());
    assert_eq!(harness.call(DELETE, &("a", (), ())), Ok(Removed::Done { last: 1 }));
    assert_eq!(harness.call(REMOVE_NAMESPACE, &()), Ok(true));
    let feed = harness.follow(position, Filter::default());
    assert!(feed.lost && !harness.follow(feed.next, Filter::default()).lost);

    let _ = harness.append("a", 1).unwrap();
    harness.reopen(builder());
    assert!(harness.follow(position, Filter::default()).lost);
    assert_eq!(harness.follow(feed.next, Filter::default()).events.len(), 1);
}
