//! Applies KV operations to a shard.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_replicator::LogTime;
use quorate_replicator::planted;

use crate::extension::permission::Permission;
use crate::kv::op::{Compare, Condition, Op, Transaction, TransactionOp, check_key};
use crate::kv::reply::{self, EncodedResult};
use crate::kv::row::KvRow;
use crate::kv::{TABLE, kind};
use crate::limits::REPLY_BYTES_MAX;
use crate::{Extension, Refusal, ShardContext, Table, Update};

/// The KV as an extension. [`Shards::builder`](crate::Shards::builder) plugs it in.
#[derive(Clone, Copy, Debug, Default)]
pub struct KvExtension;

impl Extension for KvExtension {
    fn name(&self) -> &'static str {
        // Stored in the data directory; must not change.
        "kv"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        kind::ALL
    }

    fn knows(&self, kind: u16) -> bool {
        (kind::PUT..=kind::DELETE_PREFIX).contains(&kind)
    }

    fn permission(&self, kind: u16, body: &[u8]) -> Permission {
        match Op::decode_body(kind, body) {
            Ok(
                Op::Put { condition: None, .. }
                | Op::Delete { condition: None, .. }
                | Op::DeletePrefix { .. },
            ) => Permission::Write,
            // Conditions and transactions reveal values.
            _ => Permission::ReadWrite,
        }
    }

    fn is_essential(&self, kind: u16, body: &[u8]) -> bool {
        match Op::decode_body(kind, body) {
            Ok(Op::Delete { .. } | Op::DeletePrefix { .. }) => true,
            Ok(Op::Transaction(Transaction { then, otherwise, .. })) => {
                !then.iter().chain(&otherwise).any(|op| matches!(op, TransactionOp::Put { .. }))
            }
            Ok(Op::Put { .. }) | Err(_) => false,
        }
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::watched(TABLE)] }
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        match Op::decode_body(kind, body)? {
            Op::Put { key, value, ttl_ms, condition } => {
                match put(context, key, value, ttl_ms, condition)? {
                    Ok(created) => reply::write_put(answer, context.revision_reached(), created),
                    Err(actual) => {
                        reply::write_compare_failed(answer, context.revision_reached(), actual);
                    }
                }
            }
            Op::Delete { key, condition } => match delete(context, key, condition) {
                Ok(existed) => reply::write_deleted(answer, context.revision_reached(), existed),
                Err(actual) => {
                    reply::write_compare_failed(answer, context.revision_reached(), actual);
                }
            },
            Op::Transaction(transaction) => apply_transaction(context, &transaction, answer)?,
            Op::DeletePrefix { prefix, keys_max } => {
                let max = context.removals_left().min(keys_max as usize);
                let (removed, more) = context.remove_prefix(TABLE, prefix, max);
                context.count_removals(removed);
                let removed = u32::try_from(removed).expect("at most keys_max, which is a u32");
                reply::write_prefix_deleted(answer, context.revision_reached(), removed, more);
            }
        }
        Ok(())
    }

    fn check_row(&self, _: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        check_key(key).map_err(|refusal| refusal.to_string())?;
        if KvRow::fits(row) {
            Ok(())
        } else {
            Err("its value is shorter than the row header".into())
        }
    }
}

/// Sets a key and returns its creation revision. If the condition fails, the inner error holds the
/// key's modification revision.
fn put(
    context: &mut ShardContext<'_>,
    key: &[u8],
    value: &[u8],
    ttl_ms: Option<u64>,
    condition: Option<Condition<'_>>,
) -> Result<Result<u64, u64>, Refusal> {
    let revision = context.revision();
    let deadline: Option<LogTime> = ttl_ms.map(|ttl_ms| context.log_time().plus_ms(ttl_ms));
    let mut outcome = Err(0);
    context.update(TABLE, key, |row, new| {
        planted!(DeadlineKept, deadline = row.and_then(|row| row.deadline()).or(deadline));
        let row = row.map(KvRow::of);
        if !condition.is_none_or(|condition| holds(condition, row)) {
            outcome = Err(row.map_or(0, |row| row.modified));
            return Ok(Update::Keep);
        }
        let created = row.map_or(revision, |row| row.created);
        outcome = Ok(created);
        new.set_deadline(deadline);
        new.append(&KvRow::head(created, revision));
        new.append(value);
        Ok(Update::Put)
    })?;
    Ok(outcome)
}

/// Removes a key and returns whether it existed. If the condition fails, the error holds the key's
/// modification revision.
fn delete(
    context: &mut ShardContext<'_>,
    key: &[u8],
    condition: Option<Condition<'_>>,
) -> Result<bool, u64> {
    if let Some(condition) = condition {
        let row = context.get(TABLE, key).map(KvRow::of);
        if !holds(condition, row) {
            return Err(row.map_or(0, |row| row.modified));
        }
    }
    Ok(context.remove(TABLE, key))
}

fn holds(condition: Condition<'_>, row: Option<KvRow<'_>>) -> bool {
    planted!(CompareIgnored, return true);
    match (condition, row) {
        (Condition::Missing | Condition::Revision(0), row) => row.is_none(),
        (Condition::Exists, row) => row.is_some(),
        (Condition::Revision(revision), Some(row)) => row.modified == revision,
        (Condition::Value(value), Some(row)) => row.value() == value,
        (Condition::Revision(_) | Condition::Value(_), None) => false,
    }
}

/// The result of one transaction step before encoding. It owns the value read, which must outlive
/// later writes.
enum Done<'a> {
    Put { created: u64 },
    Deleted { existed: bool },
    Got { key: &'a [u8], created: u64, modified: u64, value: Bytes },
    Missing,
}

fn apply_transaction(
    context: &mut ShardContext<'_>,
    transaction: &Transaction<'_>,
    answer: &mut Vec<u8>,
) -> Result<(), Refusal> {
    let succeeded = transaction.compare.iter().all(|Compare { key, condition }| {
        holds(*condition, context.get(TABLE, key).map(KvRow::of))
    });
    let steps = if succeeded { &transaction.then } else { &transaction.otherwise };
    let mut done = Vec::with_capacity(steps.len());
    let mut reply_bytes = 0;
    for step in steps {
        done.push(match *step {
            TransactionOp::Put { key, value, ttl_ms } => {
                let created = put(context, key, value, ttl_ms, None)?;
                Done::Put { created: created.expect("there is no condition") }
            }
            TransactionOp::Delete { key } => Done::Deleted { existed: context.remove(TABLE, key) },
            TransactionOp::Get { key } => match context.get(TABLE, key).map(KvRow::of) {
                None => Done::Missing,
                Some(row) => {
                    reply_bytes += key.len() + row.value().len();
                    if reply_bytes > REPLY_BYTES_MAX {
                        return Err(Refusal::ReplyTooLarge { limit: REPLY_BYTES_MAX as u64 });
                    }
                    // Check the budget before copying the value.
                    context.check_reply_budget(reply_bytes)?;
                    let KvRow { created, modified, .. } = row;
                    Done::Got { key, created, modified, value: row.to_value() }
                }
            },
        });
    }
    let results: Vec<_> = done
        .iter()
        .map(|done| match done {
            Done::Put { created } => EncodedResult::put(*created),
            Done::Deleted { existed } => EncodedResult::deleted(*existed),
            Done::Got { key, created, modified, value } => {
                EncodedResult::got(key, *created, *modified, value)
            }
            Done::Missing => EncodedResult::missing(),
        })
        .collect();
    reply::write_transaction(answer, context.revision_reached(), succeeded, &results);
    Ok(())
}
