//! A machine with the event store, driven by hand.

use bytes::Bytes;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_replicator::LogTime;
use quorate_services::events::protocol::{Follow, GroupSync, SyncStep};
use quorate_services::events::{Appended, Event, Events, Feed, Filter, Place};
use quorate_shard::{Limits, Refusal, Shards, ShardsBuilder};

pub(crate) use crate::harness::{Harness, open as read};

// Logs store these numbers, so the tests repeat them to detect any change.
pub(crate) const APPEND: u16 = 220;
pub(crate) const SAVE: u16 = 221;
pub(crate) const TRIM: u16 = 222;
pub(crate) const APPEND_TIMED: u16 = 223;
pub(crate) const SAVE_AS_OF: u16 = 224;
pub(crate) const CLOSE: u16 = 225;
pub(crate) const LEASE: u16 = 226;
pub(crate) const DELETE: u16 = 227;
pub(crate) const SYNC_GROUP: u16 = 228;
pub(crate) const REMOVE_GROUP: u16 = 229;
pub(crate) const LOAD: u16 = 230;
pub(crate) const BY_PREFIX: u16 = 231;
pub(crate) const BY_STATUS: u16 = 232;
pub(crate) const BY_LABEL: u16 = 233;
pub(crate) const LABEL_VALUES: u16 = 234;
pub(crate) const FEED: u16 = 235;
pub(crate) const FULL: u16 = 236;
pub(crate) const FOLLOW: u16 = 237;
pub(crate) const ARCHIVE_QUEUE: u16 = 238;
pub(crate) const GROUPS: u16 = 239;

/// Returns a config whose number of cases follows the test budget. It is `usual` for `full`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual.div_ceil(4), usual, usual * 20))
}

/// Number, revision and data.
pub(crate) type Plain = (u64, u64, Bytes);

pub(crate) fn plain(events: &[Event]) -> Vec<Plain> {
    events.iter().map(|event| (event.number, event.revision, event.data.clone())).collect()
}

/// The reply to a trim: the number of events removed, and whether more can be trimmed.
pub(crate) type Trimmed = (u64, bool);

pub(crate) fn builder() -> ShardsBuilder {
    Shards::builder().extension(Events)
}

/// Returns a machine with the event store.
pub(crate) fn harness_with(limits: Limits) -> Harness {
    let mut harness = Harness::new(builder().limits(limits));
    harness.log_time = LogTime::from_ms(1);
    harness
}

pub(crate) fn harness() -> Harness {
    harness_with(Limits::default())
}

impl Harness {
    /// Applies a payload and returns the machine's reply.
    pub(crate) fn propose(&mut self, payload: Bytes) -> Bytes {
        self.batch(0, [payload]).remove(0)
    }

    /// Appends `count` empty events without a time.
    pub(crate) fn append(&mut self, stream: &str, count: usize) -> Result<Appended, Refusal> {
        self.call(APPEND, &(stream, None::<u64>, vec![Bytes::new(); count], "open", [("l", "x")]))
    }

    pub(crate) fn follow(&self, after: Place, filter: Filter) -> Feed {
        let request = Follow { after, max: 1000, filter, partitions: u32::MAX, since: 0 };
        self.ask::<(Feed, u64)>(FOLLOW, &request).unwrap().0
    }

    pub(crate) fn revision(&self) -> u64 {
        self.shards.read(&self.shard, |view| view.revision()).unwrap().unwrap_or(0)
    }

    /// Restarts in a new timeline, as after a restore at `seconds` of calendar time.
    pub(crate) fn restore_events(&mut self, seconds: u64) {
        self.fork(seconds);
        self.restart(builder());
    }
}

/// Returns the request with which `member` joins group `g` for a second.
pub(crate) fn join(member: u64) -> GroupSync {
    let step = SyncStep::Join { filter: Filter::default(), after: Some(Place::default()) };
    GroupSync { group: "g".into(), member, lease_ms: 1000, created: 0, handled: Vec::new(), step }
}

pub(crate) fn code<T: std::fmt::Debug>(answer: Result<T, Refusal>) -> u16 {
    match answer {
        Err(Refusal::Other { code, .. }) => code,
        other => panic!("{other:?}"),
    }
}
