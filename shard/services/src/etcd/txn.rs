//! Executes transactions: it first chooses and checks the steps, and then performs them.

use bytes::Bytes;
use quorate_shard::{Refusal, ShardContext, ShardView, envelope};

use crate::etcd::head::{HEAD_COST, Head};
use crate::etcd::limits::{DEPTH_MAX, KEY_BYTES_MAX};
use crate::etcd::meter::Meter;
use crate::etcd::protocol::{Compare, Done, Failure, KeyRange, Put, Range, Step, Target, Txn};
use crate::etcd::read::{newest, newest_of, pair, scan};
use crate::etcd::rows::{Stored, Version};
use crate::etcd::writer::{Writer, put_cost};
use crate::etcd::{grace, leases, legacy};

/// Each transaction nests a tuple, a list and a variant; the innermost steps nest a little further.
pub(crate) const ENCODED_DEPTH_MAX: usize = 3 * DEPTH_MAX + 4;

/// The steps that the compares have chosen, in order.
#[derive(Debug, Default)]
struct Plan<'t> {
    actions: Vec<Action<'t>>,
    /// The most bytes by which the puts grow the namespace.
    growth: u64,
}

#[derive(Debug)]
enum Action<'t> {
    Txn { holds: bool },
    Range(&'t Range<'t>),
    Put(&'t Put<'t>),
    Delete { keys: KeyRange<'t>, with_previous: bool },
}

/// Executes an encoded transaction.
pub(crate) fn apply(
    body: &[u8],
    context: &mut ShardContext<'_>,
) -> Result<(i64, Option<Vec<Done>>), Refusal> {
    if legacy::has_short_transactions(context.protocol()) {
        envelope::decode_nested::<legacy::Txn<'_>>(body, ENCODED_DEPTH_MAX)?;
    }
    let txn: Txn<'_> = envelope::decode_nested(body, ENCODED_DEPTH_MAX)?;
    Meter::run(context, |context, meter| {
        let (mut head, mut plan) = (Head::load(context.view()), Plan::default());
        plan.add(&txn, context.view(), &head, meter)?;
        if plan.growth > 0 && plan.growth + HEAD_COST > context.room() {
            // A refusal would roll back the start of the sweep, which frees space for a retry.
            let space = context.room().saturating_add(head.history_bytes);
            if let Some(left) = space.checked_sub(plan.growth + HEAD_COST) {
                grace::limit_history(context, &mut head, left, true)?;
                head.store(context)?;
            }
            return Ok((head.revision, None));
        }
        let mut writer = Writer::new(context, head);
        let perform = |action| {
            let done = match action {
                Action::Txn { holds } => Done::Txn { holds },
                Action::Range(range) => read_range(writer.view(), writer.revision(), range, meter),
                Action::Put(it) => put(&mut writer, it, meter)?,
                Action::Delete { keys, with_previous } => {
                    delete(&mut writer, keys, with_previous, meter)?
                }
            };
            meter.check().map(|()| done)
        };
        let done = plan.actions.into_iter().map(perform).collect::<Result<_, Refusal>>()?;
        Ok((writer.finish()?, Some(done)))
    })
}

/// Executes an encoded transaction that only reads.
pub(crate) fn read(body: &[u8], view: ShardView<'_>, head: &Head) -> Result<Vec<Done>, Refusal> {
    let txn: Txn<'_> = envelope::decode_nested(body, ENCODED_DEPTH_MAX)?;
    let (mut plan, meter) = (Plan::default(), &mut Meter::whole());
    plan.add(&txn, view, head, meter)?;
    let perform = |action| {
        let done = match action {
            Action::Txn { holds } => Done::Txn { holds },
            Action::Range(range) => read_range(view, head.revision, range, meter),
            Action::Put(_) | Action::Delete { .. } => {
                return Err(Refusal::malformed("a query cannot write"));
            }
        };
        meter.check().map(|()| done)
    };
    plan.actions.into_iter().map(perform).collect()
}

impl<'t> Plan<'t> {
    /// Adds the chosen steps of `txn`. Its decoder has bounded the recursion.
    fn add(
        &mut self,
        txn: &'t Txn<'t>,
        view: ShardView<'_>,
        head: &Head,
        meter: &mut Meter,
    ) -> Result<(), Refusal> {
        let holds = txn.compares.0.iter().all(|compare| holds(compare, view, meter));
        meter.check()?;
        let steps = if holds { &txn.then.0 } else { &txn.otherwise.0 };
        self.actions.push(Action::Txn { holds });
        for step in steps {
            match step {
                Step::Txn(inner) => self.add(inner, view, head, meter)?,
                Step::Range(range) => {
                    head.check_readable(range.revision.unwrap_or(head.revision))?;
                    self.actions.push(Action::Range(range));
                }
                Step::Put(put) => {
                    self.growth += check_put(put, view)?;
                    self.actions.push(Action::Put(put));
                }
                &Step::Delete { keys, with_previous } => {
                    self.actions.push(Action::Delete { keys, with_previous });
                }
            }
        }
        Ok(())
    }
}

/// The result is meaningless if the meter is spent.
fn holds(compare: &Compare<'_>, view: ShardView<'_>, meter: &mut Meter) -> bool {
    let accepts = |version: &Version| {
        let order = match compare.target {
            Target::Version(count) => version.count.cmp(&count),
            Target::Created(revision) => version.created.cmp(&revision),
            Target::Modified(revision) => version.place.revision.cmp(&revision),
            Target::Lease(lease) => version.lease.cmp(&lease),
            Target::Value(value) => match Stored::at(view, version.place) {
                Some(stored) => stored.value().cmp(value),
                None => return false,
            },
        };
        compare.accepts(order)
    };
    let compared_bytes = if let Target::Value(value) = compare.target { value.len() } else { 0 };
    let mut is_empty = true;
    for (_, version) in newest_of(view, compare.keys) {
        meter.count_row();
        meter.count_bytes(compared_bytes.min(version.value_bytes as usize));
        if meter.is_spent() || (version.is_live() && !accepts(&version)) {
            return false;
        }
        is_empty &= !version.is_live();
    }
    !is_empty || accepts(&Version::default())
}

/// Returns the most bytes that a valid put takes.
fn check_put(put: &Put<'_>, view: ShardView<'_>) -> Result<u64, Refusal> {
    if put.key.is_empty() {
        return Err(Refusal::KeyEmpty);
    }
    // This text is hashed into the history and must not change.
    Refusal::at_most("length of a key", put.key.len() as u64, KEY_BYTES_MAX as u64)?;
    if put.lease.is_some_and(|lease| lease != 0 && !leases::exists(view, lease)) {
        return Err(Failure::LeaseNotFound.into());
    }
    let kept = || newest(view, put.key).filter(Version::is_live).ok_or(Failure::KeyNotFound);
    let value_bytes = match put.value {
        Some(value) => value.len(),
        None => kept()?.value_bytes as usize,
    };
    let lease = put.lease.map_or_else(|| kept().map(|kept| kept.lease), Ok)?;
    Ok(put_cost(put.key, value_bytes, lease))
}

fn read_range(view: ShardView<'_>, revision: i64, range: &Range<'_>, meter: &mut Meter) -> Done {
    let page = scan(view, range, range.revision.unwrap_or(revision), usize::MAX, meter);
    meter.count_reply(&page.pairs);
    Done::Range { revision, page }
}

fn put(writer: &mut Writer<'_, '_>, put: &Put<'_>, meter: &mut Meter) -> Result<Done, Refusal> {
    let before = newest(writer.view(), put.key);
    let live = before.filter(Version::is_live);
    let needs_pair = put.with_previous || put.value.is_none();
    let previous = live.filter(|_| needs_pair).and_then(|live| pair(writer.view(), &live));
    // An earlier step may have deleted the key.
    let kept_value = previous.as_ref().map(|pair| &pair.value[..]);
    let value = put.value.or(kept_value).ok_or(Failure::KeyNotFound)?;
    let lease = put.lease.or_else(|| Some(live?.lease)).ok_or(Failure::KeyNotFound)?;
    // The size of the frame bounds the other values.
    meter.count_bytes(if put.value.is_none() { value.len() } else { 0 });
    writer.put(put.key, before, value, lease)?;
    let previous = previous.filter(|_| put.with_previous);
    meter.count_reply(previous.as_slice());
    Ok(Done::Put { revision: writer.revision(), previous })
}

fn delete(
    writer: &mut Writer<'_, '_>,
    keys: KeyRange<'_>,
    with_previous: bool,
    meter: &mut Meter,
) -> Result<Done, Refusal> {
    let (mut doomed, mut previous) = (Vec::new(), Vec::new());
    for (key, version) in newest_of(writer.view(), keys) {
        meter.count_row();
        if version.is_live() {
            doomed.push((Bytes::copy_from_slice(key), version));
            let pair = with_previous.then(|| pair(writer.view(), &version)).flatten();
            meter.count_reply(pair.as_slice());
            previous.extend(pair);
        }
        meter.check()?;
    }
    doomed.iter().try_for_each(|(key, version)| writer.delete(key, version))?;
    Ok(Done::Delete { revision: writer.revision(), count: doomed.len() as u64, previous })
}
