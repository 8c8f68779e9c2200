//! Reads the newest revision of a range whose pages a compaction has overtaken.
//!
//! Near its quota, a key space keeps less history than is written during one large read. So each
//! attempt lists only the keys, and then reads the values that no earlier attempt has read.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::account::Share;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::pages::{Pager, gather};
use crate::errors::{COMPACTED, TIMED_OUT, TOO_MANY_REQUESTS};
use crate::messages::{RangeRequest, RangeResponse};
use crate::tenant::{Tenant, WITHIN};

const PAUSE: Duration = Duration::from_millis(1);

/// Values by their key and the revision that has written them.
type Values = HashMap<(Bytes, i64), Bytes>;

pub(super) async fn read(
    tenant: &Tenant,
    request: &RangeRequest,
    share: &mut Share,
) -> Result<RangeResponse, Status> {
    let (mut values, mut most, mut progress_at) = (Values::new(), 0, Instant::now());
    while progress_at.elapsed() < WITHIN {
        match attempt(tenant, request, share, &mut values).await {
            Err(status) if COMPACTED.is(&status) => sleep(PAUSE).await,
            ended => return ended,
        }
        if values.len() > most {
            (most, progress_at) = (values.len(), Instant::now());
        }
    }
    Err(TIMED_OUT.into())
}

async fn attempt(
    tenant: &Tenant,
    request: &RangeRequest,
    share: &mut Share,
    values: &mut Values,
) -> Result<RangeResponse, Status> {
    let keys_only = RangeRequest { keys_only: true, ..request.clone() };
    let mut response = gather(tenant, &keys_only, share).await?.ok_or(TOO_MANY_REQUESTS)?;
    if request.keys_only {
        return Ok(response);
    }
    let mut listed =
        Vec::from_iter(response.kvs.iter().map(|it| (it.key.clone(), it.mod_revision)));
    listed.sort_unstable();
    values.retain(|version, _| listed.binary_search(version).is_ok());
    let gaps = listed.split(|it| values.contains_key(it));
    for (first, last) in Vec::from_iter(gaps.filter_map(|it| it.first().zip(it.last()))) {
        let mut pager = Pager::new(RangeRequest {
            key: first.0.clone(),
            range_end: [&last.0[..], &[0]].concat().into(),
            revision: response.header.as_ref().map_or(0, |it| it.revision),
            serializable: request.serializable,
            ..RangeRequest::default()
        });
        while let Some(page) = pager.next(tenant).await? {
            let page = page.into_iter().map(|it| ((it.key, it.modified), it.value));
            values.extend(page.filter(|(version, _)| listed.binary_search(version).is_ok()));
        }
    }
    for pair in &mut response.kvs {
        pair.value = values.remove(&(pair.key.clone(), pair.mod_revision)).ok_or(COMPACTED)?;
    }
    Ok(response)
}
