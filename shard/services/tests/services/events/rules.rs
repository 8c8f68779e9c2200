//! Each rule and each limit, one at a time.

use bytes::Bytes;
use quorate_replicator::limits::REPLY_KEPT_BYTES_MAX;
use quorate_services::events::limits::*;
use quorate_services::events::{Appended, Feed, History, Page, Place, Saved, Stream};
use quorate_shard::kv::Op;
use quorate_shard::limits::BATCH_REMOVALS_MAX;
use quorate_shard::{Limits, Refusal, envelope};

use crate::events::support::*;

type Labels<'a> = &'a [(&'a str, &'a str)];

/// Unconditionally appends events of `bytes` bytes each.
fn append(
    harness: &mut Harness,
    stream: &str,
    events: usize,
    bytes: usize,
) -> Result<u64, Refusal> {
    let events = vec![Bytes::from(vec![7; bytes]); events];
    let labels: Labels<'_> = &[];
    match harness.call(APPEND, &(stream, None::<u64>, events, None::<&str>, labels))? {
        Appended::Done { last, .. } => Ok(last),
        conflict => panic!("{conflict:?}"),
    }
}

fn save(harness: &mut Harness, stream: &str, upto: u64) {
    assert_eq!(harness.call(SAVE, &(stream, upto, Bytes::new())), Ok(Saved::Done));
}

#[test]
fn conflict_returns_as_many_missed_events_as_a_session_retains() {
    let mut harness = harness();
    for bytes in [0, 1, 100, MISSED_BYTES_MAX - 24, MISSED_BYTES_MAX] {
        let stream = bytes.to_string();
        append(&mut harness, &stream, 1000, 0).unwrap();
        append(&mut harness, &stream, 200, bytes).unwrap();
        let labels: Labels<'_> = &[];
        let body = (&stream, Some(1000_u64), [Bytes::new()], None::<&str>, labels);
        let answer = harness.propose(envelope::encode_op(APPEND, &body));
        assert!(answer.len() <= REPLY_KEPT_BYTES_MAX, "{} bytes", answer.len());
        let answer = envelope::decode_body(envelope::open_answer(&answer).unwrap().unwrap());
        let Ok(Appended::Conflict { last: 1200, missed }) = answer else { panic!("{answer:?}") };
        assert_eq!(missed.len(), (MISSED_BYTES_MAX / (24 + bytes)).min(200), "of {bytes} bytes");
        assert!(missed.iter().map(|event| event.number).eq((1001..).take(missed.len())));
    }
    // The writer expects more events than the stream has.
    let labels: Labels<'_> = &[];
    let body = ("0", Some(u64::MAX), [Bytes::new()], None::<&str>, labels);
    let conflict = Appended::Conflict { last: 1200, missed: Vec::new() };
    assert_eq!(harness.call(APPEND, &body), Ok(conflict));
}

#[test]
fn trimming_is_bounded_and_the_feed_resumes_from_any_position() {
    let mut harness = harness();
    for _ in 0..3 {
        append(&mut harness, "long", 900, 0).unwrap();
        append(&mut harness, "other", 1, 0).unwrap();
    }
    save(&mut harness, "long", 2000);
    let feed =
        |harness: &Harness, after: Place| -> Feed { harness.ask(FEED, &(after, 1000)).unwrap() };
    let first = feed(&harness, Place::default());
    assert_eq!((first.events.len(), first.more, first.lost), (1000, true, false));
    assert_eq!(first.next, Place { revision: 3, number: 999 });

    // Events that the feed reader has not read are kept.
    assert_eq!(harness.call::<Trimmed>(TRIM, &("long", first.next)), Ok((999, false)));
    assert!(!feed(&harness, first.next).lost);
    assert_eq!(feed(&harness, first.next).events[0].1.number, 1000);
    assert_eq!(feed(&harness, Place::default()).events[0].0, "other", "its append was before");
    assert!(feed(&harness, Place::default()).lost);

    // Events that the snapshot does not cover are also kept.
    assert_eq!(harness.call::<Trimmed>(TRIM, &("long", Place::END)), Ok((1000, true)));
    assert_eq!(harness.call::<Trimmed>(TRIM, &("long", Place::END)), Ok((1, false)));
    assert_eq!(harness.call::<Trimmed>(TRIM, &("long", Place::END)), Ok((0, false)));
    let next = feed(&harness, first.next);
    assert!(next.lost && !next.more);
    assert_eq!(next.events.len(), 700 + 2);
    assert!(!feed(&harness, next.next).lost, "the loss is reported once");
    let history: History = harness.ask(LOAD, &("long", 5_u64, false)).unwrap();
    assert_eq!(history.snapshot.map(|snapshot| snapshot.upto), Some(2000));
    assert_eq!(history.events.len(), 700);
    let labels: Labels<'_> = &[];
    let late = ("long", Some(5_u64), [Bytes::new()], None::<&str>, labels);
    let conflict = Appended::Conflict { last: 2700, missed: Vec::new() };
    assert_eq!(harness.call(APPEND, &late), Ok(conflict), "events after a gap are not returned");

    // The most recently trimmed event need not be the newest trimmed event.
    save(&mut harness, "other", 1);
    assert_eq!(harness.call::<Trimmed>(TRIM, &("other", Place::END)), Ok((1, false)));
    assert!(feed(&harness, first.next).lost);
}

#[test]
fn append_over_a_limit_is_refused_atomically() {
    let mut harness = harness();
    let (long, longest) = ("n".repeat(NAME_BYTES_MAX + 1), "n".repeat(NAME_BYTES_MAX));
    let names: Vec<String> = (0..=LABELS_MAX).map(|label| label.to_string()).collect();
    let all: Vec<_> = names.iter().map(|name| (name.as_str(), "x")).collect();
    let event = [Bytes::new()];
    let many = vec![Bytes::new(); APPEND_EVENTS_MAX + 1];
    let mut refused = |stream: &str, events: &[Bytes], status: &str, labels: Labels<'_>| {
        let body = (stream, None::<u64>, events, Some(status), labels);
        let answer = harness.call::<Appended>(APPEND, &body);
        let revision = harness.revision();
        assert_eq!(answer.is_err(), revision == 0, "{answer:?}");
        answer.is_err()
    };
    for name in ["", "a\0b", &long] {
        assert!(refused(name, &event, "open", &[]));
        assert!(refused("stream", &event, "open", &[(name, "x")]));
        assert!(name.is_empty() || refused("stream", &event, name, &[]));
        assert!(name.is_empty() || refused("stream", &event, "open", &[("label", name)]));
    }
    assert!(refused("stream", &many, "open", &[]));
    assert!(refused("stream", &event, "open", &all));
    assert!(!refused(&longest, &many[1..], &longest, &[(&longest, &longest)]));
    assert!(!refused("stream", &event, "open", &all[1..]));

    let body = ("stream", None::<u64>, &event, None::<&str>, &all[..1]);
    let answer = harness.call::<Appended>(APPEND, &body);
    assert!(matches!(answer, Err(Refusal::TooMany { count: 33, limit: 32, .. })), "{answer:?}");
    let history: History = harness.ask(LOAD, &("stream", 0_u64, true)).unwrap();
    assert_eq!((history.events.len(), history.head.labels.len()), (1, LABELS_MAX));
    let nothing = harness.call::<Saved>(SAVE, &("stream", 0_u64, Bytes::new()));
    assert!(matches!(nothing, Err(Refusal::Malformed { .. })), "{nothing:?}");
}

#[test]
fn page_ends_with_the_item_that_reaches_the_byte_limit() {
    let mut harness = harness();
    for _ in 0..3 {
        append(&mut harness, "large", 1, PAGE_BYTES_MAX - 100).unwrap();
    }
    let history: History = harness.ask(LOAD, &("large", 0_u64, true)).unwrap();
    assert_eq!(history.events.len(), 2);
    let feed: Feed = harness.ask(FEED, &(Place::default(), u64::MAX)).unwrap();
    assert_eq!((feed.events.len(), feed.more), (2, true));
    let one: Feed = harness.ask(FEED, &(Place::default(), 0)).unwrap();
    assert_eq!(one.events.len(), 1, "no page is empty while there is more");

    let value = "v".repeat(NAME_BYTES_MAX);
    let labels: Vec<_> = (0..LABELS_MAX).map(|label| (label.to_string(), &value)).collect();
    for stream in 0..100 {
        let body = (stream.to_string(), Some(0), [(); 0], None::<()>, &labels);
        let labelled = Appended::Done { last: 0, revision: harness.revision() + 1 };
        assert_eq!(harness.call(APPEND, &body), Ok(labelled));
    }
    let page: Page<Stream> = harness.ask(BY_PREFIX, &("", (None::<()>, 1000))).unwrap();
    assert!(page.next.is_some() && page.items.len() > 60, "{} streams", page.items.len());
}

/// A batch can hold a thousand operations, and all other clients wait for it.
#[test]
fn trimming_is_bounded_per_batch() {
    let mut harness = harness();
    let count = BATCH_REMOVALS_MAX / TRIM_EVENTS_MAX + 1;
    for _ in 0..count {
        append(&mut harness, "long", TRIM_EVENTS_MAX, 0).unwrap();
    }
    save(&mut harness, "long", (count * TRIM_EVENTS_MAX) as u64);
    let trim = || envelope::encode_op(TRIM, &("long", Place::END));
    let answers = harness.batch(0, (0..count).map(|_| trim()));
    let trimmed: Vec<Trimmed> = answers.iter().map(|answer| read(answer).unwrap()).collect();
    let (last, others) = trimmed.split_last().unwrap();
    assert!(others.iter().all(|trimmed| *trimmed == (TRIM_EVENTS_MAX as u64, true)));
    assert_eq!(*last, (0, true));
    assert_eq!(
        harness.call::<Trimmed>(TRIM, &("long", Place::END)),
        Ok((TRIM_EVENTS_MAX as u64, false))
    );
}

#[test]
fn events_can_be_trimmed_when_the_state_is_full() {
    let mut limits = Limits::default();
    (limits.state_bytes_max, limits.changes_max) = (4096, 0);
    let mut harness = harness_with(limits);
    append(&mut harness, "a", 2, 0).unwrap();
    save(&mut harness, "a", 1);
    let fits = |bytes: &usize| {
        let answer = harness.propose(Op::put(b"filler", &vec![0; *bytes]).encode());
        envelope::open_answer(&answer).unwrap().is_ok()
    };
    let filler = (0..4096).rev().find(fits);
    assert!(filler.is_some_and(|bytes| bytes > 0), "{filler:?}");
    let full = Err(Refusal::StateFull { limit: 4096 });
    assert_eq!(append(&mut harness, "a", 1, 0), full);
    assert_eq!(harness.call::<Trimmed>(TRIM, &("a", Place::END)), Ok((1, false)));
}
