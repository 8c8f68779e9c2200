//! Times and types in the state machine, and what clients of release a58d63e see of them.

use bytes::Bytes;
use quorate_services::events::limits::{PAGE_EXAMINED_MAX, TIME_MS_MAX};
use quorate_services::events::{Appended, Filter, History, Place};
use quorate_shard::{Refusal, envelope};
use serde::Deserialize;

use crate::events::support::*;

fn append(
    harness: &mut Harness,
    stream: &str,
    time_ms: u64,
    types: &[&str],
) -> Result<Appended, Refusal> {
    let events: Vec<_> = types.iter().map(|name| (name, Bytes::from_static(b"\0data"))).collect();
    let labels = [("initial", &stream[..1])];
    harness.call(APPEND_TIMED, &(stream, (), (), time_ms, events, "open", labels))
}

#[test]
fn time_and_type_are_those_of_the_operation_and_survive_a_restore() {
    let mut harness = harness();
    let _ = harness.append("a", 1).unwrap();
    let _ = append(&mut harness, "a", 1_700_000_000_123, &["paid", ""]).unwrap();
    harness.reopen(builder());
    let mut load = Vec::new();
    envelope::write_body(&mut load, &("a", 0, true));
    let history: History = harness.ask(FULL, &(LOAD, Bytes::from(load))).unwrap();
    let events = history.events.iter();
    let events = events.map(|it| (it.revision, it.time_ms, it.event_type.as_deref(), &it.data[..]));
    let time = Some(1_700_000_000_123);
    let expected: [(_, _, _, &[u8]); 3] =
        [(1, None, None, b""), (2, time, Some("paid"), b"\0data"), (2, time, None, b"\0data")];
    assert_eq!(events.collect::<Vec<_>>(), expected);
    assert_eq!(history.head.status.unwrap().time_ms, time);

    assert!(append(&mut harness, "a", TIME_MS_MAX + 1, &[]).is_err());
    assert!(append(&mut harness, "a", 0, &["a\0b"]).is_err());
}

#[test]
fn conflict_of_an_append_without_a_time_has_no_times() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum OldAppended {
        Conflict(u64, Vec<Plain>),
    }
    let mut harness = harness();
    let _ = append(&mut harness, "a", 17, &["paid"]).unwrap();
    let event = (1, 1, Bytes::from_static(b"\0data"));
    let conflict = harness.call(APPEND, &("a", 0, [(); 0], (), [(); 0]));
    assert_eq!(conflict, Ok(OldAppended::Conflict(1, vec![event])));
}

#[test]
fn filter_selects_by_stream_prefix_type_and_label() {
    let mut harness = harness();
    for stream in ["a", "ab", "b"] {
        let _ = append(&mut harness, stream, 0, &["x", "y", ""]).unwrap();
    }
    let all = Filter::default;
    for (filter, expected) in [
        (all().stream("a"), "a1 a2 a3"),
        (all().prefix("a").event_type("y"), "a2 ab2"),
        (all().event_type("x").event_type("y").label("initial", "b"), "b1 b2"),
        (all().label("initial", "c"), ""),
    ] {
        let feed = harness.follow(Place::default(), filter);
        let found: Vec<_> =
            feed.events.iter().map(|(name, it)| format!("{name}{}", it.number)).collect();
        assert_eq!((&*found.join(" "), feed.next.revision), (expected, 3));
    }
}

#[test]
fn rare_filter_examines_a_bounded_number_of_events_per_page() {
    let mut harness = harness();
    for _ in 0..=PAGE_EXAMINED_MAX / 1000 {
        let _ = harness.append("noise", 1000).unwrap();
    }
    let _ = append(&mut harness, "a", 0, &["rare"]).unwrap();
    let rare = || Filter::default().event_type("rare");
    let first = harness.follow(Place::default(), rare());
    assert!(first.events.is_empty() && first.more);
    assert_eq!(harness.follow(first.next, rare()).events.len(), 1);
}
