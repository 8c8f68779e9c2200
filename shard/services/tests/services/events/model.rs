//! Compares the store with a reference model that uses linear scans.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_services::events::{
    Appended, Feed, Head, History, LabelValue, Page, PageToken, Place, Saved, Stream,
};
use serde::de::DeserializeOwned;

use crate::events::support::*;

/// Some names are prefixes of others, to catch index scans that overrun a name.
const STREAMS: [&str; 4] = ["a", "ab", "b", "ü"];
const STATUSES: [&str; 3] = ["", "open", "opened"];
const LABELS: [&str; 2] = ["l", "ll"];
const VALUES: [&str; 3] = ["", "x", "xx"];

#[derive(Clone, Debug)]
enum Step {
    Append {
        stream: usize,
        /// The number of events that the writer has missed, or `None` for an unconditional append.
        behind: Option<u64>,
        events: u8,
        status: Option<usize>,
        labels: Vec<(usize, usize)>,
    },
    Save {
        stream: usize,
        upto: u64,
    },
    Trim {
        stream: usize,
        read: u64,
    },
    Pass,
    Checkpoint,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let stream = || 0..STREAMS.len();
    let labels = prop::collection::vec((0..LABELS.len(), 0..VALUES.len()), 0..3);
    let status = prop::option::of(0..STATUSES.len());
    let behind = prop_oneof![3 => Just(Some(0)), 1 => Just(None), 1 => (1..4_u64).prop_map(Some)];
    prop_oneof![
        8 => (stream(), behind, 0..4_u8, status, labels).prop_map(
            |(stream, behind, events, status, labels)| {
                Step::Append { stream, behind, events, status, labels }
            }
        ),
        2 => (stream(), 1..8_u64).prop_map(|(stream, upto)| Step::Save { stream, upto }),
        2 => (stream(), 0..30_u64).prop_map(|(stream, read)| Step::Trim { stream, read }),
        2 => Just(Step::Pass),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Restart),
    ]
}

#[derive(Default)]
struct ModelStream {
    /// All events, including trimmed ones.
    events: Vec<Plain>,
    trimmed: usize,
    snapshot: u64,
    status: Option<(&'static str, u64)>,
    labels: BTreeMap<&'static str, &'static str>,
}

impl ModelStream {
    fn last(&self) -> u64 {
        self.events.len() as u64
    }

    fn check(&self, head: &Head) {
        assert_eq!(head.last, self.last());
        let status = head.status.as_ref().map(|status| (&*status.name, status.since.as_ms()));
        assert_eq!(status, self.status);
        assert!(
            head.labels
                .iter()
                .map(|(label, value)| (&**label, &**value))
                .eq(self.labels.iter().map(|(label, value)| (*label, *value)))
        );
    }
}

#[derive(Default)]
struct Model {
    revision: u64,
    streams: BTreeMap<&'static str, ModelStream>,
    latest_trimmed: Place,
}

impl Model {
    fn apply(&mut self, step: &Step, harness: &mut Harness) {
        match *step {
            Step::Append { stream, behind, events, status, ref labels } => {
                let (name, now) = (STREAMS[stream], harness.log_time.as_ms());
                let stream = self.streams.entry(name).or_default();
                let expected = behind.map(|behind| stream.last().saturating_sub(behind));
                let data: Vec<_> =
                    (0..events).map(|event| Bytes::from(vec![event; event.into()])).collect();
                let status = status.map(|status| STATUSES[status]);
                let labels: Vec<_> =
                    labels.iter().map(|(label, value)| (LABELS[*label], VALUES[*value])).collect();
                let body = (name, expected, &data, status, &labels);
                let answer: Appended = harness.call(APPEND, &body).unwrap();

                if let Some(expected) = expected.filter(|expected| *expected != stream.last()) {
                    let Appended::Conflict { last, missed } = answer else { panic!("{answer:?}") };
                    assert_eq!(last, stream.last());
                    let all = &stream.events[expected as usize..];
                    let is_trimmed = stream.trimmed as u64 > expected;
                    assert_eq!(plain(&missed), if is_trimmed { &all[..0] } else { all });
                    return;
                }
                let mut changed = !data.is_empty();
                for data in data {
                    stream.events.push((stream.last() + 1, self.revision + 1, data));
                }
                if let Some(status) = status {
                    changed |= stream.status.is_some() || !status.is_empty();
                    stream.status = (!status.is_empty()).then_some((status, now));
                }
                for (label, value) in labels {
                    let before = match value {
                        "" => stream.labels.remove(label),
                        value => stream.labels.insert(label, value),
                    };
                    changed |= before.unwrap_or("") != value;
                }
                self.revision += u64::from(changed);
                let done = Appended::Done { last: stream.last(), revision: self.revision };
                assert_eq!(answer, done);
            }
            Step::Save { stream, upto } => {
                let name = STREAMS[stream];
                let stream = self.streams.entry(name).or_default();
                let data = Bytes::from(upto.to_string());
                let answer: Saved = harness.call(SAVE, &(name, upto, data)).unwrap();
                let expected = match upto {
                    _ if upto > stream.last() => Saved::Ahead { last: stream.last() },
                    _ if upto < stream.snapshot => Saved::Older { upto: stream.snapshot },
                    _ => Saved::Done,
                };
                assert_eq!(answer, expected);
                if answer == Saved::Done {
                    stream.snapshot = upto;
                    self.revision += 1;
                }
            }
            Step::Trim { stream, read } => {
                let name = STREAMS[stream];
                let stream = self.streams.entry(name).or_default();
                let read = Place { revision: read, number: 2 };
                let places = stream.events[..stream.snapshot as usize].iter().map(place);
                let trimmed = places.take_while(|place| *place <= read).count();
                let more = trimmed.saturating_sub(stream.trimmed);
                assert_eq!(harness.call::<Trimmed>(TRIM, &(name, read)), Ok((more as u64, false)));
                if more > 0 {
                    stream.trimmed = trimmed;
                    self.revision += 1;
                    let latest = place(&stream.events[trimmed - 1]);
                    self.latest_trimmed = self.latest_trimmed.max(latest);
                }
            }
            Step::Pass => harness.log_time = harness.log_time.plus_ms(1),
            Step::Checkpoint => harness.checkpoint(),
            Step::Restart => harness.restart(builder()),
        }
    }

    /// Runs every query and compares the results with the model.
    fn check(&self, harness: &Harness) {
        assert_eq!(harness.revision(), self.revision);
        for (name, stream) in &self.streams {
            for after in 0..=stream.last() {
                self.check_history(harness, name, stream, after);
            }
        }

        let there = || {
            let is_there = |stream: &ModelStream| {
                stream.last() > 0 || stream.status.is_some() || !stream.labels.is_empty()
            };
            self.streams.iter().filter(move |(_, stream)| is_there(stream))
        };
        for prefix in ["", "a", "ab", "c"] {
            let expected = there().map(|(name, _)| *name).filter(|name| name.starts_with(prefix));
            self.check_list(harness, BY_PREFIX, |paging| (prefix, paging), expected.collect());
        }
        for status in &STATUSES[1..] {
            let since = |(name, stream): (&&'static str, &ModelStream)| {
                stream.status.filter(|(found, _)| found == status).map(|(_, since)| (since, *name))
            };
            let expected: BTreeSet<_> = there().filter_map(since).collect();
            let expected = expected.into_iter().map(|(_, name)| name).collect();
            self.check_list(harness, BY_STATUS, |paging| (status, paging), expected);
        }
        for label in LABELS {
            let mut counts = BTreeMap::<_, u64>::new();
            for (_, stream) in there() {
                if let Some(value) = stream.labels.get(label) {
                    *counts.entry(*value).or_default() += 1;
                }
            }
            let found: Vec<LabelValue> = pages(harness, LABEL_VALUES, |paging| (label, paging));
            assert!(found.iter().map(|found| (&*found.value, found.streams)).eq(counts));
            for value in &VALUES[1..] {
                let has = |stream: &ModelStream| stream.labels.get(label) == Some(value);
                let expected = there().filter(|(_, stream)| has(stream)).map(|(name, _)| *name);
                let body = |paging| (label, value, paging);
                self.check_list(harness, BY_LABEL, body, expected.collect());
            }
        }
        self.check_feed(harness);
    }

    fn check_history(&self, harness: &Harness, name: &str, stream: &ModelStream, after: u64) {
        for wants_snapshot in [true, false] {
            let history: History = harness.ask(LOAD, &(name, after, wants_snapshot)).unwrap();
            assert_eq!(history.revision, self.revision);
            stream.check(&history.head);
            let is_trimmed = stream.trimmed as u64 > after;
            let has = stream.snapshot > after && (wants_snapshot || is_trimmed);
            let snapshot = history.snapshot.map(|found| (found.upto, found.data));
            let text = Bytes::from(stream.snapshot.to_string());
            assert_eq!(snapshot, has.then_some((stream.snapshot, text)));
            let from = if has { stream.snapshot } else { after };
            assert_eq!(plain(&history.events), stream.events[from as usize..]);
        }
    }

    fn check_list<B: serde::Serialize>(
        &self,
        harness: &Harness,
        kind: u16,
        body: impl Fn(Paging) -> B,
        expected: Vec<&str>,
    ) {
        let found: Vec<Stream> = pages(harness, kind, body);
        found.iter().for_each(|found| self.streams[&*found.name].check(&found.head));
        let names: Vec<_> = found.iter().map(|found| &*found.name).collect();
        assert_eq!(names, expected, "kind {kind}");
    }

    fn check_feed(&self, harness: &Harness) {
        let mut kept: Vec<(Place, &str, Plain)> = Vec::new();
        for (name, stream) in &self.streams {
            let events = stream.events[stream.trimmed..].iter();
            kept.extend(events.map(|event| (place(event), *name, event.clone())));
        }
        kept.sort_unstable();
        let (mut after, mut found) = (Place::default(), Vec::new());
        loop {
            let feed: Feed = harness.ask(FEED, &(after, 2)).unwrap();
            assert_eq!(feed.lost, self.latest_trimmed > after);
            assert!(feed.next >= after && feed.events.len() <= 2);
            found.extend(feed.events);
            after = feed.next;
            if !feed.more {
                break;
            }
        }
        assert_eq!(after, Place { revision: self.revision, number: u64::MAX });
        let found: Vec<_> = found.iter().map(|(name, event)| (&**name, event.clone())).collect();
        assert_eq!(found.len(), kept.len());
        for ((name, event), (place, stream, expected)) in found.into_iter().zip(kept) {
            assert_eq!((name, event.place()), (stream, place));
            assert_eq!(plain(&[event]), [expected]);
        }
    }
}

fn place((number, revision, _): &Plain) -> Place {
    Place { revision: *revision, number: *number }
}

type Paging = (Option<PageToken>, u64);

/// Returns all items of a listing, read in pages of two.
fn pages<T: DeserializeOwned, B: serde::Serialize>(
    harness: &Harness,
    kind: u16,
    body: impl Fn(Paging) -> B,
) -> Vec<T> {
    let (mut items, mut after) = (Vec::new(), None);
    loop {
        let page: Page<T> = harness.ask(kind, &body((after, 2))).unwrap();
        assert!(page.items.len() <= 2);
        items.extend(page.items);
        match page.next {
            None => return items,
            next => after = next,
        }
    }
}

proptest! {
    #![proptest_config(cases(80))]

    /// Holds for any sequence of operations, checkpoints and restarts.
    #[test]
    fn indexes_always_agree_with_the_streams(steps in prop::collection::vec(step(), 1..40)) {
        let mut harness = harness();
        let mut model = Model::default();
        for step in steps {
            model.apply(&step, &mut harness);
            model.check(&harness);
        }
    }
}
