//! Checks a transaction as etcd does, and translates it and its results.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use prost::Message as _;
use quorate_services::etcd::limits::{DEPTH_MAX, KEY_BYTES_MAX};
use quorate_services::etcd::protocol::{self, Done, KeyRange, Put, Step, Target, Txn};
use tonic::Status;

use crate::errors::{
    DUPLICATE_KEY, EMPTY_KEY, KEY_NOT_FOUND, LEASE_PROVIDED, TOO_LARGE, TOO_MANY_OPS,
    VALUE_PROVIDED,
};
use crate::messages::{
    Compare, DeleteRequest, DeleteResponse, Header, OpOutline, PutRequest, PutResponse, RequestOp,
    ResponseOp, TxnOutline, TxnRequest, TxnResponse,
};
use crate::range;
use crate::wire::malformed;

/// The most compares and steps in a transaction with all its nested ones.
const ITEMS_MAX: usize = 16 << 10;

/// Refuses a transaction in protobuf that has too many items, each of which may take two bytes on
/// the wire and hundreds once decoded.
pub(crate) fn check_encoded(encoded: &Bytes) -> Result<(), Status> {
    let mut items = 0;
    let mut unread = Vec::from_iter((encoded.len() > 2 * ITEMS_MAX).then(|| encoded.clone()));
    while let Some(txn) = unread.pop() {
        let TxnOutline { compare, success, failure } =
            TxnOutline::decode(txn).map_err(malformed)?;
        items += 1 + compare.len() + success.len() + failure.len();
        if items > ITEMS_MAX {
            return Err(TOO_MANY_OPS.into());
        }
        for step in success.into_iter().chain(failure) {
            unread.extend(OpOutline::decode(step).map_err(malformed)?.request_txn);
        }
    }
    Ok(())
}

pub(crate) fn translate(request: &TxnRequest, list_max: usize) -> Result<Txn<'_>, Status> {
    let txn = nested(request, list_max, 1)?;
    Writes::of(&txn.then.0)?;
    Writes::of(&txn.otherwise.0)?;
    Ok(txn)
}

/// A nested transaction may have as many items in each list as its parent has left over.
fn nested(request: &TxnRequest, items_max: usize, depth: usize) -> Result<Txn<'_>, Status> {
    let TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let left = items_max.checked_sub(longest).filter(|_| depth <= DEPTH_MAX).ok_or(TOO_MANY_OPS)?;
    let compares = compare.iter().map(condition).collect::<Result<_, _>>()?;
    let [then, otherwise] = [success, failure].map(|steps| {
        steps.iter().map(|request| step(request, left, depth)).collect::<Result<_, _>>()
    });
    Ok(Txn::new(compares, then?, otherwise?))
}

fn step(request: &RequestOp, items_max: usize, depth: usize) -> Result<Step<'_>, Status> {
    match request {
        RequestOp { request_range: Some(range), .. } => range::translate(range).map(Step::Range),
        RequestOp { request_put: Some(request), .. } => put(request),
        RequestOp { request_delete_range: Some(request), .. } => delete(request),
        RequestOp { request_txn: Some(txn), .. } => {
            nested(txn, items_max, depth + 1).map(Step::Txn)
        }
        _ => Err(KEY_NOT_FOUND.into()),
    }
}

fn keys<'a>(key: &'a [u8], end: &'a [u8]) -> Result<KeyRange<'a>, Status> {
    if key.is_empty() { Err(EMPTY_KEY.into()) } else { Ok(KeyRange { key, end }) }
}

fn condition(compare: &Compare) -> Result<protocol::Compare<'_>, Status> {
    let target = match compare.target {
        0 => Target::Version(compare.version),
        1 => Target::Created(compare.create_revision),
        2 => Target::Modified(compare.mod_revision),
        3 => Target::Value(&compare.value),
        4 => Target::Lease(compare.lease),
        other => return Err(malformed(format_args!("a compare has the unknown target {other}"))),
    };
    let holds_if = match compare.result {
        0 => [false, true, false],
        1 => [false, false, true],
        2 => [true, false, false],
        3 => [true, false, true],
        other => return Err(malformed(format_args!("a compare has the unknown result {other}"))),
    };
    Ok(protocol::Compare { keys: keys(&compare.key, &compare.range_end)?, target, holds_if })
}

pub(crate) fn put(request: &PutRequest) -> Result<Step<'_>, Status> {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    match () {
        () if key.is_empty() => Err(EMPTY_KEY.into()),
        () if key.len() > KEY_BYTES_MAX => Err(TOO_LARGE.into()),
        () if *ignore_value && !value.is_empty() => Err(VALUE_PROVIDED.into()),
        () if *ignore_lease && *lease != 0 => Err(LEASE_PROVIDED.into()),
        () => Ok(Step::Put(Put {
            key,
            value: (!ignore_value).then_some(value),
            lease: (!ignore_lease).then_some(*lease),
            with_previous: *prev_kv,
        })),
    }
}

pub(crate) fn delete(request: &DeleteRequest) -> Result<Step<'_>, Status> {
    let keys = keys(&request.key, &request.range_end)?;
    Ok(Step::Delete { keys, with_previous: request.prev_kv })
}

/// The keys that a list of steps may put or delete, whichever branches run.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<KeyRange<'a>>,
}

impl<'a> Writes<'a> {
    /// Fails if one of the steps puts a key that another puts or deletes.
    fn of(steps: &[Step<'a>]) -> Result<Self, Status> {
        let mut all = Self::default();
        // As in etcd, a nested put conflicts only with the nested deletes before it.
        for step in steps {
            if let Step::Delete { keys, .. } = step {
                all.deletes.push(*keys);
            }
        }
        for step in steps {
            if let Step::Txn(txn) = step {
                let (mut then, mut otherwise) =
                    (Self::of(&txn.then.0)?, Self::of(&txn.otherwise.0)?);
                then.puts.append(&mut otherwise.puts);
                all.add_puts(then.puts)?;
                all.deletes.extend(then.deletes.into_iter().chain(otherwise.deletes));
            }
        }
        let mut own = BTreeSet::new();
        if steps.iter().any(|step| matches!(step, Step::Put(put) if !own.insert(put.key))) {
            return Err(DUPLICATE_KEY.into());
        }
        all.add_puts(own).map(|()| all)
    }

    fn add_puts(&mut self, puts: BTreeSet<&'a [u8]>) -> Result<(), Status> {
        // etcd's check takes the end "\0" literally, and so allows a put after such a delete.
        let is_deleted = |keys: &KeyRange<'_>| {
            let first = puts.range::<[u8], _>((Included(keys.key), Unbounded)).next();
            keys.end != [0] && first.is_some_and(|key| keys.contains(key))
        };
        if !puts.is_empty() && self.deletes.iter().any(is_deleted)
            || !puts.into_iter().all(|key| self.puts.insert(key))
        {
            return Err(DUPLICATE_KEY.into());
        }
        Ok(())
    }
}

/// Returns whether no branch of the transaction writes.
pub(crate) fn only_reads(txn: &Txn<'_>) -> bool {
    txn.then.0.iter().chain(&txn.otherwise.0).all(|step| match step {
        Step::Txn(inner) => only_reads(inner),
        step => matches!(step, Step::Range(_)),
    })
}

/// Builds the response from the results of `txn`. Returns `None` if they do not fit it.
pub(crate) fn response(
    txn: &Txn<'_>,
    done: &mut impl Iterator<Item = Done>,
) -> Option<TxnResponse> {
    let Done::Txn { holds } = done.next()? else { return None };
    let header = |revision| Some(Header { revision, ..Header::default() });
    let mut responses = Vec::new();
    for step in if holds { &txn.then.0 } else { &txn.otherwise.0 } {
        let mut op = ResponseOp::default();
        if let Step::Txn(inner) = step {
            op.response_txn = Some(response(inner, done)?);
        } else {
            match (step, done.next()?) {
                (Step::Range(read), Done::Range { revision, page }) => {
                    op.response_range = Some(range::response(header(revision), page, read.limit));
                }
                (_, Done::Put { revision, previous }) => {
                    let prev_kv = previous.map(Into::into);
                    op.response_put = Some(PutResponse { header: header(revision), prev_kv });
                }
                (_, Done::Delete { revision, count, previous }) => {
                    let (header, deleted) = (header(revision), count as i64);
                    let prev_kvs = previous.into_iter().map(Into::into).collect();
                    op.response_delete_range = Some(DeleteResponse { header, deleted, prev_kvs });
                }
                _ => return None,
            }
        }
        responses.push(op);
    }
    Some(TxnResponse { header: header(0), succeeded: holds, responses })
}
