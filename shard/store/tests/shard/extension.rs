//! Custom extensions next to the KV, such as counters that decay.

use std::ops::{Bound, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use quorate_replicator::{Bytes, LogTime, ReadError, StateMachine};
use quorate_shard::kv::Op;
use quorate_shard::limits::KEY_BYTES_MAX;
use quorate_shard::{
    Extension, Refusal, ShardContext, ShardView, Shards, ShardsBuilder, Table, Update, envelope,
};

use crate::support::{Harness, Written, cases, shard};

/// Counters with an index by value. An idle counter is periodically decremented.
#[derive(Debug)]
struct Counters;

const COUNTERS: u8 = 40;
const BY_VALUE: u8 = 41;
const ADD: u16 = 500;
const LARGEST: u16 = 501;
const IDLE_MS: u64 = 10;

fn count(row: &[u8]) -> u64 {
    u64::from_le_bytes(row.try_into().expect("eight bytes"))
}

fn index_key(count: u64, name: &[u8]) -> Vec<u8> {
    [&count.to_be_bytes()[..], name].concat()
}

fn set(
    context: &mut ShardContext<'_>,
    name: &[u8],
    before: u64,
    after: u64,
) -> Result<(), Refusal> {
    context.remove(BY_VALUE, &index_key(before, name));
    if after == 0 {
        context.remove(COUNTERS, name);
        return Ok(());
    }
    let deadline = context.log_time().plus_ms(IDLE_MS);
    context.put(COUNTERS, name, Some(deadline), &[&after.to_le_bytes()])?;
    context.put(BY_VALUE, &index_key(after, name), None, &[])
}

impl Extension for Counters {
    fn name(&self) -> &'static str {
        "counters"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        ADD..=LARGEST
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::watched(COUNTERS), Table::new(BY_VALUE)] }
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if kind == LARGEST {
            let all = context.range(BY_VALUE, Bound::Unbounded, Bound::Unbounded);
            let largest = all.last().map_or(&[][..], |(index_key, _)| index_key);
            answer.extend_from_slice(largest);
            return Ok(());
        }
        let (name, by): (String, u64) = envelope::decode_body(body)?;
        let before = context.get(COUNTERS, name.as_bytes()).map_or(0, |row| count(row.bytes()));
        set(context, name.as_bytes(), before, before + by)?;
        if before + by == 13 {
            // Refuse after the writes, to test that they are rolled back.
            return Err(Refusal::Other { code: 13, detail: "no counter stands at 13".into() });
        }
        answer.extend_from_slice(&(before + by).to_le_bytes());
        Ok(())
    }

    fn due(&self, table: u8, key: &[u8], context: &mut ShardContext<'_>) {
        assert_eq!(table, COUNTERS);
        let before = count(context.get(COUNTERS, key).expect("it is due").bytes());
        // If the state is full, the counter stays due and is removed. Remove its index row too.
        if set(context, key, before, before - 1).is_err() {
            context.remove(BY_VALUE, &index_key(before, key));
        }
    }

    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if kind != ADD {
            return Err(Refusal::UnknownKind { kind });
        }
        let name: String = envelope::decode_body(body)?;
        let value = view.get(COUNTERS, name.as_bytes()).map_or(0, |row| count(row.bytes()));
        envelope::write_body(answer, &value);
        Ok(())
    }

    fn check_row(&self, table: u8, _: &[u8], row: &[u8]) -> Result<(), String> {
        let length = if table == COUNTERS { 8 } else { 0 };
        if row.len() == length { Ok(()) } else { Err(format!("it has {} bytes", row.len())) }
    }
}

fn builder() -> ShardsBuilder {
    Shards::builder().extension(Counters)
}

fn add(name: &str, by: u64) -> Bytes {
    envelope::encode_op(ADD, &(name, by))
}

fn counters(harness: &Harness, name: &str) -> Vec<(String, u64, Option<u64>)> {
    let read = harness.shards.read(&shard(name), |view| {
        let rows = view.range(COUNTERS, Bound::Unbounded, Bound::Unbounded);
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
        let ms = |at: LogTime| at.as_ms();
        rows.map(|(key, row)| (text(key), count(row.bytes()), row.deadline().map(ms))).collect()
    });
    read.unwrap().unwrap_or_default()
}

#[test]
fn a_service_has_tables_deadlines_revisions_and_changes_of_its_own() {
    let mut harness = Harness::new(builder());
    let orders = shard("acme/orders");
    let answer = harness.op(&orders, add("a", 5));
    assert_eq!(envelope::open_answer(&answer).unwrap().unwrap(), 5_u64.to_le_bytes());
    harness.op(&orders, add("b", 7));
    harness.op(&orders, Op::put(b"a", b"of the kv").encode());
    harness.op(&orders, add("a", 1));
    assert_eq!(
        counters(&harness, "acme/orders"),
        [("a".into(), 6, Some(10)), ("b".into(), 7, Some(10))]
    );
    let refused = harness.op(&orders, add("b", 6));
    let refusal = Refusal::Other { code: 13, detail: "no counter stands at 13".into() };
    assert_eq!(envelope::open_answer(&refused).unwrap(), Err(refusal));
    let largest = harness.op(&orders, envelope::encode_op(LARGEST, &()));
    assert_eq!(envelope::open_answer(&largest).unwrap().unwrap(), index_key(7, b"b"));
    harness.pass(10);
    assert_eq!(
        counters(&harness, "acme/orders"),
        [("a".into(), 5, Some(20)), ("b".into(), 6, Some(20))]
    );
    // The three operations, the put between them, and two deadlines.
    let (revision, changes) = harness
        .shards
        .read(&orders, |view| {
            let changes = view.changes(COUNTERS, 1).expect("nothing was dropped");
            (view.revision(), changes.map(|change| change.revision).collect::<Vec<_>>())
        })
        .unwrap()
        .unwrap();
    assert_eq!((revision, changes), (6, vec![1, 2, 4, 5, 6]));
    assert_eq!(
        harness.shards.kv().scan(&orders, &quorate_shard::kv::Scan::all()).unwrap().entries.len(),
        1
    );
}

#[test]
fn extension_queries_change_nothing() {
    let mut harness = Harness::new(builder());
    let orders = shard("acme/orders");
    let ask = |harness: &Harness, shard, kind, name: &str| {
        let answer = harness.shards.query(shard, &envelope::encode_op(kind, &name)).unwrap();
        envelope::open_answer(&answer).unwrap().map(envelope::decode_body::<u64>)
    };
    assert_eq!(ask(&harness, &orders, ADD, "a"), Ok(Ok(0)), "nothing ever changed the namespace");
    harness.op(&orders, add("a", 5));
    assert_eq!(ask(&harness, &orders, ADD, "a"), Ok(Ok(5)));
    let unknown = |kind| Err(Refusal::UnknownKind { kind });
    assert_eq!(ask(&harness, &orders, LARGEST, "a"), unknown(LARGEST), "this kind is not a query");
    assert_eq!(ask(&harness, &orders, 9999, "a"), unknown(9999));
    let nothing = harness.shards.query(&orders, &[]).unwrap();
    assert!(matches!(envelope::open_answer(&nothing), Ok(Err(Refusal::Malformed { .. }))));
    assert_eq!(harness.shards.read(&orders, |view| view.revision()).unwrap(), Some(1));
}

#[test]
fn without_the_service_its_checkpoint_is_refused_and_its_operations_are_unknown() {
    let mut harness = Harness::new(builder());
    harness.op(&shard("acme/orders"), add("a", 5));
    harness.checkpoint();
    let (mut machine, _) = Shards::builder().build();
    let error = machine.restore(&mut harness.store.reader()).unwrap_err();
    assert!(error.to_string().contains("table 40"), "{error}");
    let mut plain = Harness::new(Shards::builder());
    let refused = plain.op(&shard("acme/orders"), add("a", 5));
    assert_eq!(envelope::open_answer(&refused).unwrap(), Err(Refusal::UnknownKind { kind: ADD }));
}

/// Does nothing when a row is due.
#[derive(Debug)]
struct Idle;

impl Extension for Idle {
    fn name(&self) -> &'static str {
        "idle"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        600..=600
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(60)] }
    }

    fn apply(
        &self,
        _: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let deadline = Some(context.log_time());
        // An oversized key cannot be put, and reads as missing.
        let long = [0; KEY_BYTES_MAX + 1];
        let refused = Refusal::KeyTooLarge { bytes: long.len() as u64 };
        assert_eq!(context.put(60, &long, None, &[]), Err(refused));
        assert!(!context.remove(60, &long) && context.get(60, &long).is_none());
        context.put(60, body, deadline, &[])?;
        // An update that keeps the row adds no write to the revision.
        context.update(60, body, |_, _| Ok(Update::Keep))
    }
}

#[test]
fn a_row_that_stays_due_is_removed() {
    let mut harness = Harness::new(Shards::builder().extension(Idle));
    let orders = shard("acme/orders");
    harness.op(&orders, envelope::encode_op(600, &()));
    assert_eq!(harness.shards.read(&orders, |view| view.len(60)).unwrap(), Some(1));
    harness.pass(1);
    assert_eq!(
        harness.shards.read(&orders, |view| (view.len(60), view.revision())).unwrap(),
        Some((0, 2))
    );
    assert_eq!(harness.machine.next_deadline(), None);
}

/// Removes as many rows as the batch's budget allows when a row is due.
#[derive(Debug)]
struct Sweeper;

const DUE: u8 = 70;
const SWEPT: u8 = 71;

impl Extension for Sweeper {
    fn name(&self) -> &'static str {
        "sweeper"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        800..=800
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(DUE), Table::new(SWEPT)] }
    }

    fn apply(
        &self,
        _: u16,
        _: &[u8],
        context: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        for key in 0..10_u8 {
            context.put(SWEPT, &[key], None, &[])?;
        }
        // Use up the batch's removal budget.
        context.count_removals(context.removals_left());
        context.put(DUE, b"due", Some(context.log_time().plus_ms(1)), &[])
    }

    fn due(&self, _: u8, _: &[u8], context: &mut ShardContext<'_>) {
        let (removed, _) = context.remove_prefix(SWEPT, b"", context.removals_left());
        context.count_removals(removed);
    }
}

#[test]
fn removal_budget_is_the_same_after_a_restart() {
    let mut steady = Harness::new(Shards::builder().extension(Sweeper));
    steady.op(&shard("acme/orders"), envelope::encode_op(800, &()));
    steady.checkpoint();
    let mut restored = steady.restored(Shards::builder().extension(Sweeper));
    for harness in [&mut steady, &mut restored] {
        harness.pass(1);
        let left = harness.shards.read(&shard("acme/orders"), |view| view.len(SWEPT)).unwrap();
        assert_eq!(left, Some(0));
    }
    assert_eq!(steady.changes(), restored.changes());
}

/// Has these kinds and tables, and does nothing.
#[derive(Debug)]
struct Numbers(RangeInclusive<u16>, &'static [Table]);

impl Extension for Numbers {
    fn name(&self) -> &'static str {
        "numbers"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        self.0.clone()
    }

    fn tables(&self) -> &'static [Table] {
        self.1
    }

    fn apply(
        &self,
        _: u16,
        _: &[u8],
        _: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        Ok(())
    }
}

#[test]
#[should_panic(expected = "applications take kinds from 500 and tables from 40 on")]
fn extension_cannot_use_reserved_numbers() {
    builder().extension(Numbers(240..=240, &[])).build();
}

#[test]
#[should_panic(expected = "share a table")]
fn two_services_cannot_share_a_table() {
    builder().extension(Numbers(700..=700, const { &[Table::new(BY_VALUE)] })).build();
}

proptest! {
    #![proptest_config(cases(200))]

    /// A node that restarts from its checkpoints at any time behaves like one that never restarted.
    #[test]
    fn a_service_is_restored_with_everything_it_had(
        batches in prop::collection::vec(
            (
                prop::collection::vec((0..2_usize, 0..4_usize, 1..8_u64), 0..4),
                0..15_u64,
                any::<bool>(),
                any::<bool>(),
            ),
            1..30,
        ),
    ) {
        let names = ["acme/a", "acme/b"].map(shard);
        let mut steady = Harness::new(builder());
        let mut restarted = Harness::new(builder());
        let mut since: Vec<Written> = Vec::new();
        for (ops, ms, checkpoint, restart) in batches {
            let ops = ops.into_iter().map(|(name, counter, by)| {
                (names[name].clone(), add(["a", "b", "c", "d"][counter], by))
            });
            let log_time = steady.log_time.plus_ms(ms);
            let written = Written { log_time, ops: ops.collect() };
            prop_assert_eq!(steady.apply(&written), restarted.apply(&written));
            prop_assert_eq!(steady.changes(), restarted.changes());
            since.push(written);
            if checkpoint {
                restarted.checkpoint();
                since.clear();
            }
            if restart && !restarted.store.0.is_empty() {
                restarted = restarted.restored(builder());
                for written in &since {
                    restarted.apply(written);
                }
            }
            prop_assert_eq!(steady.machine.next_deadline(), restarted.machine.next_deadline());
            prop_assert_eq!(counters(&steady, "acme/a"), counters(&restarted, "acme/a"));
        }
        steady.checkpoint();
        restarted.checkpoint();
        prop_assert_eq!(steady.store, restarted.store);
    }
}

/// Writes a row, and panics before the operation is complete.
#[derive(Debug)]
struct Panics;

impl Extension for Panics {
    fn name(&self) -> &'static str {
        "panics"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        ADD..=ADD
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(COUNTERS)] }
    }

    fn apply(
        &self,
        _: u16,
        _: &[u8],
        context: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        context.put(COUNTERS, b"half", None, &[])?;
        panic!("halfway");
    }
}

#[test]
fn read_after_a_panic_in_apply_is_faulted() {
    let (mut harness, orders) = (Harness::new(Shards::builder().extension(Panics)), shard("a/b"));
    harness.op(&orders, Op::put(b"key", b"value").encode());
    let apply = AssertUnwindSafe(|| harness.op(&orders, envelope::encode_op(ADD, &())));
    catch_unwind(apply).unwrap_err();
    let read = harness.shards.kv().get(&orders, b"key");
    assert!(matches!(read, Err(ReadError::Faulted { .. })), "{read:?}");
}
