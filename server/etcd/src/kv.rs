//! Put, DeleteRange, Txn and Compact.

use std::time::Duration;

use quorate::limits::FRAME_BYTES_MAX;
use quorate::shard::envelope;
use quorate_services::etcd::protocol::{self, Done, Step, Txn};
use serde_bytes::Bytes as ByteString;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::errors::{NO_SPACE, TIMED_OUT, TOO_LARGE};
use crate::messages::{
    CompactionRequest, DeleteRequest, DeleteResponse, HeaderOnly, PutRequest, PutResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use crate::tenant::{Tenant, WITHIN};
use crate::txn;

/// The most bytes of a transaction in one frame, which also has a principal and a signature.
pub(crate) const PART_BYTES_MAX: usize = FRAME_BYTES_MAX - (16 << 10);

/// How often a call looks whether the sweep is done.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn put(tenant: &Tenant, request: PutRequest) -> Result<PutResponse, Status> {
    let (revision, done) = step(tenant, txn::put(&request)?).await?;
    Ok(PutResponse { header: tenant.header(revision), ..done.response_put.ok_or_else(unfit)? })
}

pub(crate) async fn delete(
    tenant: &Tenant,
    request: DeleteRequest,
) -> Result<DeleteResponse, Status> {
    let (revision, done) = step(tenant, txn::delete(&request)?).await?;
    let response = done.response_delete_range.ok_or_else(unfit)?;
    Ok(DeleteResponse { header: tenant.header(revision), ..response })
}

async fn step(tenant: &Tenant, step: Step<'_>) -> Result<(i64, ResponseOp), Status> {
    let txn = Txn::new(Vec::new(), vec![step], Vec::new());
    let (revision, done) = write(tenant, &txn).await?;
    let response = txn::response(&txn, &mut done.into_iter());
    Ok((revision, response.and_then(|mut it| it.responses.pop()).ok_or_else(unfit)?))
}

pub(crate) async fn txn(tenant: &Tenant, request: TxnRequest) -> Result<TxnResponse, Status> {
    let txn = txn::translate(&request, tenant.shared.config.txn_ops_max as usize)?;
    let (revision, done) = if txn::only_reads(&txn) {
        let steps = || request.success.iter().chain(&request.failure);
        let is_local = |op: &RequestOp| op.request_range.as_ref().is_some_and(|it| it.serializable);
        tenant.ask(protocol::READ, &txn, steps().next().is_some() && steps().all(is_local)).await?
    } else {
        write(tenant, &txn).await?
    };
    let response = txn::response(&txn, &mut Vec::into_iter(done)).ok_or_else(unfit)?;
    Ok(TxnResponse { header: tenant.header(revision), ..response })
}

async fn write(tenant: &Tenant, txn: &Txn<'_>) -> Result<(i64, Vec<Done>), Status> {
    let mut history_bytes = u64::MAX;
    loop {
        if let (revision, Some(done)) = attempt(tenant, txn).await? {
            return Ok((revision, done));
        }
        // The attempt ran out of space, and may have started a sweep of the history. Retry for as
        // long as the history shrinks.
        let left = Box::pin(tenant.summary(true)).await?.1.history_bytes;
        if left >= std::mem::replace(&mut history_bytes, left) {
            return Err(NO_SPACE.into());
        }
        sleep(SWEEP_POLL_INTERVAL).await;
    }
}

async fn attempt(tenant: &Tenant, txn: &Txn<'_>) -> Result<(i64, Option<Vec<Done>>), Status> {
    Ok(match oversized(txn) {
        None => tenant.call(protocol::TXN, txn).await?,
        Some(encoded) if encoded.len() > 2 * PART_BYTES_MAX => return Err(TOO_LARGE.into()),
        Some(encoded) => {
            let id = getrandom::u64().map_err(|error| Status::internal(error.to_string()))?;
            let (first, rest) = encoded.split_at(PART_BYTES_MAX);
            tenant.call::<()>(protocol::STAGE, &(id, ByteString::new(first))).await?;
            tenant.call(protocol::STAGED_TXN, &(id, ByteString::new(rest))).await?
        }
    })
}

/// Returns the encoding of a transaction that does not fit one frame.
fn oversized(txn: &Txn<'_>) -> Option<Vec<u8>> {
    // Spares the commonest write a second encoding.
    if let ([], [Step::Put(put)], []) = (&txn.compares.0[..], &txn.then.0[..], &txn.otherwise.0[..])
        && put.value.is_none_or(|value| value.len() < PART_BYTES_MAX / 2)
    {
        return None;
    }
    let mut encoded = Vec::new();
    envelope::write_body(&mut encoded, txn);
    (encoded.len() > PART_BYTES_MAX).then_some(encoded)
}

fn unfit() -> Status {
    Status::internal("quorate: the node's reply does not fit the request")
}

pub(crate) async fn compact(
    tenant: &Tenant,
    request: CompactionRequest,
) -> Result<HeaderOnly, Status> {
    let (revision, ()) = tenant.call(protocol::COMPACT, &request.revision).await?;
    let began = Instant::now();
    while request.physical && tenant.summary(true).await?.1.swept < request.revision {
        if began.elapsed() > WITHIN {
            return Err(TIMED_OUT.into());
        }
        sleep(SWEEP_POLL_INTERVAL).await;
    }
    Ok(HeaderOnly { header: tenant.header(revision) })
}
