//! A key space in a machine that is driven by hand. The simulator compares it with a model.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use quorate_replicator::{
    Batch, BatchFrame, Bytes, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes,
    RestoreError, SessionId, ShardKey, StateMachine, Timeline,
};
use quorate_services::etcd::Etcd;
use quorate_services::etcd::limits::{DEPTH_MAX, KEY_BYTES_MAX};
use quorate_services::etcd::protocol::import::{IMPORT, Import};
use quorate_services::etcd::protocol::{
    self, Done, Events, Failure, Follow, KeyRange, KeyValue, Page, Place, Put, Range, Step,
    Summary, Txn,
};
use quorate_shard::envelope::Bounded;
use quorate_shard::{Refusal, ShardMachine, Shards, ShardsInternals as _, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

const SET_STATE_LIMIT: u16 = 101;
const REMOVE_NAMESPACE: u16 = 131;

struct Space {
    machine: ShardMachine,
    shards: Shards,
    now: LogTime,
    protocol: u8,
}

type Replied<T> = Result<(i64, T), Refusal>;

fn shard() -> ShardKey {
    ShardKey::new("etcd", "test").unwrap()
}

fn open<T: DeserializeOwned>(reply: &[u8]) -> Result<T, Refusal> {
    Ok(envelope::decode_body(envelope::open_answer(reply).unwrap()?).unwrap())
}

fn txn(steps: Vec<Step<'_>>) -> Txn<'_> {
    Txn::new(Vec::new(), steps, Vec::new())
}

fn put<'a>(key: &'a [u8], value: &'a [u8], lease: i64) -> Step<'a> {
    Step::Put(Put { key, value: Some(value), lease: Some(lease), with_previous: false })
}

const DELETE_ALL: Step<'static> = Step::Delete { keys: KeyRange::ALL, with_previous: false };

impl Space {
    fn new(state_bytes_max: u64) -> Self {
        let builder = Shards::builder().extension(Etcd);
        let (machine, shards) = builder.limit(|it| it.state_bytes_max = state_bytes_max).build();
        Self { machine, shards, now: LogTime::ZERO, protocol: 5 }
    }

    /// Applies a batch, `ms` after the last one.
    fn batch(&mut self, ms: u64, operations: Vec<Bytes>) -> Vec<Bytes> {
        self.now = self.now.plus_ms(ms);
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frame = |operation| BatchFrame { slot: 0, frame: Frame::new(id, shard(), operation) };
        let frames: Vec<_> = operations.into_iter().map(frame).collect();
        let (group, mut outcomes) = (GroupId::new(0), Outcomes::default());
        let batch = Batch { group, epoch: 0, index: 1, log_time: self.now, frames: &frames };
        outcomes.set_protocol(self.protocol);
        self.machine.apply(&batch, &mut outcomes);
        outcomes.replies().to_vec()
    }

    fn call<T: DeserializeOwned>(
        &mut self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Refusal> {
        open(&self.batch(1, vec![envelope::encode_op(kind, body)])[0])
    }

    /// Returns the revision, or `None` if there was no room.
    fn write(&mut self, steps: Vec<Step<'_>>) -> Option<i64> {
        let (revision, done): (_, Option<Vec<Done>>) =
            self.call(protocol::TXN, &txn(steps)).unwrap();
        done.map(|_| revision)
    }

    fn ask<T: DeserializeOwned>(&self, kind: u16, body: &impl Serialize) -> Replied<T> {
        open(&self.shards.query(&shard(), &envelope::encode_op(kind, body)).unwrap())
    }

    fn read(&self, revision: Option<i64>) -> Replied<Page> {
        self.ask(protocol::PAGE, &Range { revision, ..Range::new(KeyRange::ALL) })
    }

    fn summary(&self) -> (i64, Summary) {
        self.ask(protocol::SUMMARY, &()).unwrap()
    }

    /// Compacts everything, and lets the sweep finish.
    fn compact(&mut self) {
        let (revision, _) = self.summary();
        let _: Replied<()> = self.call(protocol::COMPACT, &revision);
        while self.summary().1.swept < revision {
            self.batch(1, Vec::new());
        }
    }

    /// Returns a machine that is restored from a first checkpoint.
    fn restarted(&mut self) -> Self {
        struct Reader(std::collections::btree_map::IntoIter<Bytes, Bytes>);
        impl CheckpointReader for Reader {
            fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
                Ok(self.0.next())
            }
        }
        let pairs = self.machine.begin_checkpoint().filter_map(|it| Some((it.key, it.value?)));
        let mut next = Self { now: self.now, ..Self::new(0) };
        next.machine.restore(&mut Reader(BTreeMap::from_iter(pairs).into_iter())).unwrap();
        next
    }
}

#[test]
fn old_revisions_of_a_hot_key_stay_readable_through_a_restart_and_a_sweep() {
    let mut space = Space::new(1 << 30);
    let value = |revision: i64| (revision % 7 > 0).then(|| revision.to_string());
    for revision in 2..=5000 {
        let value = value(revision);
        let step = value.as_ref().map_or(DELETE_ALL, |value| put(b"hot", value.as_bytes(), 0));
        assert_eq!(space.write(vec![step]), Some(revision));
    }
    space.call::<(i64, ())>(protocol::COMPACT, &1030).unwrap();
    let mut space = space.restarted();
    space.batch(1, Vec::new());
    space.batch(1000, Vec::new());
    assert_eq!(space.summary().1.swept, 1030);
    for revision in (1030..=5000).step_by(13).chain([2047, 2048, 2049]) {
        let found = space.read(Some(revision)).unwrap().1.pairs.pop().map(|pair| pair.value);
        assert_eq!(found, value(revision).map(Bytes::from), "{revision}");
    }
    assert_eq!(space.read(Some(1029)), Err(Failure::Compacted.into()));
}

/// Returns the count of a range with a limit, and the number of its pages.
fn count(space: &Space, range: Range<'_>) -> (u64, usize) {
    let (_, Page { count, matched, next, .. }) = space.ask(protocol::PAGE, &range).unwrap();
    assert_eq!(count, matched);
    let Some(key) = next else { return (count, 1) };
    let (keys, limit) = (KeyRange { key: &key, ..range.keys }, range.limit.saturating_sub(count));
    let (rest, pages) = self::count(space, Range { keys, limit, ..range });
    (count + rest, pages + 1)
}

#[test]
fn limited_range_counts_the_keys_of_its_revision() {
    let (mut space, mut random) = (Space::new(1 << 30), fastrand::Rng::with_seed(1));
    let keys = Vec::from_iter((0..24_000_u16).map(u16::to_be_bytes));
    keys.chunks(1000)
        .for_each(|keys| _ = space.write(keys.iter().map(|it| put(it, b"", 0)).collect()));
    let mut live = std::collections::BTreeSet::from_iter(keys.iter().copied());
    let mut states = BTreeMap::from([(space.summary().0, live.clone())]);
    for step in 0..60 {
        let (start, length) = (random.usize(..23_000), random.usize(1..300));
        let run = &keys[start..start + length];
        let revision = if random.bool() {
            live.extend(run);
            space.write(run.iter().map(|key| put(key, b"", 0)).collect())
        } else {
            live.retain(|key| !(run[0]..keys[start + length]).contains(key));
            let keys = KeyRange { key: &run[0], end: &keys[start + length] };
            space.write(vec![Step::Delete { keys, with_previous: false }])
        };
        if step == 40 {
            space.compact();
            states.clear();
        }
        states.insert(revision.unwrap(), live.clone());
        let (revision, state) = random.choice(&states).unwrap();
        let (from, length) =
            (random.usize(..12_000), *random.choice(&[1, 40, 900, 11_999]).unwrap());
        let (key, end) = (&keys[from], &keys[from + length]);
        for (keys, expected) in [
            (KeyRange { key, end }, state.range(*key..*end).count()),
            (KeyRange { key, ..KeyRange::ALL }, state.range(*key..).count()),
        ] {
            let (revision, limit) = (Some(*revision), random.u64(..3) * 10);
            let range = Range { revision, limit, ..Range::new(keys) };
            assert_eq!(count(&space, range).0, expected as u64, "step {step}");
        }
    }
    let first = Range { limit: 10, ..Range::new(KeyRange::ALL) };
    count(&space, first);
    assert_eq!(count(&space, first), (live.len() as u64, 1), "the rest is not visited again");
}

#[test]
fn live_reader_gets_the_events_that_a_compaction_overtakes_in_their_own_batch() {
    let mut space = Space::new(1 << 30);
    let writes = [put(b"a", b"1", 0), DELETE_ALL, put(b"b", b"2", 0)];
    let writes = writes.map(|step| envelope::encode_op(protocol::TXN, &txn(vec![step])));
    space.batch(1, [&writes[..], &[envelope::encode_op(protocol::COMPACT, &4)]].concat());
    let read = |space: &Space, is_live| {
        let (keys, from) = (KeyRange::ALL, Place::first(2));
        match space.ask(protocol::EVENTS, &Follow { keys, from, with_previous: true, is_live }) {
            Ok((_, Events::Page { events, .. })) => {
                Some(Vec::from_iter(events.iter().map(|event| event.previous.is_some())))
            }
            _ => None,
        }
    };
    for _ in 0..100 {
        space.batch(1, Vec::new());
    }
    assert_eq!((read(&space, true), read(&space, false)), (Some(vec![false, true, false]), None));
    space.compact();
    assert_eq!(read(&space, true), None);
}

#[test]
fn history_compacts_itself_to_a_quarter_of_the_room() {
    let mut space = Space::new(1 << 20);
    for revision in 2..5000 {
        assert_eq!(space.write(vec![put(b"a", &[0; 1000], 0)]), Some(revision));
    }
    for ms in [5000, 1, 5000, 1] {
        space.batch(ms, Vec::new());
    }
    let (revision, summary) = space.summary();
    assert!((200_000..=1 << 18).contains(&summary.history_bytes), "{summary:?}");
    assert_eq!(space.read(Some(summary.compacted)).unwrap().1.count, 1);
    assert!(revision - summary.compacted > 150, "{summary:?}");
}

#[test]
fn put_without_room_starts_the_sweep_that_makes_room() {
    let mut space = Space::new(1 << 20);
    (0..200).for_each(|_| assert!(space.write(vec![put(b"a", &[0; 1000], 0)]).is_some()));
    assert_eq!(space.write(vec![put(b"b", &vec![0; 2 << 20], 0)]), None);
    space.batch(1, Vec::new());
    assert_eq!(space.summary().1.compacted, 0, "no sweep could make room for that");
    let large = vec![0; 900_000];
    assert_eq!(space.write(vec![put(b"b", &large, 0)]), None);
    assert_eq!(space.write(vec![put(b"b", &large, 0)]), Some(202));
}

#[test]
fn full_state_allows_deletes_and_the_end_of_leases_and_then_has_room() {
    let mut space = Space::new(1 << 20);
    for lease in [1, 2] {
        space.call::<(i64, i64)>(protocol::GRANT, &(lease, 5)).unwrap();
    }
    for number in 0..300_i64 {
        space.write(vec![put(&number.to_be_bytes(), b"", number % 3)]);
    }
    let full = envelope::encode_op(SET_STATE_LIMIT, &(space.shards.state_bytes(),));
    envelope::open_answer(&space.batch(0, vec![full])[0]).unwrap().unwrap();
    assert_eq!(space.write(vec![put(b"new", b"", 0)]), None);

    let first = Step::Delete { keys: KeyRange { key: &[0; 8], end: &[] }, with_previous: false };
    assert_eq!(space.write(vec![first]), Some(302));
    assert_eq!(space.call(protocol::KEEP_ALIVE, &[1, 2]), Ok((302, vec![5, 5])));
    assert_eq!(space.call(protocol::REVOKE, &1), Ok((303, ())));
    space.batch(5000, Vec::new());
    assert_eq!(space.read(None).map(|(revision, page)| (revision, page.count)), Ok((304, 99)));
    assert_eq!(space.write(vec![DELETE_ALL]), Some(305));
    space.compact();
    assert_eq!(space.write(vec![put(b"new", b"", 0)]), Some(306));
}

#[test]
fn restore_compacts_everything_above_the_lost_revisions_and_ends_renewals() {
    let mut space = Space::new(1 << 30);
    space.call::<(i64, i64)>(protocol::GRANT, &(7, 5)).unwrap();
    space.write(vec![put(b"a", b"1", 0), put(b"lock", b"", 7)]);
    space.write(vec![put(b"a", b"2", 0)]);
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    space.machine.begin_timeline(&Timeline::FIRST.fork(1, now));
    let mut space = space.restarted();

    let (jumped, page) = space.read(None).unwrap();
    assert_eq!((jumped, page.pairs[0].modified), (1_800_000_000_000_001, 3));
    let follow =
        Follow { keys: KeyRange::ALL, from: Place::first(4), with_previous: false, is_live: true };
    assert_eq!(space.ask(protocol::EVENTS, &follow), Ok((jumped, Events::Compacted(jumped))));
    assert_eq!(space.read(Some(3)), Err(Failure::Compacted.into()));
    assert_eq!(space.call(protocol::KEEP_ALIVE, &[7]), Ok((jumped, vec![0])));
    assert_eq!(space.write(vec![put(b"b", b"", 0)]), Some(jumped + 1));
    space.batch(5000, Vec::new());
    assert_eq!(
        space.read(None).map(|(revision, page)| (revision, page.count)),
        Ok((jumped + 2, 2))
    );
}

#[test]
fn emptied_key_space_can_be_removed_and_repeats_no_revision() {
    let mut space = Space::new(1 << 30);
    space.write(vec![put(b"a", b"1", 0)]);
    assert!(space.call::<bool>(REMOVE_NAMESPACE, &()).is_err());
    let last = space.write(vec![DELETE_ALL]);
    space.compact();
    assert_eq!(space.call(REMOVE_NAMESPACE, &()), Ok(true));
    assert!(space.write(vec![put(b"a", b"1", 0)]) > last);
}

#[test]
fn batch_that_has_examined_many_rows_admits_only_small_operations() {
    let mut space = Space::new(1 << 30);
    let keys: Vec<_> = (1..=1024_u16).map(u16::to_be_bytes).collect();
    for keys in keys.chunks(128) {
        space.write(keys.iter().map(|key| put(key, b"", 0)).collect());
    }
    let count = Step::Range(Range { limit: 0, ..Range::new(KeyRange::ALL) });
    let steps = [vec![count.clone(); 128], vec![count], vec![put(b"a", b"", 0)]];
    let replies =
        space.batch(1, steps.map(|it| envelope::encode_op(protocol::TXN, &txn(it))).into());
    let refusals = replies.iter().map(|it| open::<(i64, Option<Vec<Done>>)>(it).err());
    assert_eq!(Vec::from_iter(refusals), [None, Some(Failure::Busy.into()), None]);
}

#[test]
fn limits_are_exact_or_refused() {
    let mut space = Space::new(1 << 30);
    space.call::<(i64, i64)>(protocol::GRANT, &(7, 5)).unwrap();
    let mut refusal =
        |steps| space.call::<(i64, Option<Vec<Done>>)>(protocol::TXN, &txn(steps)).err();
    let (key, value) = ([1; KEY_BYTES_MAX + 1], vec![0; 1 << 20]);
    assert_eq!(refusal(vec![put(&key[1..], &value, 7)]), None);
    assert!(matches!(refusal(vec![put(&key, b"", 0)]), Some(Refusal::TooMany { .. })));
    assert_eq!(refusal(vec![put(b"", b"", 0)]), Some(Refusal::KeyEmpty));
    let all = Step::Range(Range::new(KeyRange::ALL));
    assert!(matches!(refusal(vec![all.clone(); 32]), Some(Refusal::ReplyTooLarge { .. })));
    let nested = |depth| (1..depth).fold(vec![all.clone()], |steps, _| vec![Step::Txn(txn(steps))]);
    assert_eq!(refusal(nested(DEPTH_MAX)), None);
    assert!(matches!(refusal(nested(2 * DEPTH_MAX)), Some(Refusal::Malformed { .. })));
}

#[test]
fn self_compaction_leaves_the_last_five_seconds_from_protocol_5_on() {
    for (protocol, compacted) in [(4, [4, 5]), (5, [0, 4])] {
        let mut space = Space { protocol, ..Space::new(1 << 20) };
        space.write(vec![put(b"a", &vec![0; 300_000], 0)]);
        space.write(vec![put(b"b", &vec![0; 300_000], 0)]);
        let keys = KeyRange { key: b"a", end: b"" };
        space.write(vec![Step::Delete { keys, with_previous: false }]);
        let mut space = Space { protocol, ..space.restarted() };
        space.batch(4990, Vec::new());
        let before = space.summary().1.compacted;
        space.write(vec![DELETE_ALL]);
        (0..50).for_each(|_| drop(space.batch(1, Vec::new())));
        assert_eq!([before, space.summary().1.compacted], compacted);
    }
}

#[test]
fn protocol_5_takes_longer_lists_and_one_large_reply_in_a_batch() {
    for protocol in [4, 5] {
        let mut space = Space { protocol, ..Space::new(1 << 30) };
        let long =
            space.call::<(i64, Option<Vec<Done>>)>(protocol::TXN, &txn(vec![DELETE_ALL; 129]));
        assert_eq!(matches!(long, Err(Refusal::Malformed { .. })), protocol == 4);
        space.write(vec![put(b"a", &vec![0; 1 << 20], 0)]);
        let reads = txn(vec![Step::Range(Range::new(KeyRange::ALL)); 8]);
        let replies = space.batch(1, vec![envelope::encode_op(protocol::TXN, &reads); 2]);
        let second = open::<(i64, Option<Vec<Done>>)>(&replies[1]).err();
        assert_eq!(second, (protocol == 5).then(|| Failure::Busy.into()));
    }
}

/// Returns a key space with 10,000 keys in lease 7.
fn large() -> Space {
    let mut space = Space::new(1 << 30);
    space.call::<(i64, i64)>(protocol::GRANT, &(7, 5)).unwrap();
    for keys in Vec::from_iter((1..=10_000_u16).map(u16::to_be_bytes)).chunks(100) {
        space.write(keys.iter().map(|key| put(key, b"", 7)).collect());
    }
    space
}

#[test]
fn large_work_is_recognised_beforehand_and_occupies_its_namespace() {
    let Space { machine, shards, now, .. } = large().restarted();
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    let reserve = |operation| machine.reserve(&[Frame::new(id, shard(), operation)], now);
    let write = |step| envelope::encode_op(protocol::TXN, &txn(vec![step]));
    assert!(machine.has_slow_batches() && reserve(write(put(b"a", b"", 0))).is_none());
    assert!(reserve(envelope::encode_op(protocol::REVOKE, &7)).is_some());
    assert!(machine.reserve(&[], now.plus_ms(5000)).is_some(), "the lease expires");
    let read =
        envelope::encode_op(protocol::READ, &txn(vec![Step::Range(Range::new(KeyRange::ALL))]));
    assert!(shards.is_slow_query(&shard(), &read) && !shards.occupancy().has(&shard()));
    let _running = reserve(write(DELETE_ALL)).unwrap();
    assert!(shards.occupancy().has(&shard()) && reserve(write(put(b"a", b"", 0))).is_some());
}

#[test]
fn watch_of_few_keys_passes_a_long_history_in_one_page() {
    let mut space = large();
    space.write(vec![DELETE_ALL]);
    let (keys, from) = (KeyRange { key: &[0, 100], end: &[0, 102] }, Place::first(3));
    let follow = Follow { keys, from, with_previous: true, is_live: false };
    let Ok((102, Events::Page { events, next })) = space.ask(protocol::EVENTS, &follow) else {
        panic!("no page")
    };
    let found = events.iter().map(|it| (it.pair.modified, it.pair.key[1], it.previous.is_some()));
    assert_eq!(Vec::from_iter(found), [(3, 101, false), (102, 100, true), (102, 101, true)]);
    assert_eq!(next, Place::first(103));
}

#[test]
fn import_survives_a_restart_and_its_revisions_never_return() {
    const LAST: i64 = 1 << 45;
    let step = |space: &mut Space, run: u64, step| space.call::<(i64, bool)>(IMPORT, &(run, step));
    let pair = |key: &'static str, lease| KeyValue {
        key: key.into(),
        value: "v".into(),
        created: 3,
        modified: LAST,
        version: 9,
        lease,
    };
    let (mut space, pairs) = (Space::new(1 << 30), vec![pair("a", 7), pair("b", 8)]);
    step(&mut space, 1, Import::Begin).unwrap();
    step(&mut space, 1, Import::Keys(Bounded(pairs.clone()))).unwrap();
    step(&mut space, 1, Import::Leases(Bounded(vec![(7, 10)]))).unwrap();
    let mut space = space.restarted();
    space.batch(60_000, Vec::new());
    assert_eq!(space.read(None), Err(Failure::Importing.into()));
    step(&mut space, 2, Import::Begin).unwrap();
    assert_eq!(step(&mut space, 1, Import::Finish(LAST)), Err(Failure::Superseded.into()));
    step(&mut space, 2, Import::Finish(LAST - 1)).unwrap_err();
    step(&mut space, 2, Import::Finish(LAST)).unwrap();
    assert_eq!(space.read(None).map(|(at, page)| (at, page.pairs)), Ok((LAST, pairs)));
    for (ms, count) in [(2000, 1), (7999, 1), (1, 0)] {
        space.batch(ms, Vec::new());
        assert_eq!(space.read(None).unwrap().1.count, count);
    }
    space.compact();
    assert_eq!(space.call(REMOVE_NAMESPACE, &()), Ok(true));
    assert!(space.write(vec![put(b"a", b"", 0)]) > Some(LAST + 2));
}

/// Logs store the operation, and the history hash covers the reply.
#[test]
fn encodings_are_frozen() {
    let keys = KeyRange { key: b"a", end: b"b" };
    let target = protocol::Target::Value(b"1");
    let compare = protocol::Compare { keys, target, holds_if: [false, true, false] };
    let delete = Step::Delete { keys, with_previous: true };
    let steps = vec![put(b"a", b"1", 0), Step::Range(Range::new(keys)), delete];
    let operation = envelope::encode_op(protocol::TXN, &Txn::new(vec![compare], vec![], steps));
    let mut space = Space::new(1 << 30);
    let reply = space.batch(1, vec![operation.clone()]).remove(0);
    let texts = [operation, reply].map(|bytes| bytes.escape_ascii().to_string());
    assert_eq!(texts.join("\n"), include_str!("etcd/encodings.golden").trim_end());
    assert_eq!(space.summary().1.bytes, 1_858, "the layout of the rows has changed");
    assert_eq!(space.machine.name(), Shards::builder().build().0.name());
}
