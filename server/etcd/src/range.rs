//! Range and RangeStream.

mod overtaken;
mod pages;

use quorate_client::account::Share;
use tonic::Status;

use self::pages::gather;
pub(crate) use self::pages::{response, stream, translate};
use crate::errors::{COMPACTED, TOO_MANY_REQUESTS};
use crate::messages::{RangeRequest, RangeResponse};
use crate::tenant::{Tenant, WITHIN};

pub(crate) async fn range(
    tenant: &Tenant,
    request: RangeRequest,
) -> Result<(RangeResponse, Share), Status> {
    let mut share = Share::default();
    loop {
        let is_overtaken = match gather(tenant, &request, &mut share).await {
            Ok(Some(response)) => return Ok((response, share)),
            Ok(None) => false,
            Err(it) if request.revision <= 0 && COMPACTED.is(&it) => true,
            Err(status) => return Err(status),
        };
        // With the largest share, the next attempt cannot run short.
        drop(share);
        share = tenant.account.responses.take(usize::MAX, WITHIN).await.ok_or(TOO_MANY_REQUESTS)?;
        if is_overtaken {
            return Ok((Box::pin(overtaken::read(tenant, &request, &mut share)).await?, share));
        }
    }
}
