//! The operation [`END`](crate::lock::protocol::END), which ends a claim or a lease in two steps.
//!
//! The first request records an *intent* to end it, and the second confirms the intent. Resuming
//! the claim or lease cancels the intent, so a delayed request cannot end what a client has
//! resumed.

use quorate_shard::{Refusal, ShardContext};

use crate::lock::extension::{leases, locks};
use crate::lock::protocol::{AcquireProgress, Target};
use crate::lock::row::{self, INTENTS};

/// How long an intent remains. A client that confirms it later gets a new one.
const INTENT_MS: u64 = 60_000;

/// Ends `target` if `confirmed` is the id of its intent. Otherwise, returns the intent to confirm.
pub(super) fn end(
    context: &mut ShardContext<'_>,
    target: Target<'_>,
    confirmed: Option<u64>,
) -> Result<AcquireProgress, Refusal> {
    let Some(key) = key(context, target)? else { return Ok(AcquireProgress::Ended(false)) };
    let Some((id, _)) = context.get(INTENTS, &key).map(row::decode).transpose()? else {
        let (id, expires) = (context.revision(), context.log_time().plus_ms(INTENT_MS));
        // A release must succeed in a full state. Each claim or lease has at most one intent.
        context.put_beyond_limits(INTENTS, &key, Some(expires), &[&row::encode(&id)])?;
        return Ok(AcquireProgress::Intent(id));
    };
    if confirmed != Some(id) {
        return Ok(AcquireProgress::Intent(id));
    }
    context.remove(INTENTS, &key);
    Ok(AcquireProgress::Ended(match target {
        Target::Grant { name, token } => locks::release(context, name, token)?,
        Target::Claim { name, holder } => locks::leave(context, name, holder)?,
        Target::Lease { id } => leases::revoke(context, id)?,
    }))
}

/// Returns the key of the intent to end `target`, or `None` if the target does not exist.
fn key(context: &ShardContext<'_>, target: Target<'_>) -> Result<Option<Vec<u8>>, Refusal> {
    Ok(match target {
        Target::Grant { name, token } => locks::held_with(context, name, token)?
            .map(|(held, _)| row::claim_intent_key(name, held.holder)),
        Target::Claim { name, holder } => {
            locks::has_claim(context, name, holder)?.then(|| row::claim_intent_key(name, holder))
        }
        Target::Lease { id } => leases::alive(context, id)?.map(|_| row::lease_intent_key(id)),
    })
}
